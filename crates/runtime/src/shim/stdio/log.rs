//! The CRI log format: `TIME STREAM F|P LINE`, as the kubelet and `kubectl logs` read it.
//!
//! In: bytes as the container wrote them. Out: one record per line, in the order read; long lines in parts marked `P`.
//! Never: holds back a whole line, changes a byte of it, or loses an unfinished last one; a record in two files.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use jiff::{SignedDuration, Timestamp, fmt::temporal::DateTimePrinter};

use crate::log_rotation::{MAX_FILE_BYTES, rotate};

/// A line above this many bytes is cut into partial records (16 KiB, as the CRI implementations do).
pub const MAX_RECORD_BYTES: usize = 16 * 1024;

/// The log file of one container.
pub struct LogFile {
    path: PathBuf,
    file: File,
    buffer: Vec<u8>,
    /// Bytes in the file.
    size: u64,
    /// The file ends within a record, and the buffer begins with its rest.
    is_torn: bool,
    max_bytes: u64,
    /// After a rotation that failed: not again before this size.
    not_before: u64,
    /// Of the last record.
    last: Timestamp,
}

/// RFC 3339 with all nine digits.
static TIME: DateTimePrinter = DateTimePrinter::new().precision(Some(9));
/// Further back than this, the clock was set.
const CLOCK_SET: SignedDuration = SignedDuration::from_secs(1);

/// Makes the file if it is not there.
pub fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

