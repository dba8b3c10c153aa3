//! Finds out whether this host can run Jobs, and how to fix it if not.
//!
//! [`facts`] reads the host's settings and starts [`probes`], a child process that tries the
//! privileged operations. [`checks`] is a pure function from those facts to a [`report`].

pub mod checks;
mod container;
pub mod facts;
mod firewall;
mod packages;
pub mod probes;
pub mod report;

use piecework_telemetry::format_error_chain;

/// Adds a pointer to `piecework doctor` to an error that the host's setup may have caused.
pub fn suggest(error: piecework_runtime::Error) -> anyhow::Error {
    anyhow::anyhow!("{}; run `piecework doctor` to check this host", format_error_chain(&error))
}
