//! Assembles one container's output into lines, so that containers never interleave within a line.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use piecework_client::untyped::Failure;
use piecework_logs::Stream;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

use super::missing::MissingOutput;
use crate::limits::MAX_LOG_LINE_BYTES;

/// A message from the reader of one of a run's Jobs.
pub enum RunEvent {
    /// Bytes to print as they are.
    Output(Stream, Vec<u8>),
    /// Advice that does not affect the result.
    Notice(String),
    /// The input or index of an item that was running when its Job ended.
    Stopped(String),
    /// The reader of the Job at this position has finished, and says what it could not print.
    Finished(usize, Result<MissingOutput, Failure>),
}

/// The queue that all writers of a run share.
#[derive(Clone)]
pub(super) struct OutputQueue {
    sender: mpsc::Sender<RunEvent>,
    /// Held while a line that is too long to buffer is partly written to stdout.
    stdout_turn: Arc<Mutex<()>>,
    /// For stdout and stderr.
    pub is_terminal: [bool; 2],
    /// Set if there is a single writer and no progress bar, so partial lines are sent at once.
    pub is_unbuffered: bool,
    unbuffered_writers: Arc<AtomicUsize>,
}

impl OutputQueue {
    /// Wraps `sender`. On a terminal, output that is buffered ends in a newline, because the
    /// progress bar erases the last line.
    pub fn new(
        sender: mpsc::Sender<RunEvent>,
        is_terminal: [bool; 2],
        is_unbuffered: bool,
    ) -> Self {
        Self {
            sender,
            stdout_turn: Arc::default(),
            is_terminal,
            is_unbuffered,
            unbuffered_writers: Arc::default(),
        }
    }

    /// Returns how many writers have sent unbuffered output to stdout.
    pub fn count_unbuffered_writers(&self) -> usize {
        self.unbuffered_writers.load(Ordering::Relaxed)
    }

    /// Queues an event, waiting for room.
    pub async fn send(&self, event: RunEvent) {
        // The receiver is dropped together with the reader tasks.
        let _ = self.sender.send(event).await;
    }
}

/// Writes one container attempt's output. Without a prefix, piped stdout is passed on unchanged.
pub(super) struct LineWriter {
    queue: OutputQueue,
    prefix: String,
    /// The start of each stream's current line.
    partial_lines: [Vec<u8>; 2],
    ready: Vec<(Stream, Vec<u8>)>,
    turn: Option<OwnedMutexGuard<()>>,
    must_be_counted: bool,
    /// Whether no other writer is active, so that a file or pipe can get the bytes as they are.
    is_alone: bool,
}

impl LineWriter {
    /// Creates a writer that starts each line with `prefix`. If its output `is_result`, the queue
    /// counts it among its unbuffered writers.
    pub fn new(queue: OutputQueue, prefix: String, is_alone: bool, is_result: bool) -> Self {
        Self {
            queue,
            prefix,
            partial_lines: Default::default(),
            ready: Vec::new(),
            turn: None,
            must_be_counted: is_result,
            is_alone,
        }
    }

    /// Sends the lines that `bytes` completes.
    pub async fn write(&mut self, stream: Stream, bytes: Vec<u8>) {
        let is_unbuffered = self.queue.is_unbuffered;
        if is_unbuffered && stream == Stream::Stdout && std::mem::take(&mut self.must_be_counted) {
            self.queue.unbuffered_writers.fetch_add(1, Ordering::Relaxed);
        }
        if is_unbuffered
            || (self.is_alone && self.prefix.is_empty() && !self.queue.is_terminal[stream as usize])
        {
            return self.queue.send(RunEvent::Output(stream, bytes)).await;
        }
        // Without a prefix, all whole lines are one piece.
        let last = memchr::memrchr(b'\n', &bytes).filter(|_| self.prefix.is_empty());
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
            self.queue.send(RunEvent::Output(stream, bytes)).await;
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