impl LogFile {
    /// Opens for appending; the directory exists.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_with(path, MAX_FILE_BYTES)
    }

    fn open_with(path: &Path, max_bytes: u64) -> io::Result<Self> {
        let file = append_to(path)?;
        let size = file.metadata()?.len();
        let buffer = Vec::with_capacity(2 * MAX_RECORD_BYTES);
        Ok(LogFile { path: path.to_owned(), file, buffer, size, is_torn: false, max_bytes, not_before: 0, last: Timestamp::MIN })
    }

    /// Writes what `push` and `finish` have put together. What the disk refuses is lost, but in whole records: the next one
    /// would be glued to half of one.
    pub fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let after = self.size + self.buffer.len() as u64;
        if self.size > 0 && !self.is_torn && after > self.max_bytes && after > self.not_before {
            match rotate(&self.path) {
                Ok(file) => (self.file, self.size, self.not_before) = (file, 0, 0),
                // Better one file that is too long than output that is lost.
                Err(error) => {
                    self.not_before = after + self.max_bytes / 10;
                    crate::shim::tell(format_args!("shim: rotate the log: {error}"));
                }
            }
        }
        while !self.buffer.is_empty() {
            match self.file.write(&self.buffer).and_then(|count| if count > 0 { Ok(count) } else { Err(io::ErrorKind::WriteZero.into()) }) {
                Ok(count) => {
                    (self.size, self.is_torn) = (self.size + count as u64, self.buffer[count - 1] != b'\n');
                    self.buffer.drain(..count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let end = self.buffer.iter().position(|byte| *byte == b'\n').filter(|_| self.is_torn);
                    self.buffer.truncate(end.map_or(0, |end| end + 1));
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Lines that were read at once have times of their own all the same: there are readers who take those with equal times for parts of
    /// one.
    fn record(&mut self, now: Timestamp, stream: &str, complete: bool, line: &[u8]) {
        let after = self.last.checked_add(SignedDuration::from_nanos(1)).unwrap_or(now);
        self.last = if now < after && after.duration_since(now) < CLOCK_SET { after } else { now };
        // Writing to a Vec cannot fail.
        let _ = TIME.print_timestamp(&self.last, &mut self.buffer);
        for text in [" ", stream, if complete { " F " } else { " P " }] {
            self.buffer.extend_from_slice(text.as_bytes());
        }
        self.buffer.extend_from_slice(line);
        self.buffer.push(b'\n');
    }
}

/// One of the container's output streams.
pub struct Stream {
    name: &'static str,
    pending: Vec<u8>,
}

impl Stream {
    /// `name`: `stdout` or `stderr`.
    pub fn new(name: &'static str) -> Self {
        Stream { name, pending: Vec::new() }
    }

    /// Takes bytes that were read at `now`.
    pub fn push(&mut self, log: &mut LogFile, now: Timestamp, mut bytes: &[u8]) {
        while let Some(first) = bytes.first() {
            // Decided only when the next byte is known: a line of exactly the limit is a whole one.
            if self.pending.len() == MAX_RECORD_BYTES && *first != b'\n' {
                log.record(now, self.name, false, &self.pending);
                self.pending.clear();
            }
            let window = &bytes[..bytes.len().min(MAX_RECORD_BYTES + 1 - self.pending.len())];
            match window.iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    self.pending.extend_from_slice(&window[..end]);
                    log.record(now, self.name, true, &self.pending);
                    self.pending.clear();
                    bytes = &bytes[end + 1..];
                }
                None => {
                    let taken = window.len().min(MAX_RECORD_BYTES - self.pending.len());
                    self.pending.extend_from_slice(&window[..taken]);
                    bytes = &bytes[taken..];
                }
            }
        }
    }

    /// The stream has ended. An unfinished last line stays so: readers give it out as it was printed, without a line feed.
    pub fn finish(&mut self, log: &mut LogFile, now: Timestamp) {
        if !self.pending.is_empty() {
            log.record(now, self.name, false, &self.pending);
            self.pending.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::fs;

    fn written(chunks: &[&[u8]]) -> Vec<(char, usize)> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let mut log = LogFile::open(&path).unwrap();
        let mut stream = Stream::new("stdout");
        let now = Timestamp::UNIX_EPOCH;
        for chunk in chunks {
            stream.push(&mut log, now, chunk);
        }
        stream.finish(&mut log, now);
        log.flush().unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        let records = text.lines().enumerate().map(|(number, line)| {
            let rest = line.strip_prefix(&format!("1970-01-01T00:00:00.{number:09}Z stdout ")).expect("a time of its own");
            (rest.chars().next().unwrap(), rest.len() - 2)
        });
        records.collect()
    }

    #[test]
    fn full_files_get_numbers_and_the_oldest_go() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        let mut stream = Stream::new("stdout");
        let mut log = LogFile::open_with(&path, 200).unwrap();
        let line = |number: usize| format!("line {number:03}\n");
        for number in 0..60 {
            stream.push(&mut log, Timestamp::UNIX_EPOCH, line(number).as_bytes());
            log.flush().unwrap();
            if number == 30 {
                // Another shim's turn does not begin anew.
                log = LogFile::open_with(&path, 200).unwrap();
            }
        }
        let mut names: Vec<String> =
            fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        assert_eq!(names, ["0.log", "0.log.11", "0.log.12", "0.log.13", "0.log.14"]);
        let mut text = String::new();
        for name in names[1..].iter().chain(&names[..1]) {
            let content = fs::read_to_string(directory.path().join(name)).unwrap();
            assert!(content.len() <= 200 && content.ends_with('\n'), "{name}");
            text += &content.lines().map(|line| format!("{}\n", line.splitn(4, ' ').nth(3).unwrap())).collect::<String>();
        }
        let kept = text.lines().count();
        assert_eq!(text, (60 - kept..60).map(line).collect::<String>());
    }

    /// A socket that nobody reads stands for the disk.
    #[test]
    fn a_full_disk_tears_no_record() {
        use std::{io::Read, os::fd::OwnedFd};
        let directory = tempfile::tempdir().unwrap();
        let (disk, mut content) = std::os::unix::net::UnixStream::pair().unwrap();
        [&disk, &content].into_iter().for_each(|end| end.set_nonblocking(true).unwrap());
        let mut log = LogFile::open(&directory.path().join("0.log")).unwrap();
        log.file = OwnedFd::from(disk).into();
        let (line, mut text) = ("x".repeat(1000), Vec::new());
        for _ in 0..2 {
            (0..4000).for_each(|_| log.record(Timestamp::UNIX_EPOCH, "stdout", true, line.as_bytes()));
            assert!(log.flush().is_err());
        }
        let _ = content.read_to_end(&mut text);
        assert!(!text.ends_with(b"\n"));
        log.record(Timestamp::UNIX_EPOCH, "stdout", true, line.as_bytes());
        log.flush().unwrap();
        let _ = content.read_to_end(&mut text);
        assert_eq!(log.size, text.len() as u64);
        assert!(str::from_utf8(&text).unwrap().lines().all(|record| record.splitn(4, ' ').nth(3) == Some(&line)));
    }

    #[test]
    fn times_go_on_unless_the_clock_is_set() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = LogFile::open(&directory.path().join("0.log")).unwrap();
        let at = |nanoseconds| Timestamp::from_nanosecond(nanoseconds).unwrap();
        let mut shown = Vec::new();
        for now in [10_000_000_000, 10_000_000_000, 9_999_999_999, 10_000_000_007, 5_000_000_000] {
            log.record(at(now), "stdout", true, b"");
            shown.push(log.last.as_nanosecond());
        }
        assert_eq!(shown, [10_000_000_000, 10_000_000_001, 10_000_000_002, 10_000_000_007, 5_000_000_000]);
    }

    #[test]
    fn lines_become_records() {
        const M: usize = MAX_RECORD_BYTES;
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
            assert_eq!(written(chunks), *expected);
        }
    }
}
