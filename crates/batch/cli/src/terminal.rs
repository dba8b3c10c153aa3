//! Handles for stdout and stderr that tests replace with buffers.

use std::{
    io::{self, IsTerminal, Write},
    sync::Arc,
};

use parking_lot::Mutex;
use piecework_client::untyped::{Failure, Reporter};

type SharedWriter = Arc<Mutex<dyn Write + Send>>;

/// The errno for a write to a closed terminal. On a file it indicates a disk error instead.
const EIO: i32 = 5;

/// A stdout and stderr pair. Clones share the streams.
#[derive(Clone)]
pub struct Terminal {
    out: SharedWriter,
    err: SharedWriter,
    /// Set if stderr is a terminal, which enables the spinner.
    pub interactive: bool,
    /// Set if stdout was a terminal at startup. This cannot be detected after a hangup.
    pub stdout_is_terminal: bool,
    /// Set if routine messages and progress are dropped.
    pub is_quiet: bool,
}

impl Terminal {
    /// Uses the standard streams of this process.
    pub fn standard() -> Self {
        Self {
            out: Arc::new(Mutex::new(io::stdout())),
            err: Arc::new(Mutex::new(io::stderr())),
            interactive: io::stderr().is_terminal(),
            stdout_is_terminal: io::stdout().is_terminal(),
            is_quiet: false,
        }
    }

    /// Creates a non-interactive terminal from two writers.
    pub fn new(out: impl Write + Send + 'static, err: impl Write + Send + 'static) -> Self {
        Self {
            out: Arc::new(Mutex::new(out)),
            err: Arc::new(Mutex::new(err)),
            interactive: false,
            stdout_is_terminal: false,
            is_quiet: false,
        }
    }

    /// Writes raw bytes to stdout and flushes.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::ClosedPipe`] or [`Failure::ClosedTerminal`] if the reader is gone, and
    /// [`Failure::Incomplete`] for other I/O errors.
    pub fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut out = self.out.lock();
        out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::ClosedPipe,
            _ if self.stdout_is_terminal && error.raw_os_error() == Some(EIO) => {
                Failure::ClosedTerminal
            }
            _ => Failure::Incomplete(format!("cannot write to standard output: {error}")),
        })
    }

    /// Writes a line to stdout.
    ///
    /// # Errors
    ///
    /// See [`Self::write`].
    pub fn write_line(&self, text: &str) -> Result<(), Failure> {
        self.write(format!("{text}\n").as_bytes())
    }

    /// Writes a result to stdout, ignoring a broken pipe so that `head` or `grep -q` cannot abort a
    /// command halfway.
    ///
    /// # Errors
    ///
    /// Fails on any other write error.
    pub fn write_result(&self, text: &str) -> Result<(), Failure> {
        match self.write(text.as_bytes()) {
            Err(Failure::ClosedPipe) => Ok(()),
            // For `wait`, exit code 1 would mean that the Job has failed.
            Err(Failure::Incomplete(message)) => Err(Failure::Usage(message)),
            result => result,
        }
    }

    /// Writes raw bytes to stderr, ignoring errors.
    pub fn write_stderr(&self, bytes: &[u8]) {
        let mut err = self.err.lock();
        let _ = err.write_all(bytes).and_then(|()| err.flush());
    }

    /// Writes a line to stderr, ignoring errors.
    pub fn write_stderr_line(&self, text: &str) {
        self.write_stderr(format!("{text}\n").as_bytes());
    }
}

impl Reporter for Terminal {
    fn report(&self, message: &str) {
        self.write_stderr_line(message);
    }

    fn inform(&self, message: &str) {
        if !self.is_quiet {
            self.report(message);
        }
    }
}
