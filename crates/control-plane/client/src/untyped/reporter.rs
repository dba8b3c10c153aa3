//! The destination of notes and warnings that are meant for the user.

use std::sync::Arc;

/// Receives notes and warnings, such as a terminal's stderr or the response to a request.
pub trait Reporter {
    /// Passes on one message, which has no trailing newline.
    fn report(&self, message: &str);

    /// Passes on a message about the normal course of a command, which `--quiet` drops.
    fn inform(&self, message: &str) {
        self.report(message);
    }

    /// Passes on a message that the next one makes obsolete, and that may be dropped.
    fn report_progress(&self, _message: &str) {}
}

/// A [`Reporter`] that discards all messages.
pub struct Silent;

impl Reporter for Silent {
    fn report(&self, _: &str) {}
}

impl<R: Reporter + ?Sized> Reporter for Arc<R> {
    fn report(&self, message: &str) {
        (**self).report(message);
    }

    fn inform(&self, message: &str) {
        (**self).inform(message);
    }

    fn report_progress(&self, message: &str) {
        (**self).report_progress(message);
    }
}
