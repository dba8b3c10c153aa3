//! Per-index retry limits and back-off (spec/jobs.md 4.9.2, 4.7.4).
//!
//! Failure counts are stored in Pod annotations and copied to each replacement, so they survive
//! controller restarts.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};

use super::{
    backoff,
    failure_policy::{self, FailureAction},
    pods,
    state::Settings,
};

/// Annotation: failures of this index before the Pod was created.
pub const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
/// Annotation: failures of this index that the failure policy ignored; absent while there are none.
pub const IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// Annotation: how many of the failures do not lengthen the delay; absent while there are none.
pub const DISRUPTION_COUNT: &str = "piecework.dev/job-index-disruption-count";

/// The failure counts of an index at the time a Pod was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IndexFailures {
    /// Failures that count towards `backoffLimitPerIndex`.
    pub counted: i32,
    /// Failures that the Pod failure policy ignored.
    pub ignored: i32,
    /// The failures that do not lengthen the back-off delay: ignored disruptions, and all those up
    /// to the latest deletion.
    pub disruptions: i32,
}

impl IndexFailures {
    /// Reads the Pod's annotations. Missing or invalid counts are zero.
    pub fn from_pod(pod: &Pod) -> Self {
        let annotations = pod.metadata.annotations.as_ref();
        let number = |name: &str| {
            annotations
                .and_then(|annotations| annotations.get(name))
                .and_then(|text| text.parse().ok())
                .filter(|number| *number >= 0)
        };
        let [counted, ignored, disruptions] =
            [FAILURE_COUNT, IGNORED_FAILURE_COUNT, DISRUPTION_COUNT]
                .map(|name| number(name).unwrap_or(0));
        IndexFailures { counted, ignored, disruptions }
    }

    /// Returns the counts for the replacement of this failed Pod.
    pub fn for_replacement(spec: &JobSpec, pod: &Pod) -> Self {
        let before = IndexFailures::from_pod(pod);
        let mut after = match failure_policy::evaluate(spec, pod) {
            FailureAction::Ignore => IndexFailures {
                ignored: before.ignored.saturating_add(1),
                disruptions: before
                    .disruptions
                    .saturating_add(failure_policy::is_ignored_disruption(spec, pod).into()),
                ..before
            },
            _ => IndexFailures { counted: before.counted.saturating_add(1), ..before },
        };
        // A deletion resets the delay, as it does without a limit per index (4.7.1).
        if pods::is_deleting(pod) {
            after.disruptions = after.counted.saturating_add(after.ignored);
        }
        after
    }

    fn without_disruptions(self) -> u32 {
        self.total().saturating_sub(self.disruptions.unsigned_abs())
    }

    pub(super) fn total(self) -> u32 {
        u32::try_from(i64::from(self.counted) + i64::from(self.ignored)).unwrap_or(u32::MAX)
    }
}

/// Returns whether this Pod's failure permanently fails its index.
pub fn fails_index(spec: &JobSpec, pod: &Pod) -> bool {
    spec.backoff_limit_per_index.is_some_and(|limit| match failure_policy::evaluate(spec, pod) {
        FailureAction::Count | FailureAction::FailJob(_) => {
            IndexFailures::from_pod(pod).counted >= limit
        }
        FailureAction::FailIndex => true,
        FailureAction::Ignore => false,
    })
}

/// Returns the indexes that are in back-off, in ascending order, and the earliest retry time.
pub fn find_indexes_in_backoff(
    spec: &JobSpec,
    waiting: &BTreeMap<i32, &Pod>,
    settings: &Settings,
    now: Timestamp,
) -> (Vec<i32>, Option<Timestamp>) {
    let compute_retry_time = |pod: &Pod| {
        if pods::is_deleting(pod) || failure_policy::is_ignored_disruption(spec, pod) {
            return now;
        }
        let delay = backoff::compute_delay(
            IndexFailures::from_pod(pod).without_disruptions().saturating_add(1),
            settings,
        );
        // The finish time comes from the node's clock. If it is ahead by more than the delay, use
        // the creation time. If that is too, the local clock moved backwards.
        let finished_at = [pods::estimate_finish_time(pod), pods::creation_time(pod)]
            .into_iter()
            .find(|at| at.duration_since(now) <= delay);
        finished_at
            .map_or(now, |finished_at| finished_at.saturating_add(delay).unwrap_or(Timestamp::MAX))
    };
    let delayed: Vec<(i32, Timestamp)> = waiting
        .iter()
        .map(|(index, pod)| (*index, compute_retry_time(pod)))
        .filter(|(_, at)| *at > now)
        .collect();
    let earliest = delayed.iter().map(|(_, at)| *at).min();
    (delayed.into_iter().map(|(index, _)| index).collect(), earliest)
}

