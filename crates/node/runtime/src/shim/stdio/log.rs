//! Writes container output in the CRI log format, `TIME STREAM F|P LINE`.
//!
//! Each line becomes one record, with its bytes unchanged. Long and unterminated lines produce
//! partial (`P`) records. Commands and the containers of a temporary server get multiline records
//! instead. A record never spans two files.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use piecework_logs::{RecordEncoder, Stream, cri::MAX_CONTENT_BYTES};

use crate::{
    full_disk,
    log_rotation::{DEFAULT_MAX_LOG_BYTES, MAX_FILE_BYTES, compact, rotate},
};

/// The log file of one container.
pub struct LogFile {
    path: PathBuf,
    file: File,
    buffer: Vec<u8>,
    /// Bytes in the file.
    size: u64,
    /// The file ends mid-record, and the buffer starts with the remainder.
    is_torn: bool,
    /// Some records could not be written.
    is_incomplete: bool,
    max_bytes: u64,
    /// The limit for the compressed files, in bytes.
    max_log_bytes: u64,
    /// The size at which a failed rotation is retried.
    retry_rotation_at: u64,
    encoder: RecordEncoder,
}

/// Opens a log for appending, creating it if needed.
pub fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

impl LogFile {
    /// Opens a log in an existing directory. `max_log_bytes` limits its compressed files.
    pub fn open(path: &Path, max_log_bytes: Option<u64>) -> io::Result<Self> {
        Self::open_with(path, MAX_FILE_BYTES, max_log_bytes.unwrap_or(DEFAULT_MAX_LOG_BYTES))
    }

    fn open_with(path: &Path, max_bytes: u64, max_log_bytes: u64) -> io::Result<Self> {
        let file = append_to(path)?;
        let size = file.metadata()?.len();
        let buffer = Vec::with_capacity(2 * MAX_CONTENT_BYTES);
        Ok(LogFile {
            path: path.to_owned(),
            file,
            buffer,
            size,
            is_torn: false,
            is_incomplete: false,
            max_bytes,
            max_log_bytes,
            retry_rotation_at: 0,
            encoder: RecordEncoder::default(),
        })
    }

    fn mark_loss(&self) -> io::Result<()> {
        if self.is_incomplete { full_disk::mark_incomplete(&self.file) } else { Ok(()) }
    }

