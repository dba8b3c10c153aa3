//! A histogram of the number of transactions per group commit.

use piecework_telemetry::metrics::{encode, register};
use prometheus_client::{metrics::histogram::Histogram, registry::Registry};

/// Upper bounds of the histogram, in transactions.
const BUCKETS: [u32; 8] = [1, 2, 4, 8, 16, 64, 256, 1024];
const METRIC_NAME: &str = "piecework_store_group_transactions";

#[derive(Debug)]
pub(super) struct GroupSizeHistogram {
    registry: Registry,
    histogram: Histogram,
}

impl Default for GroupSizeHistogram {
    fn default() -> Self {
        let mut registry = Registry::default();
        let histogram = register(
            &mut registry,
            METRIC_NAME,
            "Transactions per group commit",
            Histogram::new(BUCKETS.map(f64::from)),
        );
        Self { registry, histogram }
    }
}

impl GroupSizeHistogram {
    pub(super) fn observe(&self, transactions: usize) {
        self.histogram.observe(transactions as f64);
    }

    pub(super) fn encode_metrics(&self) -> String {
        encode(&self.registry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_counted_by_size() {
        let sizes = GroupSizeHistogram::default();
        [1, 3, 2000].into_iter().for_each(|size| sizes.observe(size));
        let text = sizes.encode_metrics();
        for line in [
            "_bucket{le=\"2\"} 1",
            "_bucket{le=\"4\"} 2",
            "_bucket{le=\"+Inf\"} 3",
            "_sum 2004.0",
            "_count 3",
        ] {
            assert!(
                text.lines().any(|actual| actual == format!("{METRIC_NAME}{line}")),
                "{line} in\n{text}"
            );
        }
    }
}
