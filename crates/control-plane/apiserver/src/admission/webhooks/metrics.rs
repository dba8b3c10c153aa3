//! Metrics of admission webhook calls, with upstream's names and labels.

use std::time::Duration;

use piecework_serving::webhook::{AdmissionResponse, Operation, Phase, Webhook};
use piecework_telemetry::metrics::{encode, register};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};

/// Upper bounds of the duration histogram, in seconds.
const BOUNDS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];

type Labels = Vec<(&'static str, String)>;

pub(crate) struct WebhookMetrics {
    registry: Registry,
    requests: Family<Labels, Counter>,
    durations: Family<Labels, Histogram>,
}

impl WebhookMetrics {
    pub(super) fn new() -> Self {
        let mut registry = Registry::default();
        Self {
            requests: register(
                &mut registry,
                "apiserver_admission_webhook_request",
                "Calls of admission webhooks by outcome; the code of a failed call is 503",
                Family::default(),
            ),
            durations: register(
                &mut registry,
                "apiserver_admission_webhook_admission_duration_seconds",
                "Time that requests have waited for an admission webhook",
                Family::<_, _>::new_with_constructor(|| Histogram::new(BOUNDS)),
            ),
            registry,
        }
    }

    /// Records a call, which has failed if there is no `response`.
    pub(super) fn observe(
        &self,
        webhook: &Webhook,
        operation: Operation,
        response: Option<&AdmissionResponse>,
        elapsed: Duration,
    ) {
        let (code, is_rejected) = match response.map(|response| &response.denial) {
            Some(None) => (200, false),
            Some(Some(denial)) => (denial.code, true),
            None => (503, !webhook.fails_open),
        };
        let phase = if webhook.phase == Phase::Mutating { "admit" } else { "validating" };
        let mut labels = vec![
            ("name", webhook.name.clone()),
            ("operation", operation.as_str().to_owned()),
            ("rejected", is_rejected.to_string()),
            ("type", phase.to_owned()),
        ];
        self.durations.get_or_create(&labels).observe(elapsed.as_secs_f64());
        labels.push(("code", code.to_string()));
        self.requests.get_or_create(&labels).inc();
    }

    pub(crate) fn render(&self) -> String {
        encode(&self.registry)
    }
}
