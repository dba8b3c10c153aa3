//! What the log and the metrics say while nothing can be written, as on a full disk.
//!
//! In: what became of each write. Out: a line for each new fault, and one when it is over. Never: the same line again for every try: there
//! are ten in a second, for days.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use piecework_telemetry::metrics::encode_gauge;

use crate::error::Error;

const NAME: &str = "piecework_store_writes_failing";

/// Whether the last write has failed, for other threads.
#[derive(Debug, Default, Clone)]
pub(super) struct Failing(Arc<AtomicBool>);

impl Failing {
    /// In the Prometheus text format.
    pub(super) fn text(&self) -> String {
        let value = u64::from(self.0.load(Ordering::Relaxed));
        encode_gauge(NAME, "1 if the latest write to disk failed, otherwise 0", value)
    }
}

#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The fault that was told last; None: writes work.
    told: Option<String>,
    pub(super) failing: Failing,
}

impl Outage {
    pub(super) fn tell(&mut self, written: &Result<(), Error>) {
        if !self.is_news(written) {
            return;
        }
        self.failing.0.store(written.is_err(), Ordering::Relaxed);
        match &self.told {
            Some(fault) => tracing::error!("nothing can be written: {fault}"),
            None => tracing::info!("writes work again"),
        }
    }

    fn is_news(&mut self, written: &Result<(), Error>) -> bool {
        let fault = written.as_ref().err().map(ToString::to_string);
        let news = fault != self.told;
        self.told = fault;
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_told_once_and_its_end_too() {
        let mut outage = Outage::default();
        let rows = [("", false), ("full", true), ("full", false), ("I/O error", true), ("", true), ("", false), ("full", true)];
        for (number, (fault, news)) in rows.into_iter().enumerate() {
            let written = if fault.is_empty() { Ok(()) } else { Err(Error::backend("write", fault)) };
            assert_eq!(outage.is_news(&written), news, "{number}: {fault}");
        }
    }
}
