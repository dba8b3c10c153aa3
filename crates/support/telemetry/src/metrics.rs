//! Registers and encodes `prometheus-client` metrics.
//!
//! Each component owns its [`Registry`], so several control planes can share a process. The output
//! uses the Prometheus text format 0.0.4, as Kubernetes does. That format has no `# EOF`
//! terminator, which lets `/metrics` concatenate the output of several components.

use std::fmt;

use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, prometheus_text},
    metrics::{MetricType, gauge::ConstGauge},
    registry::{Metric, Registry},
};

/// Adds `metric` to `registry` and returns a handle for updating it.
///
/// The encoder appends `_total` to the `name` of a counter and a full stop to `help`. Unlike with
/// [`Registry::register`], a family is listed even before its first observation, so operators can
/// discover it.
pub fn register<M: Metric + Clone>(
    registry: &mut Registry,
    name: &str,
    help: &str,
    metric: M,
) -> M {
    registry.register(name, help, AlwaysListed(metric.clone()));
    metric
}

/// Encodes all metrics in registration order. The order of series within a family is unspecified.
pub fn encode(registry: &Registry) -> String {
    let mut text = String::new();
    // Writing to a `String` cannot fail.
    let _ = prometheus_text::encode(&mut text, registry);
    text
}

/// Encodes a single gauge whose value is computed at scrape time.
pub fn encode_gauge(name: &str, help: &str, value: u64) -> String {
    let mut registry = Registry::default();
    registry.register(name, help, ConstGauge::new(value));
    encode(&registry)
}

/// Keeps the `HELP` and `TYPE` lines of a family that has no series.
#[derive(Debug)]
struct AlwaysListed<M>(M);

impl<M: EncodeMetric> EncodeMetric for AlwaysListed<M> {
    fn encode(&self, encoder: MetricEncoder) -> fmt::Result {
        self.0.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        self.0.metric_type()
    }

    fn is_empty(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::{counter::Counter, family::Family};

    use super::*;

    #[test]
    fn lists_empty_families_and_escapes_labels() {
        let mut registry = Registry::default();
        let jobs: Family<_, Counter> =
            register(&mut registry, "jobs", "Jobs created", Family::default());
        let header = "# HELP jobs_total Jobs created.\n# TYPE jobs_total counter\n";
        assert_eq!(encode(&registry), header);

        jobs.get_or_create(&[("owner", "a\"b\\c\n")]).inc();
        let sample = r#"jobs_total{owner="a\"b\\c\n"} 1"#;
        assert_eq!(encode(&registry), format!("{header}{sample}\n"));
    }

    #[test]
    fn encodes_a_gauge_without_a_terminator() {
        assert_eq!(
            encode_gauge("size", "Size", 7),
            "# HELP size Size.\n# TYPE size gauge\nsize 7\n"
        );
    }
}
