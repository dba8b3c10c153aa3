//! Chooses an API server and builds clients for it.

mod clock_offset;
mod credentials;
pub(crate) mod interactive;
pub mod kubeconfig;
mod left_behind;
pub(crate) mod live_runs;
pub(crate) mod local_jobs;
mod local_names;
pub(crate) mod locate;
pub(crate) mod offline;
pub(crate) mod reconnect;
pub(crate) mod retry;
pub(crate) mod selection;
pub(crate) mod silence;
mod transport;

use piecework_cli::terminal::Terminal;
use piecework_client::untyped::{Reporter, format_error};

/// Unlike `eprintln!`, does not panic if the terminal has been closed.
pub(crate) fn print_note(text: &str) {
    Terminal::standard().report(text);
}

/// Prints a problem despite which the command continues, unless it was printed before.
pub(crate) fn print_warning(text: &str) {
    Terminal::standard().warn(text);
}

/// Prints a problem that ends the command.
pub(crate) fn print_error(text: &str) {
    print_note(&format_error(text));
}
