//! Writes the output of a run, in order, from a dedicated thread.
//!
//! This keeps the run interruptible when stdout blocks. After a write error, further stdout output
//! is discarded.

use std::io;

use indicatif::ProgressBar;
use piecework_client::untyped::Failure;
use piecework_jobs::object::status::ItemCounts;
use tokio::sync::{mpsc, watch};

use crate::{output::progress_bar, terminal::Terminal};

/// Larger output is cheaper to write on its own than to copy.
const MAX_COALESCED_BYTES: usize = 64 << 10;

/// A unit of output for the printer thread.
pub enum PrinterMessage {
    /// Bytes for stdout.
    Output(Vec<u8>),
    /// Bytes for stderr.
    ErrorOutput(Vec<u8>),
    /// The state of the progress bar. Ignored if there is none.
    Counts(ItemCounts),
    /// A permanent line on stderr.
    Note(String),
    /// The spinner's message. Printed as a note if there is no spinner.
    Status(String),
    /// The spinner's message, which brings a cleared spinner back. Needs a terminal.
    Activity(String),
    /// Clears the spinner.
    Finish,
}

impl PrinterMessage {
    /// Returns the memory that the message occupies in the queue.
    fn size_bytes(&self) -> usize {
        let content = match self {
            PrinterMessage::Output(bytes) | PrinterMessage::ErrorOutput(bytes) => bytes.len(),
            PrinterMessage::Note(text)
            | PrinterMessage::Status(text)
            | PrinterMessage::Activity(text) => text.len(),
            PrinterMessage::Counts(_) | PrinterMessage::Finish => 0,
        };
        size_of::<Self>() + content
    }
}

#[derive(Default)]
struct Backlog {
    bytes: usize,
    /// A stdout error that has not been reported yet.
    failure: Option<Failure>,
}

/// A handle to the printer thread. When it is dropped, the thread drains the queue and exits.
pub struct Printer {
    /// Callers apply backpressure with `drain_to`.
    queue: mpsc::UnboundedSender<PrinterMessage>,
    backlog: watch::Sender<Backlog>,
}

impl Printer {
    /// Spawns the printer thread.
    pub fn start(terminal: Terminal) -> io::Result<Self> {
        let ((queue, messages), backlog) = (mpsc::unbounded_channel(), watch::Sender::default());
        let writer = PrinterThread {
            bar: (terminal.interactive && !terminal.is_quiet).then(progress_bar::create),
            terminal,
            backlog: backlog.clone(),
            has_failed: false,
            is_mid_line: false,
        };
        std::thread::Builder::new().name("printer".into()).spawn(move || writer.run(messages))?;
        Ok(Printer { queue, backlog })
    }

    /// Queues a message without blocking.
    pub fn send(&self, message: PrinterMessage) {
        // Do not notify: waiters only care about a shrinking backlog.
        self.backlog.send_if_modified(|backlog| {
            backlog.bytes += message.size_bytes();
            false
        });
        // The thread runs until the sender is dropped.
        let _ = self.queue.send(message);
    }

    /// Waits until at most `bytes` are queued.
    pub async fn drain_to(&self, bytes: usize) {
        if self.backlog.borrow().bytes > bytes {
            self.wait_until(|backlog| backlog.bytes <= bytes).await;
        }
    }

    /// Takes the pending stdout error, if any.
    pub fn take_failure(&self) -> Option<Failure> {
        let mut failure = None;
        self.backlog.send_if_modified(|backlog| {
            failure = backlog.failure.take();
            false
        });
        failure
    }

    /// Waits until a stdout error is pending.
    pub async fn wait_for_failure(&self) {
        self.wait_until(|backlog| backlog.failure.is_some()).await;
    }

    async fn wait_until(&self, condition: impl FnMut(&Backlog) -> bool) {
        // Cannot fail, because `self` holds a sender.
        let _ = self.backlog.subscribe().wait_for(condition).await;
    }
}

/// The state of the printer thread.
struct PrinterThread {
    terminal: Terminal,
    bar: Option<ProgressBar>,
    backlog: watch::Sender<Backlog>,
    has_failed: bool,
    /// Whether a note would be appended to an unfinished line of output.
    is_mid_line: bool,
}

impl PrinterThread {
    fn run(mut self, mut queue: mpsc::UnboundedReceiver<PrinterMessage>) {
        let mut messages = Vec::new();
        while queue.blocking_recv_many(&mut messages, usize::MAX) > 0 {
            let bytes: usize = messages.iter().map(PrinterMessage::size_bytes).sum();
            // Coalesce consecutive output into one write.
            messages.dedup_by(|next, previous| {
                let ((PrinterMessage::Output(previous), PrinterMessage::Output(next))
                | (PrinterMessage::ErrorOutput(previous), PrinterMessage::ErrorOutput(next))) =
                    (previous, next)
                else {
                    return false;
                };
                if previous.len() + next.len() > MAX_COALESCED_BYTES {
                    return false;
                }
                previous.append(next);
                true
            });
            messages.drain(..).for_each(|message| self.write(message));
            self.backlog.send_modify(|backlog| backlog.bytes -= bytes);
        }
    }

    fn write(&mut self, message: PrinterMessage) {
        let shares_screen = self.terminal.stdout_is_terminal && self.terminal.interactive;
        match &message {
            PrinterMessage::Status(_) | PrinterMessage::Activity(_) if self.terminal.is_quiet => {
                return;
            }
            PrinterMessage::Output(_) if !shares_screen => {}
            PrinterMessage::Output(bytes) | PrinterMessage::ErrorOutput(bytes) => {
                self.is_mid_line = !bytes.ends_with(b"\n")
            }
            PrinterMessage::Note(_) | PrinterMessage::Status(_) if self.is_mid_line => {
                self.is_mid_line = false;
                self.terminal.write_stderr(b"\n");
            }
            _ => {}
        }
        match (message, &self.bar) {
            (PrinterMessage::Output(_), _) if self.has_failed => {}
            (PrinterMessage::Output(bytes), _) => {
                match self.terminal.write(&bytes) {
                    // Discard output to a closed terminal. The following SIGHUP stops the run
                    // gracefully, unless the signal is ignored.
                    Ok(()) | Err(Failure::ClosedTerminal) => {}
                    Err(failure) => {
                        self.has_failed = true;
                        self.backlog.send_modify(|backlog| backlog.failure = Some(failure));
                    }
                }
            }
            (PrinterMessage::ErrorOutput(bytes), _) => self.terminal.write_stderr(&bytes),
            (PrinterMessage::Counts(counts), Some(bar)) => progress_bar::show_counts(bar, counts),
            (PrinterMessage::Counts(_), None) => {}
            (PrinterMessage::Status(text), Some(bar)) => progress_bar::show_text(bar, text),
            (PrinterMessage::Status(text) | PrinterMessage::Note(text), _) => {
                self.terminal.write_stderr_line(&text)
            }
            (PrinterMessage::Activity(text), _) => {
                if !self.is_mid_line {
                    progress_bar::show_text(
                        self.bar.get_or_insert_with(progress_bar::create),
                        text,
                    );
                }
            }
            (PrinterMessage::Finish, _) => {
                self.bar.take().iter().for_each(ProgressBar::finish_and_clear)
            }
        }
    }
}
