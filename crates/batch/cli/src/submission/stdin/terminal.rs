//! The user's terminal, while it stands in for a command's.

use std::io::stdin;

use piecework_streaming::{TerminalSize, client::ResizeSender};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

/// Passes every key on unprocessed until it is dropped.
pub struct RawMode(Termios);

impl RawMode {
    /// Returns `None` if standard input is not a terminal.
    pub fn enter() -> Option<Self> {
        let original = tcgetattr(stdin()).ok()?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw).ok().map(|()| Self(original))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Sends the size now, which lets the command start, and again whenever it changes.
pub async fn forward_size(sender: ResizeSender) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    loop {
        let size = tcgetwinsize(stdin()).ok().filter(|size| size.ws_col > 0);
        let (width, height) = size.map_or((80, 24), |size| (size.ws_col, size.ws_row));
        if sender.send(TerminalSize { width, height }).await.is_err() {
            return;
        }
        changes.recv().await;
    }
}
