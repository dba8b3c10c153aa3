//! The exit codes of all commands (docs/reference/exit-codes.md), and the error of a run.

use piecework_client::untyped::Failure;

/// All Jobs completed.
pub const COMPLETE: u8 = 0;

/// A Job failed, or some of its results are missing.
pub const FAILED: u8 = 1;

/// The command could not be carried out: its input was rejected, a name is unknown, the server is
/// unreachable, or the Job cannot run here.
pub const REJECTED: u8 = 2;

/// The Jobs continue, but a hangup or expired credentials have ended the run that followed them.
pub const DETACHED: u8 = 3;

/// The run was interrupted (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;

/// The reader of standard output has gone (128 + SIGPIPE).
pub const CLOSED_PIPE: u8 = 141;

/// Returns the exit code of a command that ends with `failure`.
pub fn classify(failure: &Failure) -> u8 {
    if failure.is_incomplete() { FAILED } else { REJECTED }
}

/// A failed submission, with the exit code for the process.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RunError {
    pub message: String,
    pub exit_code: u8,
}

impl RunError {
    /// Creates an error with the exit code [`REJECTED`].
    pub fn rejected(message: impl Into<String>) -> Self {
        Failure::usage(message).into()
    }
}

impl From<Failure> for RunError {
    fn from(failure: Failure) -> Self {
        let exit_code = classify(&failure);
        let mut message = failure.to_message();
        // The server joins several causes into one line, in brackets.
        let causes = failure.causes();
        if let Some((subject, _)) = message.split_once(": [").filter(|_| causes.len() > 1) {
            message = format!("{subject}:\n  {}", causes.join("\n  "));
        }
        if crate::webhooks::is_call_failure(&failure) {
            message.push_str(
                "\nTry again when the webhook's server is running. To find its configuration: \
                 piecework get mutatingwebhookconfigurations,validatingwebhookconfigurations",
            );
        }
        Self { message, exit_code }
    }
}
