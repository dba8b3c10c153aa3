//! A non-blocking log writer for long-running processes.
//!
//! A background thread writes the lines in order, so a full pipe, stopped terminal or hung journal
//! cannot block the server. On overflow, lines are dropped and counted.

use std::{
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

/// The buffer size above which lines are dropped.
const LOG_QUEUE_BYTES: usize = 4 << 20;
/// How long to wait for buffered lines at exit.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct LogQueueState {
    /// Until the thread has started, callers write directly to stderr.
    started: bool,
    buffer: Vec<u8>,
    dropped: u64,
    writing: bool,
    format_notice: Option<fn(&str) -> String>,
}

/// A handle to the log queue. Each `write` must be one complete line.
#[derive(Clone, Default)]
pub struct LogQueue(Arc<(Mutex<LogQueueState>, Condvar)>);

impl LogQueue {
    /// Sets the function that turns the notice about dropped lines into a complete line.
    pub fn set_notice_format(&self, format: fn(&str) -> String) {
        self.0.0.lock().format_notice = Some(format);
    }

    /// Starts the thread that writes queued lines to `out`.
    pub fn start(&self, mut out: impl Write + Send + 'static) {
        let queue = self.clone();
        let write_loop = move || {
            loop {
                // There is nowhere to report this error.
                let _ = out.write_all(&queue.next_batch());
            }
        };
        let started = std::thread::Builder::new().name("log".into()).spawn(write_loop).is_ok();
        self.0.0.lock().started = started;
    }

    /// Waits for lines and takes all of them.
    fn next_batch(&self) -> Vec<u8> {
        let mut state = self.0.0.lock();
        state.writing = false;
        self.0.1.notify_all();
        self.0.1.wait_while(&mut state, |state| state.buffer.is_empty());
        state.writing = true;
        let mut lines = std::mem::take(&mut state.buffer);
        if let dropped @ 1.. = std::mem::take(&mut state.dropped) {
            let notice =
                format!("{dropped} log lines were dropped because the reader was too slow");
            let format = state.format_notice.unwrap_or(|notice| format!("piecework: {notice}\n"));
            lines.extend(format(&notice).bytes());
        }
        lines
    }

    /// Waits until all lines are written or a timeout expires.
    pub fn finish(&self) {
        let is_busy = |state: &mut LogQueueState| state.writing || !state.buffer.is_empty();
        self.0.1.wait_while_for(&mut self.0.0.lock(), is_busy, LOG_FLUSH_TIMEOUT);
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.0.0.lock();
        if !state.started {
            drop(state);
            return io::stderr().write_all(line).map(|()| line.len());
        }
        if state.buffer.len() < LOG_QUEUE_BYTES {
            state.buffer.extend_from_slice(line);
            self.0.1.notify_all();
        } else {
            state.dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::BufRead;

    use super::*;

    #[test]
    fn drops_and_counts_lines_instead_of_blocking() {
        const LINES: usize = 100_000;
        let (reader, writer) = io::pipe().unwrap();
        let mut queue = LogQueue::default();
        queue.start(writer);
        for number in 0..LINES {
            queue.write_all(format!("{number:>199}\n").as_bytes()).unwrap();
        }
        let mut lines = io::BufReader::new(reader).lines();
        let mut next = 0;
        let mut gaps = 0;
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            match line.strip_prefix("piecework: ") {
                Some(note) => {
                    (next, gaps) =
                        (next + note.split(' ').next().unwrap().parse::<usize>().unwrap(), gaps + 1)
                }
                None => {
                    assert_eq!(line.trim(), next.to_string());
                    next += 1;
                }
            }
        }
        assert!(next == LINES && gaps > 0, "{next} {gaps}");
    }
}