/// Stores the failure counts in a new Pod's annotations.
pub fn annotate(pod: &mut Pod, failures: IndexFailures) {
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(FAILURE_COUNT.into(), failures.counted.to_string());
    if failures.ignored > 0 {
        annotations.insert(IGNORED_FAILURE_COUNT.into(), failures.ignored.to_string());
    }
    if failures.disruptions > 0 {
        annotations.insert(DISRUPTION_COUNT.into(), failures.disruptions.to_string());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn pod(counted: &str, ignored: &str, code: i32) -> Pod {
        piecework_codec::from_value(json!({
            "metadata": {"annotations": {FAILURE_COUNT: counted, IGNORED_FAILURE_COUNT: ignored}},
            "status": {
                "phase": "Failed",
                "containerStatuses": [{
                    "name": "c",
                    "image": "",
                    "imageID": "",
                    "ready": false,
                    "restartCount": 0,
                    "state": {"terminated": {"exitCode": code}},
                }],
            },
        }))
        .unwrap()
    }

    fn spec(limit: Option<i32>) -> JobSpec {
        let rule = |action: &str, code: i32| {
            json!({
                "action": action,
                "onExitCodes": {"operator": "In", "values": [code]},
            })
        };
        let rules =
            json!({"rules": [rule("FailIndex", 42), rule("Ignore", 7), rule("FailJob", 9)]});
        JobSpec {
            backoff_limit_per_index: limit,
            pod_failure_policy: serde_json::from_value(rules).unwrap(),
            ..JobSpec::default()
        }
    }

    #[test]
    fn index_fails_at_limit_or_by_rule() {
        // (limit, previous failures, exit code, index fails)
        let rows = [
            (None, "9", 1, false),
            (Some(0), "0", 1, true),
            (Some(2), "1", 1, false),
            (Some(2), "2", 1, true),
            (Some(2), "x", 1, false),
            (Some(2), "-5", 1, false),
            (Some(9), "0", 42, true),
            (Some(0), "5", 7, false),
            (Some(0), "5", 9, true),
            (Some(1), "0", 9, false),
        ];
        for (limit, before, code, expected) in rows {
            assert_eq!(
                fails_index(&spec(limit), &pod(before, "0", code)),
                expected,
                "{limit:?} {before} {code}"
            );
        }
    }

    #[test]
    fn node_clock_skew_does_not_delay_retry() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let finished_at = |second: i64| -> Pod {
            let state =
                json!({"terminated": {"exitCode": 1, "finishedAt": at(second).to_string()}});
            piecework_codec::from_value(json!({
                "metadata": {"creationTimestamp": at(100).to_string()},
                "status": {
                    "phase": "Failed",
                    "containerStatuses": [{
                        "name": "c",
                        "image": "",
                        "imageID": "",
                        "ready": false,
                        "restartCount": 0,
                        "state": state,
                    }],
                },
            }))
            .unwrap()
        };
        for (finished, due) in [(103, 113), (106, 116), (3700, 110)] {
            let pod = finished_at(finished);
            assert_eq!(
                find_indexes_in_backoff(
                    &spec(Some(1)),
                    &[(0, &pod)].into(),
                    &Settings::default(),
                    at(104)
                ),
                (vec![0], Some(at(due))),
                "{finished}"
            );
        }
        assert_eq!(
            find_indexes_in_backoff(
                &spec(Some(1)),
                &[(0, &finished_at(103))].into(),
                &Settings::default(),
                at(0)
            ),
            (vec![], None),
            "the local clock moved backwards"
        );
    }

    #[test]
    fn replacement_inherits_counts() {
        // (failure count, ignored count, exit code) -> (failure count, ignored count) of the
        // replacement
        let rows = [
            ("0", "0", 1, "1", None),
            ("2", "1", 1, "3", Some("1")),
            ("2", "1", 7, "2", Some("2")),
            ("x", "-1", 7, "0", Some("1")),
        ];
        for (counted, ignored, code, next, next_ignored) in rows {
            let mut replacement = Pod::default();
            annotate(
                &mut replacement,
                IndexFailures::for_replacement(&spec(Some(5)), &pod(counted, ignored, code)),
            );
            let annotations = replacement.metadata.annotations.unwrap();
            assert_eq!(
                (
                    annotations[FAILURE_COUNT].as_str(),
                    annotations.get(IGNORED_FAILURE_COUNT).map(String::as_str)
                ),
                (next, next_ignored)
            );
        }
    }
}
