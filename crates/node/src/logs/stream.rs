//! Streams a container's output from its rotated CRI log files.
//!
//! Chunks go through a bounded channel, which applies the client's backpressure. Following uses
//! inotify and falls back to polling when no watch is available.

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    io::SeekFrom,
    path::Path,
};

use bytes::Bytes;
use piecework_api::pod::LOG_GAP;
use piecework_runtime::linux::watch::DirectoryWatch;
use tokio::{
    io::{self, AsyncReadExt, AsyncSeekExt},
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{
    backlog::{Backlog, RetentionBudget},
    cri::{self, Stream},
    options::LogOptions,
    segments::{self, Segment},
    tail::find_tail_start,
};
use crate::limits::{
    LOG_LINE_BYTES, LOG_POLL_PERIOD, LOG_READ_BYTES, LOG_RETAIN_PERIOD, LOG_STALL_TIMEOUT,
};

/// Sends the log to `output`. When following, continues until `exited` resolves and everything has
/// been read. Stops early if the receiver is dropped. `budget` limits the files retained for
/// [`LogOptions::whole`].
///
/// # Errors
///
/// Fails if the log cannot be opened, read or watched.
pub async fn send_log(
    path: &Path,
    options: &LogOptions,
    budget: &RetentionBudget,
    exited: impl Future<Output = ()> + Send,
    output: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    // Set up the watch before the first read, so that no change is missed.
    let directory = path.parent().unwrap_or(Path::new("."));
    // Wake up when the file grows or is replaced.
    let mask = libc::IN_MODIFY | libc::IN_CLOSE_WRITE | libc::IN_MOVED_TO;
    let watch = if options.follow {
        none_if_exhausted(DirectoryWatch::new(directory, mask))?
    } else {
        None
    };
    send_watched(path, options, budget, watch, exited, output).await
}

/// Maps inotify exhaustion to `None`. The limits are per user and shared with other processes.
pub(super) fn none_if_exhausted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENOSPC)) => Ok(None),
        result => result.map(Some),
    }
}

/// Implements [`send_log`] with a watch on the log's directory. Without one, polls every
/// `LOG_POLL_PERIOD`.
pub(super) async fn send_watched(
    path: &Path,
    options: &LogOptions,
    budget: &RetentionBudget,
    watch: Option<DirectoryWatch>,
    exited: impl Future<Output = ()> + Send,
    output: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let (mut segment, following) = open_at_start(path, options.tail_lines, options.stream).await?;
    let budget = (options.whole && options.follow).then_some(budget);
    let mut reader = LogReader {
        output,
        backlog: Backlog::new(path, &segment, following),
        budget,
        watch: watch.as_ref(),
        next_scan: Instant::now(),
    };
    let mut decoder = LogDecoder::new(options);
    let mut buffer = vec![0; LOG_READ_BYTES];
    let mut has_exited = false;
    // Number of the most recently started segment.
    let mut last_number = if options.tail_lines.is_some() { segment.number } else { 0 };
    tokio::pin!(exited);
    loop {
        let has_gap =
            segment.number.saturating_sub(std::mem::replace(&mut last_number, segment.number)) > 1;
        if has_gap && options.whole && !reader.send(decoder.mark_gap()).await? {
            return Ok(());
        }
        while let count @ 1.. = segment.file.read(&mut buffer).await? {
            if !reader.send(decoder.decode(&buffer[..count])).await? || decoder.is_at_limit() {
                return Ok(());
            }
        }
        if let Some(next) = reader.backlog.next() {
            segment = next;
            continue;
        }
        // A newer segment means that this one is complete. Read it to the end once more before
        // moving on.
        if options.follow && reader.backlog.refill().await? {
            continue;
        }
        // Flush partial lines even when following, as upstream does: a progress bar is one line
        // that may take hours.
        let rest = decoder.flush();
        let may_wait = rest.is_empty();
        if !reader.send(rest).await? || decoder.is_at_limit() || has_exited || !options.follow {
            return Ok(());
        }
        if !may_wait {
            continue;
        }
        tokio::select! {
            biased;
            () = output.closed() => return Ok(()),
            result = wait_for_change(watch.as_ref()) => result?,
            // Loop once more to read output written before the exit.
            () = &mut exited => has_exited = true,
        }
    }
}

