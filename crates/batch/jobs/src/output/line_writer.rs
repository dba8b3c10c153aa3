//! Assembles one container's output into lines, so that containers never interleave within a line.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use piecework_logs::Stream;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

use crate::limits::MAX_LOG_LINE_BYTES;

/// A message from a log reader task.
#[derive(Debug)]
pub enum LogItem {
    /// Bytes to print as they are.
    Output(Stream, Vec<u8>),
    /// A notice that a log is incomplete.
    Incomplete(String),
    /// Advice that does not affect the result.
    Notice(String),
    /// The input or index of an item that was running when its Job ended.
    Stopped(String),
    /// The position of a Job, and items whose output is missing or not whole.
    Missing(usize, Vec<u32>),
    /// A reader is making progress without printing.
    Activity,
    /// The reader has finished.
    Ended,
    /// The reader of a Job's records has finished.
    RecordsEnded,
    /// The collator has finished.
    Collated,
}

/// The queue that all writers of a run share.
#[derive(Clone)]
pub struct OutputQueue {
    sender: mpsc::Sender<LogItem>,
    /// Held while a line that is too long to buffer is partly written to stdout.
    stdout_turn: Arc<Mutex<()>>,
    /// For stdout and stderr.
    pub is_terminal: [bool; 2],
    /// Set if there is a single writer and no progress bar, so partial lines are sent at once.
    pub is_live: bool,
    live_writers: Arc<AtomicUsize>,
}

impl OutputQueue {
    /// Wraps `sender`. On a terminal, output that is not live ends in a newline, because the
    /// progress bar erases the last line.
    pub fn new(sender: mpsc::Sender<LogItem>, is_terminal: [bool; 2], is_live: bool) -> Self {
        Self {
            sender,
            stdout_turn: Arc::default(),
            is_terminal,
            is_live,
            live_writers: Arc::default(),
        }
    }

    /// Returns how many writers have sent live output to stdout.
    pub fn count_live_writers(&self) -> usize {
        self.live_writers.load(Ordering::Relaxed)
    }

    /// Keeps the receiver from timing out. A full queue does so too.
    pub fn report_activity(&self) {
        let _ = self.sender.try_send(LogItem::Activity);
    }

    /// Queues an item, waiting for room.
    pub async fn send(&self, item: LogItem) {
        // The receiver is dropped together with the reader tasks.
        let _ = self.sender.send(item).await;
    }
}

/// Writes one container attempt's output. Without a prefix, piped stdout is passed on unchanged.
pub struct LineWriter {
    queue: OutputQueue,
    prefix: String,
    /// The start of each stream's current line.
    partial_lines: [Vec<u8>; 2],
    ready: Vec<(Stream, Vec<u8>)>,
    turn: Option<OwnedMutexGuard<()>>,
    is_counted: bool,
    /// Whether no other writer is active, so that a file or pipe can get the bytes as they are.
    is_alone: bool,
}

impl LineWriter {
    /// Creates a writer that starts each line with `prefix`.
    pub fn new(queue: OutputQueue, prefix: String) -> Self {
        Self {
            queue,
            prefix,
            partial_lines: Default::default(),
            ready: Vec::new(),
            turn: None,
            is_counted: false,
            is_alone: false,
        }
    }

    /// Like [`Self::new`], for output that is printed as a whole.
    pub fn alone(queue: OutputQueue, prefix: String) -> Self {
        Self { is_alone: true, ..Self::new(queue, prefix) }
    }

    /// Sends the lines that `bytes` completes.
    pub async fn write(&mut self, stream: Stream, bytes: &[u8]) {
        if self.queue.is_live
            || (self.is_alone && self.prefix.is_empty() && !self.queue.is_terminal[stream as usize])
        {
            if self.queue.is_live
                && stream == Stream::Stdout
                && !std::mem::replace(&mut self.is_counted, true)
            {
                self.queue.live_writers.fetch_add(1, Ordering::Relaxed);
            }
            return self.queue.send(LogItem::Output(stream, bytes.to_vec())).await;
        }
        // Without a prefix, all whole lines are one piece.
        let last = memchr::memrchr(b'\n', bytes).filter(|_| self.prefix.is_empty());
        let (lines, rest) = bytes.split_at(last.map_or(0, |last| last + 1));
        let mut start = 0;
        let ends = memchr::memchr_iter(b'\n', rest).map(|newline| newline + 1).chain([rest.len()]);
        let pieces = ends.map(|end| &rest[std::mem::replace(&mut start, end)..end]);
        for piece in [lines].into_iter().chain(pieces.filter(|piece| !piece.is_empty())) {
            let line = &mut self.partial_lines[stream as usize];
            let end = piece.strip_suffix(b"\n");
            line.extend_from_slice(end.unwrap_or(piece));
            if end.is_some() || line.len() > MAX_LOG_LINE_BYTES {
                self.release(stream, end.is_some());
            }
        }
        self.flush().await;
    }

    fn release(&mut self, stream: Stream, ends_line: bool) {
        let is_exact =
            stream == Stream::Stdout && self.prefix.is_empty() && !self.queue.is_terminal[0];
        let last = self.ready.pop_if(|(last, _)| *last == stream);
        let mut bytes = last.map(|(_, bytes)| bytes).unwrap_or_default();
        bytes.extend_from_slice(self.prefix.as_bytes());
        bytes.append(&mut self.partial_lines[stream as usize]);
        if ends_line || !is_exact {
            bytes.push(b'\n');
        }
        self.ready.push((stream, bytes));
    }

    async fn flush(&mut self) {
        for (stream, bytes) in self.ready.drain(..) {
            let is_stdout = stream == Stream::Stdout;
            if is_stdout && self.turn.is_none() {
                self.turn = Some(self.queue.stdout_turn.clone().lock_owned().await);
            }
            let ends_turn = is_stdout && bytes.ends_with(b"\n");
            self.queue.send(LogItem::Output(stream, bytes)).await;
            if ends_turn {
                self.turn = None;
            }
        }
    }

    /// Lets other writers continue, even within a long line of this one.
    pub fn yield_turn(&mut self) {
        self.turn = None;
    }

    /// Sends everything, including a last line that has no newline.
    pub async fn finish(&mut self) {
        for stream in [Stream::Stdout, Stream::Stderr] {
            if !self.partial_lines[stream as usize].is_empty() {
                self.release(stream, false);
            }
        }
        self.flush().await;
        self.yield_turn();
    }
}
