//! Assembles one container's output into lines, so that containers never interleave within a line.

use std::{
    iter::once,
    mem::take,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use piecework_client::untyped::Failure;
use piecework_logs::Stream;
use tokio::sync::{Mutex, mpsc};

use super::{LineBuffer, missing::MissingOutput};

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
    /// Whether the last line of each stream lacks its newline. A writer holds this while it sends.
    open_lines: Arc<Mutex<[bool; 2]>>,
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
            open_lines: Arc::default(),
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
    has_prefix: bool,
    lines: [LineBuffer; 2],
    /// Whether this writer has sent a part of each stream's current line.
    is_mid_line: [bool; 2],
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
            has_prefix: !prefix.is_empty(),
            lines: [prefix.clone(), prefix].map(LineBuffer::with_label),
            is_mid_line: [false; 2],
            must_be_counted: is_result,
            is_alone,
        }
    }

    /// Sends the lines that `bytes` completes.
    pub async fn write(&mut self, stream: Stream, bytes: Vec<u8>) -> Result<(), Failure> {
        let is_unbuffered = self.queue.is_unbuffered;
        if is_unbuffered && stream == Stream::Stdout && take(&mut self.must_be_counted) {
            self.queue.unbuffered_writers.fetch_add(1, Ordering::Relaxed);
        }
        if !bytes.is_empty() && (is_unbuffered || (self.is_alone && self.is_exact(stream))) {
            return self.send(stream, once(Ok(bytes))).await;
        }
        let pieces = self.lines[stream as usize].push(&bytes);
        self.send(stream, pieces).await
    }

    /// Sends everything, including a last line that has no newline.
    pub async fn finish(mut self) -> Result<(), Failure> {
        for stream in [Stream::Stdout, Stream::Stderr] {
            let may_stay_open = stream == Stream::Stdout && self.is_exact(stream);
            let line = &mut self.lines[stream as usize];
            let newline = (!may_stay_open && !line.is_empty()).then(|| Ok(vec![b'\n']));
            let pieces = line.drain().chain(newline);
            self.send(stream, pieces).await?;
        }
        Ok(())
    }

    fn is_exact(&self, stream: Stream) -> bool {
        !self.has_prefix && !self.queue.is_terminal[stream as usize]
    }

    async fn send(
        &mut self,
        stream: Stream,
        pieces: impl Iterator<Item = Result<Vec<u8>, Failure>>,
    ) -> Result<(), Failure> {
        let at = stream as usize;
        // The results of whole items are joined as by `cat`, because they may be binary.
        let is_joined = self.is_alone && stream == Stream::Stdout;
        let mut open_lines = self.queue.open_lines.lock().await;
        let mut pieces = pieces.peekable();
        while let Some(mut bytes) = pieces.next().transpose()? {
            // The progress bar would erase a part of a line.
            while let Some(more) = pieces.next_if(|_| self.queue.is_terminal[at]) {
                bytes.extend(more?);
            }
            if open_lines[at] && !self.is_mid_line[at] && !is_joined {
                bytes.insert(0, b'\n');
            }
            self.is_mid_line[at] = !bytes.ends_with(b"\n");
            open_lines[at] = self.is_mid_line[at];
            self.queue.send(RunEvent::Output(stream, bytes)).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MAX_LOG_LINE_BYTES;

    /// Returns the stdout of writers with these prefixes. A step without text finishes its writer.
    async fn print(
        is_unbuffered: bool,
        is_alone: bool,
        prefixes: [&str; 2],
        steps: &[(usize, &str)],
    ) -> String {
        let (sender, mut events) = mpsc::channel(100);
        let queue = OutputQueue::new(sender, [false; 2], is_unbuffered);
        let mut writers = prefixes
            .map(|prefix| Some(LineWriter::new(queue.clone(), prefix.into(), is_alone, true)));
        for &(number, text) in steps {
            let writer = &mut writers[number];
            match text {
                "" => writer.take().unwrap().finish().await.unwrap(),
                _ => writer.as_mut().unwrap().write(Stream::Stdout, text.into()).await.unwrap(),
            }
        }
        let mut printed = Vec::new();
        while let Ok(RunEvent::Output(_, bytes)) = events.try_recv() {
            printed.extend(bytes);
        }
        String::from_utf8(printed).unwrap()
    }

    #[tokio::test]
    async fn another_writer_does_not_split_a_long_line() {
        let half = "x".repeat(MAX_LOG_LINE_BYTES * 2);
        let steps = [(0, half.as_str()), (1, "b\n"), (0, half.as_str()), (0, "\n")];
        for [first, second] in [["", ""], ["[1] ", "[2] "]] {
            let printed = print(false, false, [first, second], &steps).await;
            assert!(printed == format!("{second}b\n{first}{half}{half}\n"), "{first}");
        }
    }

    #[tokio::test]
    async fn a_live_retry_starts_on_a_new_line() {
        let steps = [(0, "1"), (0, ""), (1, "4"), (1, "2"), (1, "")];
        assert_eq!(print(true, false, ["", ""], &steps).await, "1\n42");
        assert_eq!(print(false, false, ["", ""], &steps).await, "1\n42");
        assert_eq!(print(false, false, ["", "[retry] "], &steps).await, "1\n[retry] 42\n");
    }

    #[tokio::test]
    async fn whole_results_keep_their_exact_bytes() {
        let steps = [(0, "1"), (0, ""), (1, "2"), (1, "")];
        assert_eq!(print(false, true, ["", ""], &steps).await, "12");
    }
}