    /// Writes the buffered records, rotating first if needed.
    ///
    /// # Errors
    ///
    /// Fails if the write fails. Buffered records are then dropped, except for the remainder of a
    /// partly written one, and the log is marked as incomplete.
    pub fn flush(&mut self) -> io::Result<()> {
        let result = self.write_buffer();
        self.is_incomplete |= result.is_err();
        result.and(self.mark_loss())
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let new_size = self.size + self.buffer.len() as u64;
        if self.size > 0
            && !self.is_torn
            && new_size > self.max_bytes
            && new_size > self.retry_rotation_at
        {
            match rotate(&self.path) {
                Ok(file) => {
                    self.file = file;
                    self.size = 0;
                    self.retry_rotation_at = 0;
                }
                // An oversized file is better than lost output.
                Err(error) => {
                    self.retry_rotation_at = new_size + self.max_bytes / 10;
                    crate::shim::log_line(format_args!("shim: failed to rotate the log: {error}"));
                }
            }
            if let Err(error) = compact(&self.path, self.max_log_bytes) {
                crate::shim::log_line(format_args!("shim: failed to compress the log: {error}"));
            }
        }
        while !self.buffer.is_empty() {
            let written = self.file.write(&self.buffer);
            match written.and_then(|count| {
                if count > 0 { Ok(count) } else { Err(io::ErrorKind::WriteZero.into()) }
            }) {
                Ok(count) => {
                    (self.size, self.is_torn) =
                        (self.size + count as u64, self.buffer[count - 1] != b'\n');
                    self.buffer.drain(..count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let end =
                        self.buffer.iter().position(|byte| *byte == b'\n').filter(|_| self.is_torn);
                    self.buffer.truncate(end.map_or(0, |end| end + 1));
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn push_record(&mut self, now: Timestamp, stream: Stream, complete: bool, line: &[u8]) {
        self.encoder.encode_line(now, stream, !complete, line, &mut self.buffer);
    }
}

/// One of the container's output streams.
pub struct LogStream {
    stream: Stream,
    pending: Vec<u8>,
    packs_lines: bool,
}

impl LogStream {
    /// Creates a stream with no pending output. Unless it `packs_lines`, [`Self::push`] writes
    /// standard records, which log collectors can parse.
    pub fn new(stream: Stream, packs_lines: bool) -> Self {
        LogStream { stream, pending: Vec::new(), packs_lines }
    }

    /// Logs bytes read at `now` in multiline records, without waiting for the end of a line.
    pub fn push_chunk(&self, log: &mut LogFile, now: Timestamp, bytes: &[u8]) {
        log.encoder.encode(now, self.stream, bytes, &mut log.buffer);
    }

    /// Logs the lines that bytes read at `now` complete.
    pub fn push(&mut self, log: &mut LogFile, now: Timestamp, mut bytes: &[u8]) {
        while let Some(first) = bytes.first() {
            if self.packs_lines
                && self.pending.is_empty()
                && let Some(end) = bytes.iter().take(MAX_CONTENT_BYTES).rposition(|b| *b == b'\n')
            {
                self.push_chunk(log, now, &bytes[..=end]);
                bytes = &bytes[end + 1..];
                continue;
            }
            // Wait for the next byte before splitting, so that a line of exactly the limit stays
            // whole.
            if self.pending.len() == MAX_CONTENT_BYTES && *first != b'\n' {
                log.push_record(now, self.stream, false, &self.pending);
                self.pending.clear();
            }
            let window = &bytes[..bytes.len().min(MAX_CONTENT_BYTES + 1 - self.pending.len())];
            match window.iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    self.pending.extend_from_slice(&window[..end]);
                    log.push_record(now, self.stream, true, &self.pending);
                    self.pending.clear();
                    bytes = &bytes[end + 1..];
                }
                None => {
                    let count = window.len().min(MAX_CONTENT_BYTES - self.pending.len());
                    self.pending.extend_from_slice(&window[..count]);
                    bytes = &bytes[count..];
                }
            }
        }
    }

    /// Writes an unterminated last line as a partial record, so that readers add no newline.
    pub fn finish(&mut self, log: &mut LogFile, now: Timestamp) {
        if !self.pending.is_empty() {
            log.push_record(now, self.stream, false, &self.pending);
            self.pending.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    fn write_chunks(chunks: &[&[u8]]) -> Vec<(char, usize)> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let mut log = LogFile::open(&path, None).unwrap();
        let mut stream = LogStream::new(Stream::Stdout, false);
        let now = Timestamp::UNIX_EPOCH;
        for chunk in chunks {
            stream.push(&mut log, now, chunk);
        }
        stream.finish(&mut log, now);
        log.flush().unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        let records = text.lines().enumerate().map(|(number, line)| {
            let rest = line
                .strip_prefix(&format!("1970-01-01T00:00:00.{number:09}Z stdout "))
                .expect("timestamps should be unique");
            (rest.chars().next().unwrap(), rest.len() - 2)
        });
        records.collect()
    }

    #[test]
    fn rotates_and_deletes_oldest_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let mut stream = LogStream::new(Stream::Stdout, false);
        let mut log = LogFile::open_with(&path, 200, 300).unwrap();
        let line = |number: usize| format!("line {number:03}\n");
        for number in 0..60 {
            stream.push(&mut log, Timestamp::UNIX_EPOCH, line(number).as_bytes());
            log.flush().unwrap();
            if number == 30 {
                // Reopening continues the numbering.
                log = LogFile::open_with(&path, 200, 300).unwrap();
            }
        }
        let mut names: Vec<String> = fs::read_dir(directory.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert!(names.len() < 7, "{names:?}");
        assert_eq!(names[names.len() - 3..], ["0.log.12.zst", "0.log.13.zst", "0.log.14"]);
        let mut text = String::new();
        for name in names[1..].iter().chain(&names[..1]) {
            let bytes = fs::read(directory.path().join(name)).unwrap();
            let content = String::from_utf8(zstd::decode_all(&bytes[..]).unwrap_or(bytes)).unwrap();
            assert!(content.len() <= 200 && content.ends_with('\n'), "{name}");
            text += &content
                .lines()
                .map(|line| format!("{}\n", line.splitn(4, ' ').nth(3).unwrap()))
                .collect::<String>();
        }
        let kept = text.lines().count();
        assert_eq!(text, (60 - kept..60).map(line).collect::<String>());
    }

    /// An unread socket simulates a full disk.
    #[test]
    fn full_disk_does_not_tear_records() {
        use std::{io::Read, os::fd::OwnedFd};
        let directory = tempfile::tempdir().unwrap();
        let (disk, mut content) = std::os::unix::net::UnixStream::pair().unwrap();
        [&disk, &content].into_iter().for_each(|end| end.set_nonblocking(true).unwrap());
        let mut log = LogFile::open(&directory.path().join("0.log"), None).unwrap();
        log.file = OwnedFd::from(disk).into();
        let line = "x".repeat(1000);
        let mut text = Vec::new();
        for _ in 0..2 {
            (0..4000).for_each(|_| {
                log.push_record(Timestamp::UNIX_EPOCH, Stream::Stdout, true, line.as_bytes())
            });
            assert!(log.flush().is_err());
        }
        let _ = content.read_to_end(&mut text);
        assert!(!text.ends_with(b"\n"));
        log.push_record(Timestamp::UNIX_EPOCH, Stream::Stdout, true, line.as_bytes());
        log.flush().unwrap();
        let _ = content.read_to_end(&mut text);
        assert_eq!(log.size, text.len() as u64);
        assert!(
            str::from_utf8(&text)
                .unwrap()
                .lines()
                .all(|record| record.splitn(4, ' ').nth(3) == Some(&line))
        );
    }

    #[test]
    fn loss_stays_marked_after_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let mut log = LogFile::open_with(&path, 100, 1000).unwrap();
        let write = |log: &mut LogFile| {
            log.push_record(Timestamp::UNIX_EPOCH, Stream::Stdout, true, b"x");
            (log.flush().is_ok(), full_disk::is_incomplete(&path.metadata().unwrap()))
        };
        assert_eq!(write(&mut log), (true, false));
        let writable = std::mem::replace(&mut log.file, File::open(&path).unwrap());
        assert_eq!(write(&mut log), (false, true));
        log.file = writable;
        (0..5).for_each(|_| assert_eq!(write(&mut log), (true, true)));
    }

    #[test]
    fn packed_lines_read_like_standard_ones() {
        use piecework_logs::{TextDecoder, TextOptions};
        let long = "x".repeat(2 * MAX_CONTENT_BYTES + 5);
        let text = format!("{}a\x1eb\n\n{long}\n{}no end", "1\n".repeat(50_000), "22\n".repeat(9));
        let write = |packs_lines| {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("0.log");
            let mut log = LogFile::open(&path, None).unwrap();
            let mut stdout = LogStream::new(Stream::Stdout, packs_lines);
            let mut stderr = LogStream::new(Stream::Stderr, packs_lines);
            for chunk in text.as_bytes().chunks(30_001) {
                stdout.push(&mut log, Timestamp::UNIX_EPOCH, chunk);
                stderr.push(&mut log, Timestamp::UNIX_EPOCH, b"error\nand ");
            }
            stdout.finish(&mut log, Timestamp::UNIX_EPOCH);
            log.flush().unwrap();
            let records = fs::read(path).unwrap();
            let mut decoder = TextDecoder::new(TextOptions::default());
            ([decoder.decode(&records), decoder.flush()].concat(), records.len())
        };
        let [(standard, _), (packed, bytes)] = [false, true].map(write);
        assert!(packed == standard && packed.len() > text.len());
        assert!(bytes < text.len() * 11 / 10, "{bytes}");
    }

    #[test]
    fn lines_become_records() {
        const M: usize = MAX_CONTENT_BYTES;
        let long = vec![b'x'; 2 * M + 5];
        let full = vec![b'x'; M];
        let full_line = [full.as_slice(), b"\n"].concat();
        type Row<'a> = (&'a [&'a [u8]], &'a [(char, usize)]);
        let rows: &[Row<'_>] = &[
            (&[], &[]),
            (&[b"a\nbc\n"], &[('F', 1), ('F', 2)]),
            (&[b"a", b"b", b"\n", b"\n"], &[('F', 2), ('F', 0)]),
            (&[b"no end"], &[('P', 6)]),
            (&[&long, b"\n"], &[('P', M), ('P', M), ('F', 5)]),
            (&[&long], &[('P', M), ('P', M), ('P', 5)]),
            (&[&full_line], &[('F', M)]),
            (&[&full, b"\n"], &[('F', M)]),
            (&[&full, b"y\n"], &[('P', M), ('F', 1)]),
            (&[&full], &[('P', M)]),
        ];
        for (chunks, expected) in rows {
            assert_eq!(write_chunks(chunks), *expected);
        }
    }
}
