//! The stdout and stderr of a command, which tests replace with buffers.
//!
//! Every message passes through here, and so gets its colours and stays clear of the progress bar.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal, Write},
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use piecework_client::untyped::{Failure, Reporter, WARNING_LABEL};

use crate::output::{list::Layout, progress_bar, style};

type SharedWriter = Arc<Mutex<dyn Write + Send>>;

/// The errno for a write to a closed terminal. On a file it indicates a disk error instead.
const EIO: i32 = 5;

/// The warnings that this process has printed on its stderr.
static PRINTED_WARNINGS: LazyLock<Arc<Mutex<BTreeSet<String>>>> = LazyLock::new(Arc::default);

/// A stdout and stderr pair. Clones share the streams.
#[derive(Clone)]
pub struct Terminal {
    out: SharedWriter,
    err: SharedWriter,
    printed_warnings: Arc<Mutex<BTreeSet<String>>>,
    stderr_has_color: bool,
    /// What stdout can show.
    pub layout: Layout,
    /// Set if stderr is a terminal, which enables the spinner.
    pub interactive: bool,
    /// Set if stdout was a terminal at startup. This cannot be detected after a hangup.
    pub stdout_is_terminal: bool,
    /// Set if stdout is a file that does not also get stderr, and so holds a result and not a log.
    pub stdout_is_own_file: bool,
    /// Set if routine messages and progress are dropped.
    pub is_quiet: bool,
}

impl Terminal {
    /// Uses the standard streams of this process.
    pub fn standard() -> Self {
        let size = console::Term::stdout().size_checked();
        let [out, err] = [1, 2].map(|fd| std::fs::read_link(format!("/proc/self/fd/{fd}")).ok());
        let width = size.map(|(_, columns)| columns.into());
        Self {
            printed_warnings: PRINTED_WARNINGS.clone(),
            stderr_has_color: console::colors_enabled_stderr(),
            layout: Layout { width, has_color: console::colors_enabled() },
            out: Arc::new(Mutex::new(io::stdout())),
            err: Arc::new(Mutex::new(io::stderr())),
            interactive: io::stderr().is_terminal(),
            stdout_is_terminal: io::stdout().is_terminal(),
            stdout_is_own_file: out.as_ref().is_some_and(|path| path.is_file()) && out != err,
            is_quiet: false,
        }
    }

    /// Creates a non-interactive terminal from two writers.
    pub fn new(out: impl Write + Send + 'static, err: impl Write + Send + 'static) -> Self {
        Self {
            out: Arc::new(Mutex::new(out)),
            err: Arc::new(Mutex::new(err)),
            printed_warnings: Arc::default(),
            stderr_has_color: false,
            layout: Layout::default(),
            interactive: false,
            stdout_is_terminal: false,
            stdout_is_own_file: false,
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
        let write = || write_and_flush(&self.out, bytes);
        // A full pipe must not hold up the messages on stderr, which wait for the bar.
        let result = if self.stdout_is_terminal { progress_bar::suspend(write) } else { write() };
        result.map_err(|error| match error.kind() {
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
        Self::end_result(self.write(text.as_bytes()))
    }

    /// Like [`Self::write_result`], for the `outcome` of several writes that end at the first error.
    pub(crate) fn end_result(outcome: Result<(), Failure>) -> Result<(), Failure> {
        match outcome {
            Err(Failure::ClosedPipe) => Ok(()),
            // For `wait`, exit code 1 would mean that the Job has failed.
            Err(Failure::Incomplete(message)) => Err(Failure::Usage(message)),
            result => result,
        }
    }

    /// Like [`Self::write_result`], for sentences about Jobs, whose labels and states get colours.
    ///
    /// # Errors
    ///
    /// See [`Self::write_result`].
    pub fn write_report(&self, text: &str) -> Result<(), Failure> {
        let text = if self.layout.has_color { &style::paint(text) } else { text };
        self.write_result(text)
    }

    /// Writes raw bytes to stderr, ignoring errors.
    pub fn write_stderr(&self, bytes: &[u8]) {
        let _ = progress_bar::suspend(|| write_and_flush(&self.err, bytes));
    }

    /// Writes a message and a newline to stderr, ignoring errors. A warning is written only once.
    pub fn write_stderr_line(&self, text: &str) {
        if text.starts_with(WARNING_LABEL) && !self.printed_warnings.lock().insert(text.into()) {
            return;
        }
        let text = if self.stderr_has_color { &style::paint(text) } else { text };
        self.write_stderr(format!("{text}\n").as_bytes());
    }
}

fn write_and_flush(writer: &SharedWriter, bytes: &[u8]) -> io::Result<()> {
    let mut writer = writer.lock();
    writer.write_all(bytes).and_then(|()| writer.flush())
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
