//! What a run prints, written by a thread of its own.
//!
//! In: output, notes and states. Out: the same in their order; whether more should come. Never: a run that cannot be interrupted because
//! nobody reads its pipe; output after a write of it has failed.

use std::{io, time::Duration};

use indicatif::{ProgressBar, ProgressStyle};
use tokio::sync::{mpsc, watch};

use crate::error::Failure;
use crate::terminal::Terminal;

/// How often the moving line moves.
const TICK: Duration = Duration::from_millis(120);

pub enum Print {
    /// For stdout.
    Output(Vec<u8>),
    /// A line on stderr that stays.
    Note(String),
    /// The moving line, or where there is none, a note.
    State(String),
    /// The moving line goes away.
    Finish,
}

impl Print {
    /// What it takes while it waits.
    fn bytes(&self) -> usize {
        let content = match self {
            Print::Output(bytes) => bytes.len(),
            Print::Note(text) | Print::State(text) => text.len(),
            Print::Finish => 0,
        };
        size_of::<Self>() + content
    }
}

#[derive(Default)]
struct Backlog {
    bytes: usize,
    /// Of stdout, until somebody was told.
    failure: Option<Failure>,
}

/// The thread ends when this is dropped and all is written.
pub struct Printer {
    /// Bounded by those who wait for `down_to`.
    queue: mpsc::UnboundedSender<Print>,
    backlog: watch::Sender<Backlog>,
}

impl Printer {
    pub fn start(terminal: Terminal) -> io::Result<Self> {
        let ((queue, prints), backlog) = (mpsc::unbounded_channel(), watch::Sender::default());
        let writer = Writer { bar: terminal.interactive.then(moving_line), terminal, backlog: backlog.clone(), has_failed: false };
        std::thread::Builder::new().name("printer".into()).spawn(move || writer.run(prints))?;
        Ok(Printer { queue, backlog })
    }

    /// Never waits.
    pub fn print(&self, print: Print) {
        // Nobody waits for it to grow.
        self.backlog.send_if_modified(|backlog| {
            backlog.bytes += print.bytes();
            false
        });
        // The thread lives as long as the queue.
        let _ = self.queue.send(print);
    }

    /// Returns when no more than so many bytes wait.
    pub async fn down_to(&self, bytes: usize) {
        if self.backlog.borrow().bytes > bytes {
            self.until(|backlog| backlog.bytes <= bytes).await;
        }
    }

    /// Why stdout takes nothing any more, once.
    pub fn take_failure(&self) -> Option<Failure> {
        let mut failure = None;
        self.backlog.send_if_modified(|backlog| {
            failure = backlog.failure.take();
            false
        });
        failure
    }

    /// Returns when there is a failure to take.
    pub async fn failed(&self) {
        self.until(|backlog| backlog.failure.is_some()).await;
    }

    async fn until(&self, holds: impl FnMut(&Backlog) -> bool) {
        // We hold a sender ourselves.
        let _ = self.backlog.subscribe().wait_for(holds).await;
    }
}

fn moving_line() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    // Elapsed time and message; the template is a constant, so it cannot be wrong.
    if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {msg}") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(TICK);
    bar
}

/// The thread's end.
struct Writer {
    terminal: Terminal,
    bar: Option<ProgressBar>,
    backlog: watch::Sender<Backlog>,
    has_failed: bool,
}

impl Writer {
    fn run(mut self, mut queue: mpsc::UnboundedReceiver<Print>) {
        let mut prints = Vec::new();
        while queue.blocking_recv_many(&mut prints, usize::MAX) > 0 {
            let bytes: usize = prints.iter().map(Print::bytes).sum();
            // One write for lines that follow each other.
            prints.dedup_by(|next, before| {
                let (Print::Output(before), Print::Output(next)) = (before, next) else { return false };
                before.append(next);
                true
            });
            prints.drain(..).for_each(|print| self.write(print));
            self.backlog.send_modify(|backlog| backlog.bytes -= bytes);
        }
    }

    fn write(&mut self, print: Print) {
        match (print, &self.bar) {
            (Print::Output(_), _) if self.has_failed => {}
            (Print::Output(bytes), _) => match self.above_bar(|| self.terminal.write(&bytes)) {
                // What a closed terminal does not take is lost: the run ends in order by the SIGHUP that follows, or goes on where that is
                // ignored.
                Ok(()) | Err(Failure::ClosedTerminal) => {}
                Err(failure) => {
                    self.has_failed = true;
                    self.backlog.send_modify(|backlog| backlog.failure = Some(failure));
                }
            },
            (Print::State(text), Some(bar)) => bar.set_message(text),
            (Print::State(text) | Print::Note(text), _) => self.above_bar(|| self.terminal.error(&text)),
            (Print::Finish, _) => self.bar.take().iter().for_each(ProgressBar::finish_and_clear),
        }
    }

    fn above_bar<T>(&self, write: impl FnOnce() -> T) -> T {
        match &self.bar {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }
}