/// A log client and its unread segments.
struct LogReader<'a> {
    output: &'a mpsc::Sender<io::Result<Bytes>>,
    backlog: Backlog<'a>,
    /// `None` if no files are retained for this client.
    budget: Option<&'a RetentionBudget>,
    watch: Option<&'a DirectoryWatch>,
    next_scan: Instant,
}

impl LogReader<'_> {
    /// Sends a chunk and returns `false` if the client is gone. Waiting consumes watch events, so
    /// the caller must read the file again afterwards.
    async fn send(&mut self, chunk: Bytes) -> io::Result<bool> {
        if chunk.is_empty() {
            return Ok(true);
        }
        let mut sending = std::pin::pin!(self.output.send(Ok(chunk)));
        let Some(budget) = self.budget else { return Ok(sending.await.is_ok()) };
        let stall_deadline = Instant::now() + LOG_STALL_TIMEOUT;
        loop {
            let preempted = async {
                sleep_until(stall_deadline).await;
                budget.exhausted.notified().await;
            };
            let changed = async {
                sleep_until(self.next_scan).await;
                wait_for_change(self.watch).await
            };
            tokio::select! {
                biased;
                () = preempted => break,
                result = changed => result?,
                sent = &mut sending => return Ok(sent.is_ok()),
            }
            if !self.backlog.retain_new(budget).await && Instant::now() < stall_deadline {
                budget.exhausted.notify_waiters();
            }
            self.next_scan = Instant::now() + LOG_RETAIN_PERIOD;
        }
        self.backlog.release_retained();
        Ok(sending.await.is_ok())
    }
}

async fn wait_for_change(watch: Option<&DirectoryWatch>) -> io::Result<()> {
    match watch {
        Some(watch) => watch.changed().await,
        None => {
            tokio::time::sleep(LOG_POLL_PERIOD).await;
            Ok(())
        }
    }
}

/// Returns the first segment to read, positioned at the start offset, and the segments after it.
async fn open_at_start(
    path: &Path,
    lines: Option<u64>,
    stream: Option<Stream>,
) -> io::Result<(Segment, VecDeque<Segment>)> {
    let mut segments = segments::open_all(path).await?;
    let (index, offset) = match lines {
        Some(lines) => find_tail_start(&mut segments, lines, stream).await?,
        None => (0, 0),
    };
    let mut segments: VecDeque<Segment> = segments.into_iter().skip(index).collect();
    for segment in &mut segments {
        segment.file.seek(SeekFrom::Start(0)).await?;
    }
    let mut first = segments.pop_front().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    first.file.seek(SeekFrom::Start(offset)).await?;
    Ok((first, segments))
}

/// Returns the last `lines` lines of a log for a termination message, truncated to `limit` bytes at
/// a character boundary.
///
/// # Errors
///
/// Fails if the log cannot be opened or read.
pub async fn read_last_bytes(path: &Path, lines: u64, limit: usize) -> io::Result<String> {
    let (mut segment, mut segments) = open_at_start(path, Some(lines), None).await?;
    let mut decoder = LogDecoder::new(&LogOptions::default());
    let mut buffer = vec![0; LOG_READ_BYTES];
    let mut last: Vec<u8> = Vec::new();
    loop {
        let count = segment.file.read(&mut buffer).await?;
        if count == 0
            && let Some(next) = segments.pop_front()
        {
            segment = next;
            continue;
        }
        let chunk = if count == 0 { decoder.flush() } else { decoder.decode(&buffer[..count]) };
        last.extend_from_slice(&chunk);
        last.drain(..last.len().saturating_sub(limit));
        if count == 0 {
            break;
        }
    }
    let start = last.iter().position(|byte| byte & 0xC0 != 0x80).unwrap_or(last.len());
    Ok(String::from_utf8_lossy(&last[start..]).into_owned())
}

