//! How a run goes, on stderr: a moving line on a terminal, plain lines elsewhere.
//!
//! In: short texts. Out: stderr, and log lines on stdout that do not break the moving line. Never: a decision.

use super::printer::{Print, Printer};
use crate::error::Failure;
use crate::limits::UNPRINTED_BYTES;
use crate::terminal::Terminal;

/// Nothing that is said here waits for its reader. Who says much asks for `room` first.
pub struct Progress {
    printer: Printer,
    shows_output: bool,
    last: String,
}

impl Progress {
    pub fn start(terminal: &Terminal) -> Result<Self, Failure> {
        let printer = Printer::start(terminal.clone()).map_err(|error| Failure::usage(format!("cannot start a thread: {error}")))?;
        Ok(Self { printer, shows_output: terminal.shows_output, last: String::new() })
    }

    /// The present state; shown when it differs from the last one.
    pub fn state(&mut self, text: String) {
        if text != self.last {
            self.last.clone_from(&text);
            self.printer.print(Print::State(text));
        }
    }

    /// A line that stays.
    pub fn note(&self, text: &str) {
        self.printer.print(Print::Note(text.to_owned()));
    }

    /// Whether log output goes to a terminal, where the moving line stands below it.
    pub fn is_read_by_people(&self) -> bool {
        self.shows_output
    }

    /// Log output.
    pub fn output(&self, bytes: Vec<u8>) {
        self.printer.print(Print::Output(bytes));
    }

    /// The moving line goes away.
    pub fn finish(&self) {
        self.printer.print(Print::Finish);
    }

    /// Returns when more may be said. Errors, once: stdout takes nothing any more.
    pub async fn room(&self) -> Result<(), Failure> {
        self.printer.down_to(UNPRINTED_BYTES).await;
        self.printer.take_failure().map_or(Ok(()), Err)
    }

    /// Returns when all is written. Errors: as of `room`.
    pub async fn flush(&self) -> Result<(), Failure> {
        self.printer.down_to(0).await;
        self.room().await
    }

    /// Returns when `room` has an error to tell.
    pub async fn failed(&self) {
        self.printer.failed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;

    /// Every write fails with this error number.
    struct Broken(i32);

    impl io::Write for Broken {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::from_raw_os_error(self.0))
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn only_a_closed_terminal_is_no_reason_to_stop() {
        const EIO: i32 = 5;
        const ENOSPC: i32 = 28;
        for (shows_output, error, goes_on) in [(true, EIO, true), (false, EIO, false), (true, ENOSPC, false)] {
            let mut terminal = Terminal::new(Broken(error), io::sink());
            terminal.shows_output = shows_output;
            let progress = Progress::start(&terminal).expect("a thread");
            progress.output(b"x\n".into());
            assert_eq!(progress.flush().await.is_ok(), goes_on, "{shows_output} {error}");
        }
    }
}
