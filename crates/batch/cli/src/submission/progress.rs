//! Progress reporting for a run: a bar or spinner on a terminal, plain stderr lines otherwise.

use std::time::Duration;

use parking_lot::Mutex;
use piecework_client::untyped::{Failure, Reporter};
use piecework_jobs::{object::status::ItemCounts, results::collect::WarningFilter};
use tokio::time::Instant;

use super::printer::{Printer, PrinterMessage};
use crate::{limits::MAX_BUFFERED_OUTPUT_BYTES, terminal::Terminal};

/// How often a transfer prints a line if there is no terminal.
const LOGGED_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Prints progress and logs without blocking. Call [`Self::wait_for_capacity`] before writing bulk
/// output.
pub struct Progress {
    printer: Printer,
    last_status: String,
    is_interactive: bool,
    is_quiet: bool,
    last_report: Mutex<Instant>,
    warnings: Mutex<WarningFilter>,
}

impl Progress {
    /// Starts printing to `terminal`.
    pub fn start(terminal: &Terminal) -> Result<Self, Failure> {
        let printer = Printer::start(terminal.clone()).map_err(|error| {
            Failure::usage(format!("failed to spawn the output thread: {error}"))
        })?;
        Ok(Self {
            printer,
            last_status: String::new(),
            is_interactive: terminal.interactive,
            is_quiet: terminal.is_quiet,
            last_report: Mutex::new(Instant::now()),
            warnings: Mutex::default(),
        })
    }

    /// Shows a status line if it differs from the previous one.
    pub fn set_status(&mut self, text: String) {
        if text != self.last_status {
            self.last_status.clone_from(&text);
            self.printer.send(PrinterMessage::Status(text));
        }
    }

    /// Prints a permanent line to stderr.
    pub fn print_note(&self, text: &str) {
        self.printer.send(PrinterMessage::Note(text.to_owned()));
    }

    /// Updates the progress bar, if there is one.
    pub fn set_counts(&self, counts: ItemCounts) {
        self.printer.send(PrinterMessage::Counts(counts));
    }

    /// Writes log output to stderr.
    pub fn write_error_output(&self, bytes: Vec<u8>) {
        let bytes = self.warnings.lock().apply(&bytes);
        if !bytes.is_empty() {
            self.printer.send(PrinterMessage::ErrorOutput(bytes));
        }
    }

    /// Writes log output to stdout.
    pub fn write_output(&self, bytes: Vec<u8>) {
        self.printer.send(PrinterMessage::Output(bytes));
    }

    /// Clears the spinner.
    pub fn finish(&self) {
        self.printer.send(PrinterMessage::Finish);
    }

    /// Waits until the queue can take more output.
    ///
    /// # Errors
    ///
    /// Returns a pending stdout error, once.
    pub async fn wait_for_capacity(&self) -> Result<(), Failure> {
        self.printer.drain_to(MAX_BUFFERED_OUTPUT_BYTES).await;
        self.printer.take_failure().map_or(Ok(()), Err)
    }

    /// Waits until all output is written.
    ///
    /// # Errors
    ///
    /// Returns a pending stdout error, once.
    pub async fn flush(&self) -> Result<(), Failure> {
        self.printer.drain_to(0).await;
        self.wait_for_capacity().await
    }

    /// Waits until a stdout error is pending.
    pub async fn wait_for_failure(&self) {
        self.printer.wait_for_failure().await;
    }
}

impl Reporter for Progress {
    fn report(&self, message: &str) {
        self.print_note(message);
    }

    fn inform(&self, message: &str) {
        if !self.is_quiet {
            self.print_note(message);
        }
    }

    fn report_progress(&self, message: &str) {
        let mut last_report = self.last_report.lock();
        if self.is_interactive {
            self.printer.send(PrinterMessage::Activity(message.to_owned()));
        } else if last_report.elapsed() >= LOGGED_PROGRESS_INTERVAL {
            *last_report = Instant::now();
            self.printer.send(PrinterMessage::Status(message.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// Fails every write with the given errno.
    struct FailingWriter(i32);

    impl io::Write for FailingWriter {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::from_raw_os_error(self.0))
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn ignores_only_closed_terminal_errors() {
        const EIO: i32 = 5;
        const ENOSPC: i32 = 28;
        for (stdout_is_terminal, error, is_ignored) in
            [(true, EIO, true), (false, EIO, false), (true, ENOSPC, false)]
        {
            let mut terminal = Terminal::new(FailingWriter(error), io::sink());
            terminal.stdout_is_terminal = stdout_is_terminal;
            let progress = Progress::start(&terminal).expect("printer thread starts");
            progress.write_output(b"x\n".into());
            assert_eq!(progress.flush().await.is_ok(), is_ignored, "{stdout_is_terminal} {error}");
        }
    }
}