/// Decodes CRI log records into the container's output.
pub struct LogDecoder {
    options: LogOptions,
    /// Bytes remaining under `limitBytes`.
    remaining: Option<u64>,
    /// The start of a record whose newline has not been read yet.
    partial_record: Vec<u8>,
    /// Buffered output of each stream that is mid-line. Only the first piece of a line gets a
    /// timestamp.
    partial_lines: BTreeMap<Stream, Vec<u8>>,
}

impl LogDecoder {
    /// Creates a decoder that applies the filters and byte limit in `options`.
    pub fn new(options: &LogOptions) -> Self {
        LogDecoder {
            options: options.clone(),
            remaining: options.limit_bytes,
            partial_record: Vec::new(),
            partial_lines: BTreeMap::new(),
        }
    }

    /// Returns `true` once `limitBytes` is reached.
    pub fn is_at_limit(&self) -> bool {
        self.remaining == Some(0)
    }

    /// Consumes file contents and returns the lines that they complete.
    pub fn decode(&mut self, bytes: &[u8]) -> Bytes {
        let mut text = Vec::with_capacity(bytes.len());
        let mut rest = bytes;
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let (line, tail) = rest.split_at(end);
            rest = &tail[1..];
            if self.partial_record.is_empty() {
                self.decode_record(line, &mut text);
            } else {
                let mut record = std::mem::take(&mut self.partial_record);
                record.extend_from_slice(line);
                self.decode_record(&record, &mut text);
            }
        }
        self.partial_record.extend_from_slice(rest);
        self.apply_limit(text)
    }

    /// Returns buffered output that does not end in a newline yet.
    pub fn flush(&mut self) -> Bytes {
        let mut text = Vec::new();
        self.partial_lines.values_mut().for_each(|piece| text.append(piece));
        self.apply_limit(text)
    }

    /// Terminates partial lines and appends the gap marker.
    fn mark_gap(&mut self) -> Bytes {
        self.partial_record.clear();
        let lines = std::mem::take(&mut self.partial_lines).into_values().chain([LOG_GAP.into()]);
        self.apply_limit(lines.flat_map(|line| line.into_iter().chain(*b"\n")).collect())
    }

    fn decode_record(&mut self, line: &[u8], text: &mut Vec<u8>) {
        let Some(parsed) = cri::parse(line) else { return };
        if self.options.stream.is_some_and(|stream| stream != parsed.stream) {
            return;
        }
        if self
            .options
            .since
            .is_some_and(|since| parsed.timestamp().is_some_and(|time| time < since))
        {
            return;
        }
        let timestamp = || {
            if self.options.timestamps {
                [parsed.time.as_bytes(), b" "].concat()
            } else {
                Vec::new()
            }
        };
        let mut piece = self.partial_lines.remove(&parsed.stream).unwrap_or_else(timestamp);
        if !parsed.partial {
            for slice in [piece.as_slice(), parsed.content, b"\n"] {
                text.extend_from_slice(slice);
            }
            return;
        }
        piece.extend_from_slice(parsed.content);
        if piece.len() > LOG_LINE_BYTES {
            text.append(&mut piece);
        }
        self.partial_lines.insert(parsed.stream, piece);
    }

    fn apply_limit(&mut self, mut text: Vec<u8>) -> Bytes {
        if let Some(remaining) = &mut self.remaining {
            text.truncate(usize::try_from(*remaining).unwrap_or(usize::MAX));
            *remaining -= text.len() as u64;
        }
        Bytes::from(text)
    }
}
