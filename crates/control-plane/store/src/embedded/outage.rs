//! Reports write failures, such as a full disk, in logs and metrics.
//!
//! Only changes of state are logged, because writes may be retried ten times per second for days.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use piecework_telemetry::metrics::encode_gauge;

use crate::error::Error;

const METRIC_NAME: &str = "piecework_store_writes_failing";

/// Whether the last write failed, shared between threads.
#[derive(Debug, Default, Clone)]
pub(super) struct FailureFlag(Arc<AtomicBool>);

impl FailureFlag {
    /// Encodes the flag as a gauge in the Prometheus text format.
    pub(super) fn encode_metrics(&self) -> String {
        let value = u64::from(self.0.load(Ordering::Relaxed));
        encode_gauge(METRIC_NAME, "1 if the latest write to disk failed, otherwise 0", value)
    }
}

#[derive(Debug, Default)]
pub(super) struct OutageReporter {
    /// The last error logged, or `None` while writes succeed.
    last_error: Option<String>,
    pub(super) failure_flag: FailureFlag,
}

impl OutageReporter {
    pub(super) fn record(&mut self, result: &Result<(), Error>) {
        if !self.update_last_error(result) {
            return;
        }
        self.failure_flag.0.store(result.is_err(), Ordering::Relaxed);
        match &self.last_error {
            Some(error) => tracing::error!("store writes are failing: {error}"),
            None => tracing::info!("store writes have recovered"),
        }
    }

    fn update_last_error(&mut self, result: &Result<(), Error>) -> bool {
        let error = result.as_ref().err().map(ToString::to_string);
        let changed = error != self.last_error;
        self.last_error = error;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_each_error_and_recovery_once() {
        let mut outage = OutageReporter::default();
        let rows = [
            ("", false),
            ("full", true),
            ("full", false),
            ("I/O error", true),
            ("", true),
            ("", false),
            ("full", true),
        ];
        for (index, (error, changed)) in rows.into_iter().enumerate() {
            let result =
                if error.is_empty() { Ok(()) } else { Err(Error::backend("write", error)) };
            assert_eq!(outage.update_last_error(&result), changed, "{index}: {error}");
        }
    }
}
