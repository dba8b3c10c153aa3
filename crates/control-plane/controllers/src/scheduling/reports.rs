//! Reports why a Pod is unschedulable, in its condition and in Events.

use std::hash::{DefaultHasher, Hash, Hasher};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{pod, strategy::time};
use piecework_client::{Api, metadata_only, patch::Patch, recorder::EventType};
use piecework_reconcile::ownership;
use piecework_scheduler::preemption;
use serde_json::{Value, json};

use super::{Scheduler, writer::PodWriter};
use crate::{limits, writes::FIELD_MANAGER};

/// The writes that mark a Pod unschedulable.
pub(super) struct PlannedReport {
    status_patch: Option<Patch>,
    event_message: Option<String>,
    pub summary: UnschedulableReport,
}

impl Scheduler {
    /// Returns `None` if there is nothing new to report. `nominated` sets `nominatedNodeName`: an
    /// empty string clears it, and `None` leaves it unchanged.
    pub(super) fn plan_report(
        &mut self,
        pod: &Pod,
        message: String,
        nominated: Option<&str>,
        gets_events: bool,
    ) -> Option<PlannedReport> {
        let pod_uid = ownership::uid(&pod.metadata).to_owned();
        let nominated =
            nominated.filter(|node| preemption::nominated_node(pod).unwrap_or_default() != *node);
        let previous = self.reported.get(&pod_uid);
        let now = self.clock.now();
        let duplicate =
            previous.filter(|reported| reported.has_message(&message) && nominated.is_none());
        if let Some(reported) = duplicate {
            if !gets_events || !reported.is_due(now) || self.repeats >= limits::REPEATS_PER_ROUND {
                return None;
            }
            self.repeats += 1;
        }
        let status_patch = duplicate.is_none().then(|| {
            let condition = build_unschedulable_condition(pod, previous.is_some(), &message, now);
            let mut document =
                json!({"metadata": {"uid": pod_uid}, "status": {"conditions": [condition]}});
            if let Some(node) = nominated {
                document["status"]["nominatedNodeName"] =
                    if node.is_empty() { Value::Null } else { json!(node) };
            }
            Patch::Strategic(document)
        });
        let summary = UnschedulableReport::new(&message, now);
        Some(PlannedReport { status_patch, event_message: gets_events.then_some(message), summary })
    }
}

impl PodWriter {
    pub(super) async fn report_unschedulable(
        &self,
        pod: &Pod,
        report: &PlannedReport,
    ) -> kube::Result<()> {
        if let Some(patch) = &report.status_patch {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let api: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            metadata_only::patch_status(&api, name, FIELD_MANAGER, patch).await?;
        }
        if let Some(message) = &report.event_message {
            self.publish_event(pod, EventType::Warning, "FailedScheduling", message.clone());
        }
        Ok(())
    }
}

/// Builds the `PodScheduled=False` condition, preserving any existing transition time. `reported`
/// means that it was written before, even if it is not cached yet.
fn build_unschedulable_condition(
    pod: &Pod,
    reported: bool,
    message: &str,
    now: Timestamp,
) -> Value {
    let mut condition = json!({
        "type": "PodScheduled",
        "status": "False",
        "reason": "Unschedulable",
        "message": message,
    });
    if !reported
        && pod::condition(pod, "PodScheduled").is_none_or(|existing| existing.status != "False")
    {
        condition["lastTransitionTime"] = Value::from(time(now));
    }
    condition
}

/// The reason reported for an unschedulable Pod.
pub(super) struct UnschedulableReport {
    message_hash: u64,
    reported_at: Timestamp,
}

fn hash_message(message: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.hash(&mut hasher);
    hasher.finish()
}

impl UnschedulableReport {
    fn new(message: &str, reported_at: Timestamp) -> Self {
        UnschedulableReport { message_hash: hash_message(message), reported_at }
    }

    pub fn has_message(&self, message: &str) -> bool {
        self.message_hash == hash_message(message)
    }

    /// Returns `true` if the Event should be repeated. Events expire after an hour, leaving
    /// `kubectl describe pod` without a reason.
    pub fn is_due(&self, now: Timestamp) -> bool {
        now.duration_since(self.reported_at).unsigned_abs() >= limits::UNSCHEDULABLE_RETRY
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn repeats_report_after_interval() {
        let reported = UnschedulableReport::new("full", Timestamp::from_second(10_000).unwrap());
        // The last case simulates a clock that was set back.
        for (second, expected) in
            [(10_000, false), (10_299, false), (10_300, true), (20_000, true), (0, true)]
        {
            assert_eq!(
                reported.is_due(Timestamp::from_second(second).unwrap()),
                expected,
                "{second}"
            );
        }
    }

    /// A restarted scheduler must not reset the transition time of pending Pods.
    #[test]
    fn preserves_first_transition_time() {
        let existing = |status: &str| {
            json!([{
                "type": "PodScheduled",
                "status": status,
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            }])
        };
        // (Pod conditions, already reported, sets the time)
        let rows = [
            (json!([]), false, true),
            (json!([]), true, false),
            (existing("False"), false, false),
            (existing("False"), true, false),
            (existing("Unknown"), false, true),
        ];
        for (conditions, reported, expected) in rows {
            let pod: Pod =
                piecework_codec::from_value(json!({"status": {"conditions": conditions}})).unwrap();
            let condition = build_unschedulable_condition(
                &pod,
                reported,
                "insufficient cpu",
                Timestamp::UNIX_EPOCH,
            );
            let time = condition.get("lastTransitionTime");
            assert_eq!(
                time,
                expected.then_some(&json!("1970-01-01T00:00:00Z")),
                "{pod:?} {reported}"
            );
        }
    }
}
