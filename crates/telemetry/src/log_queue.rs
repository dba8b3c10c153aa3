//! Standard error of a program that serves: written by a thread of its own.
//!
//! In: whole lines. Out: the same in order, and how many were dropped. Never: a part of the server that waits for whoever reads its log: a
//! pipe that nobody empties, a stopped terminal, a journal that hangs.

use std::{
    io::{self, Write},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Bytes of log lines that wait for standard error; further lines are dropped.
const LOG_QUEUE_BYTES: usize = 4 << 20;
/// How long a program that ends waits for its last lines to be taken.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    /// Until there is a thread, whoever logs writes.
    started: bool,
    waiting: Vec<u8>,
    dropped: u64,
    writing: bool,
}

/// A handle; each `write` is one line.
#[derive(Clone, Default)]
pub struct LogQueue(Arc<(Mutex<State>, Condvar)>);

impl LogQueue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on lines go to `out`, by way of the queue.
    pub fn start(&self, mut out: impl Write + Send + 'static) {
        let queue = self.clone();
        let pass_on = move || {
            loop {
                // There is nowhere to tell that this failed.
                let _ = out.write_all(&queue.next());
            }
        };
        let started = std::thread::Builder::new().name("log".into()).spawn(pass_on).is_ok();
        self.state().started = started;
    }

    /// Waits for something to write.
    fn next(&self) -> Vec<u8> {
        let mut state = self.state();
        state.writing = false;
        self.0.1.notify_all();
        let mut state = self.0.1.wait_while(state, |state| state.waiting.is_empty()).unwrap_or_else(PoisonError::into_inner);
        state.writing = true;
        let mut lines = std::mem::take(&mut state.waiting);
        if let dropped @ 1.. = std::mem::take(&mut state.dropped) {
            lines.extend(format!("piecework: {dropped} lines of this log are missing: it was not read in time\n").bytes());
        }
        lines
    }

    /// Returns when all is written, or that takes too long.
    pub fn finish(&self) {
        drop(self.0.1.wait_timeout_while(self.state(), LOG_FLUSH_TIMEOUT, |state| state.writing || !state.waiting.is_empty()));
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state();
        if !state.started {
            drop(state);
            return io::stderr().write_all(line).map(|()| line.len());
        }
        if state.waiting.len() < LOG_QUEUE_BYTES {
            state.waiting.extend_from_slice(line);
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
    fn nobody_waits_for_a_reader_and_what_is_missing_is_counted() {
        const LINES: usize = 100_000;
        let (reader, writer) = io::pipe().unwrap();
        let mut queue = LogQueue::default();
        queue.start(writer);
        for number in 0..LINES {
            queue.write_all(format!("{number:>199}\n").as_bytes()).unwrap();
        }
        let (mut lines, mut next, mut gaps) = (io::BufReader::new(reader).lines(), 0, 0);
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            match line.strip_prefix("piecework: ") {
                Some(note) => (next, gaps) = (next + note.split(' ').next().unwrap().parse::<usize>().unwrap(), gaps + 1),
                None => {
                    assert_eq!(line.trim(), next.to_string());
                    next += 1;
                }
            }
        }
        assert!(next == LINES && gaps > 0, "{next} {gaps}");
    }
}
