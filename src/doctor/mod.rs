//! Finds out whether this host can run Jobs, and how to fix it if not.
//!
//! [`facts`] reads the host's settings and starts [`probes`], a child process that tries the
//! privileged operations and runs real Jobs. [`checks`] is a pure function from those facts to a
//! [`report`]. Other commands explain with [`refusal`] that containers cannot run.

pub mod checks;
pub mod facts;
mod firewall;
mod packages;
pub mod probes;
pub mod refusal;
pub mod report;
mod trial;

use piecework_telemetry::format_error_chain;

/// Adds a pointer to `piecework doctor` to an error that the host's setup may have caused.
pub fn suggest(error: piecework_runtime::Error) -> anyhow::Error {
    anyhow::anyhow!("{}; run `piecework doctor` to check this host", format_error_chain(&error))
}
