//! Reports the container attempts of Job Pods to the API server's history (spec/history.md).
//!
//! `attempt` describes an exit. `reporter` sends it with its output through `api`, or keeps it in
//! `spool` until the server accepts it. Reports are idempotent, so a restarted agent repeats any
//! that may not have arrived.

mod api;
pub mod attempt;
pub mod job_pod;
pub mod output;
pub mod remaining;
pub mod reporter;
mod spool;
#[cfg(test)]
pub mod tests;

pub use api::RequestError;
use piecework_batch_api::history::Attempt;
use serde::{Deserialize, Serialize};

/// An attempt and the Job that it belongs to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub namespace: String,
    pub job_uid: String,
    pub attempt: Attempt,
}

impl Report {
    /// Returns a report on another attempt of the same Job.
    pub fn with_attempt(&self, attempt: Attempt) -> Self {
        Report { namespace: self.namespace.clone(), job_uid: self.job_uid.clone(), attempt }
    }
}
