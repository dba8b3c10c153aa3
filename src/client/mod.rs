//! Chooses an API server and builds clients for it.

mod bucket;
pub(crate) mod interactive;
pub(crate) mod job_location;
pub mod kubeconfig;
pub(crate) mod last_job;
pub(crate) mod local_jobs;
pub(crate) mod namespace;
pub(crate) mod offline;
pub(crate) mod pod_location;
pub(crate) mod reconnect;
pub(crate) mod retry;
pub(crate) mod run_location;
pub(crate) mod selection;
mod transport;

use std::io::Write;

/// Unlike `eprintln!`, does not panic if the terminal has been closed.
pub(crate) fn print_note(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}
