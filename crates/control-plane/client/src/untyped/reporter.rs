//! The destination of notes and warnings that are meant for the user.

use std::{fmt::Display, sync::Arc};

/// Starts the message of a problem that ends a command.
pub const ERROR_LABEL: &str = "error: ";
/// Starts the message of a problem despite which a command continues.
pub const WARNING_LABEL: &str = "warning: ";
/// Starts advice about the message before it.
pub const HELP_LABEL: &str = "help: ";

/// Labels `text` as an error.
pub fn format_error(text: impl Display) -> String {
    format!("{ERROR_LABEL}{text}")
}

/// Labels `text` as a warning.
pub fn format_warning(text: impl Display) -> String {
    format!("{WARNING_LABEL}{text}")
}

/// Labels `text` as advice.
pub fn format_help(text: impl Display) -> String {
    format!("  {HELP_LABEL}{text}")
}

/// Receives notes and warnings, such as a terminal's stderr or the response to a request.
pub trait Reporter {
    /// Passes on one message, which has no trailing newline.
    fn report(&self, message: &str);

    /// Passes on a problem despite which the command continues.
    fn warn(&self, text: &str) {
        self.report(&format_warning(text));
    }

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
