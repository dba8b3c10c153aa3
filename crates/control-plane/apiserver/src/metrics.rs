//! Request metrics of the API server (spec/api.md 8).
//!
//! Label values come from the registry of kinds and other fixed sets, so clients cannot create an
//! unbounded number of series.

use std::{borrow::Cow, time::Duration};

use piecework_telemetry::metrics::{encode, encode_gauge, register};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};

use crate::request::{path::RequestTarget, verb::Verb};

/// Upper bounds of the duration histogram, in seconds.
const BOUNDS: [f64; 12] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 5.0, 60.0];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    verb: String,
    group: Cow<'static, str>,
    version: Cow<'static, str>,
    resource: Cow<'static, str>,
    subresource: String,
    scope: &'static str,
}

type CodeLabel = [(&'static str, u16); 1];

/// The request metrics of one server.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    requests: Family<(Labels, CodeLabel), Counter>,
    durations: Family<Labels, Histogram>,
}

fn build_labels(target: &RequestTarget, verb: Verb) -> Labels {
    let verb = verb.name().to_ascii_uppercase();
    match target {
        RequestTarget::Resource(path) => Labels {
            verb,
            group: path.kind.group.clone(),
            version: path.kind.version.clone(),
            resource: path.kind.plural.clone(),
            // Only registered subresources get this far, so the label is bounded.
            subresource: path.subresource.clone().unwrap_or_default(),
            scope: match (&path.name, &path.namespace) {
                (Some(_), _) => "resource",
                (None, Some(_)) => "namespace",
                (None, None) => "cluster",
            },
        },
        RequestTarget::CreateOnly { resource, .. } => Labels {
            verb,
            group: resource.group.clone(),
            version: resource.version.clone(),
            resource: resource.plural.clone(),
            subresource: String::new(),
            scope: "resource",
        },
        _ => Labels {
            verb,
            group: "".into(),
            version: "".into(),
            resource: "".into(),
            subresource: String::new(),
            scope: "",
        },
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        Self {
            requests: register(
                &mut registry,
                "apiserver_request",
                "API requests by verb, resource and HTTP status code",
                Family::default(),
            ),
            durations: register(
                &mut registry,
                "apiserver_request_duration_seconds",
                "Time from receiving a request to sending the response headers",
                Family::<_, _>::new_with_constructor(|| Histogram::new(BOUNDS)),
            ),
            registry,
        }
    }
}

impl Metrics {
    /// Records a request whose response headers were ready after `elapsed`.
    pub(crate) fn observe(&self, target: &RequestTarget, verb: Verb, code: u16, elapsed: Duration) {
        let labels = build_labels(target, verb);
        self.durations.get_or_create(&labels).observe(elapsed.as_secs_f64());
        self.requests.get_or_create(&(labels, [("code", code)])).inc();
    }

    /// Encodes the request metrics and, if known, the store's `revision`.
    pub(crate) fn render(&self, revision: Option<u64>) -> String {
        let mut text = encode(&self.registry);
        if let Some(revision) = revision {
            text += &encode_gauge(
                "piecework_store_revision",
                "Revision of the latest committed transaction",
                revision,
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_counts_and_durations() {
        let metrics = Metrics::default();
        let target =
            crate::request::path::parse(&Default::default(), "/apis/batch/v1/namespaces/n/jobs/pi");
        metrics.observe(&target, Verb::Get, 200, Duration::from_millis(2));
        metrics.observe(&target, Verb::Get, 404, Duration::from_millis(3));
        let text = metrics.render(Some(9));
        let labels = r#"verb="GET",group="batch",version="v1",resource="jobs",subresource="",scope="resource""#;
        for line in [
            format!("apiserver_request_total{{{labels},code=\"200\"}} 1"),
            format!("apiserver_request_duration_seconds_bucket{{{labels},le=\"0.0025\"}} 1"),
            format!("apiserver_request_duration_seconds_count{{{labels}}} 2"),
            "piecework_store_revision 9".to_owned(),
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
        }
    }
}
