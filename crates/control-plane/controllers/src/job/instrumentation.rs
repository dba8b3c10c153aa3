//! Derives the Job controller's metrics from plans, status writes and Pod changes
//! (spec/jobs.md 5.2).

use k8s_openapi::api::{
    batch::v1::{Job, JobSpec, JobStatus},
    core::v1::Pod,
};
use piecework_api::index_set::CompletionIndexes;
use piecework_reconcile::{
    batch::oom_kill::is_retried,
    job::{
        Plan, Settings, Stage,
        conditions::{self, FAILED},
        failure_policy::{FailureAction, evaluate},
        is_managed, pods,
    },
    ownership::{self, TRACKING_FINALIZER},
};

use crate::metrics::{Metrics, SyncAction};

/// Returns the `completion_mode` label.
pub fn completion_mode(job: &Job) -> &str {
    job.spec.as_ref().and_then(|spec| spec.completion_mode.as_deref()).unwrap_or("NonIndexed")
}

/// Returns `true` if the Job is unfinished and managed by this controller.
pub fn should_record_sync(job: &Job, settings: &Settings) -> bool {
    is_managed(job, settings) && !conditions::is_finished(job)
}

/// Returns the `action` label of a sync. `waiting` means that expectations are pending. As
/// upstream, deleting the Pods of a finishing Job is not `PodsDeleted`.
pub fn classify_sync(plan: &Plan, waiting: bool) -> SyncAction {
    let any = |predicate: fn(&Stage) -> bool| plan.stages.iter().any(predicate);
    if any(|stage| matches!(stage, Stage::CreatePods(_))) {
        SyncAction::PodsCreated
    } else if any(|stage| matches!(stage, Stage::DeletePods { uncounted: true, .. })) {
        SyncAction::PodsDeleted
    } else if waiting || any(|stage| matches!(stage, Stage::DeletePods { .. })) {
        SyncAction::Reconciling
    } else {
        SyncAction::Tracking
    }
}

/// Records a successful status write. `statuses` holds the old and new status.
pub fn record_status_write(
    metrics: &Metrics,
    job: &Job,
    statuses: [Option<&JobStatus>; 2],
    terminal: bool,
) {
    let empty = JobStatus::default();
    let [old, new] = statuses.map(|status| status.unwrap_or(&empty));
    let mode = completion_mode(job);
    let increase = |old: Option<i32>, new: Option<i32>| {
        u64::try_from(i64::from(new.unwrap_or(0)) - i64::from(old.unwrap_or(0))).unwrap_or(0)
    };
    metrics.record_finished_pods(
        mode,
        increase(old.succeeded, new.succeeded),
        increase(old.failed, new.failed),
    );
    if mode == "Indexed" {
        let added = |old: &Option<String>, new: &Option<String>| {
            count_indexes(new.as_deref()).saturating_sub(count_indexes(old.as_deref()))
        };
        let per_index =
            job.spec.as_ref().is_some_and(|spec| spec.backoff_limit_per_index.is_some());
        metrics.record_finished_indexes(
            per_index,
            added(&old.completed_indexes, &new.completed_indexes),
            added(&old.failed_indexes, &new.failed_indexes),
        );
    }
    if terminal {
        let failure = conditions::find_true(new, FAILED)
            .map(|condition| condition.reason.as_deref().unwrap_or_default());
        metrics.record_job_finished(mode, failure);
    }
}

/// Counts the indexes in a string such as `1,3-5`.
fn count_indexes(text: Option<&str>) -> u64 {
    u64::try_from(CompletionIndexes::parse(text.unwrap_or_default(), i32::MAX).len()).unwrap_or(0)
}

/// Returns the `reason` label for new Pods. `retried` means that a Pod inherits an index failure
/// that is not in the status yet.
pub fn classify_creation(job: &Job, status: Option<&JobStatus>, retried: bool) -> &'static str {
    let uncounted = status
        .and_then(|status| status.uncounted_terminated_pods.as_ref()?.failed.as_ref())
        .is_some_and(|uids| !uids.is_empty());
    let failed =
        retried || uncounted || status.is_some_and(|status| status.failed.unwrap_or(0) > 0);
    let terminating = status.is_some_and(|status| status.terminating.unwrap_or(0) > 0);
    let only_failed = job
        .spec
        .as_ref()
        .is_some_and(|spec| spec.pod_replacement_policy.as_deref() == Some("Failed"));
    match (failed, terminating) {
        (true, _) if only_failed => "recreate_failed",
        (false, false) => "new",
        _ => "recreate_terminating_or_failed",
    }
}

/// Records when a finished Pod gains or loses tracking.
pub fn record_pod_change(metrics: &Metrics, old: Option<&Pod>, new: Option<&Pod>) {
    let was_tracked = old.is_some_and(is_finished_and_tracked);
    let is_tracked = new.is_some_and(is_finished_and_tracked);
    if was_tracked != is_tracked {
        metrics.record_pod_tracking(is_tracked);
    }
}

/// Records the failure policy rule that matches a failed Pod. This happens once, when its finalizer
/// is removed.
pub fn record_policy_match(metrics: &Metrics, job: &Job, old: Option<&Pod>, new: Option<&Pod>) {
    let counted =
        old.is_some_and(is_finished_and_tracked) && !new.is_some_and(is_finished_and_tracked);
    let failed = old.filter(|pod| {
        counted && pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Failed")
    });
    if let (Some(pod), Some(spec)) = (failed, &job.spec)
        && let Some(action) = find_rule_action(spec, pod)
    {
        metrics.record_failure_policy_match(action);
    }
}

fn find_rule_action(spec: &JobSpec, pod: &Pod) -> Option<&'static str> {
    let mut policy = spec.pod_failure_policy.clone().filter(|_| !is_retried(spec, pod))?;
    match evaluate(spec, pod) {
        FailureAction::FailJob(_) => Some("FailJob"),
        FailureAction::FailIndex => Some("FailIndex"),
        FailureAction::Ignore => Some("Ignore"),
        FailureAction::Count => {
            // `Count` is also the default. Swap it for `Ignore` to find out whether a rule matched.
            policy
                .rules
                .iter_mut()
                .filter(|rule| rule.action == "Count")
                .for_each(|rule| rule.action = "Ignore".into());
            let probe = JobSpec {
                pod_failure_policy: Some(policy),
                backoff_limit_per_index: spec.backoff_limit_per_index,
                ..JobSpec::default()
            };
            (evaluate(&probe, pod) == FailureAction::Ignore).then_some("Count")
        }
    }
}

fn is_finished_and_tracked(pod: &Pod) -> bool {
    pods::has_terminated(pod) && ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use piecework_reconcile::job::TrackedState;
    use serde_json::{Value, json};

    use super::*;

    fn job(spec: Value, status: Value) -> Job {
        piecework_codec::from_value(json!({
            "metadata": {"name": "j", "uid": "u", "resourceVersion": "7"},
            "spec": spec,
            "status": status,
        }))
        .unwrap()
    }

    /// Returns the sorted metric lines, without comments.
    fn lines(metrics: &Metrics) -> Vec<String> {
        let mut lines: Vec<String> = metrics
            .encode()
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(str::to_owned)
            .collect();
        lines.sort();
        lines
    }

    fn spec(overrides: Value) -> Value {
        let mut spec = json!({"template": {}});
        overrides.as_object().unwrap().iter().for_each(|(key, value)| spec[key] = value.clone());
        spec
    }

    #[test]
    fn records_status_differences() {
        let metrics = Metrics::default();
        let plain = spec(json!({}));
        let failed =
            json!([{"type": "Failed", "status": "True", "reason": "BackoffLimitExceeded"}]);
        let write = |before: Value, after: Value, terminal| {
            let [before, after] = [before, after].map(|status| job(plain.clone(), status));
            record_status_write(
                &metrics,
                &before,
                [before.status.as_ref(), after.status.as_ref()],
                terminal,
            )
        };
        write(json!({}), json!({"succeeded": 2, "failed": 1}), false);
        write(json!({"succeeded": 2, "failed": 1}), json!({"succeeded": 2, "failed": 3}), false);
        write(json!({"failed": 3}), json!({"failed": 3, "conditions": failed}), true);
        write(
            json!({"succeeded": 3}),
            json!({
                "succeeded": 3,
                "conditions": [{"type": "Complete", "status": "True", "reason": "SuccessPolicy"}],
            }),
            true,
        );
        assert_eq!(
            lines(&metrics),
            [
                r#"job_controller_job_pods_finished_total{completion_mode="NonIndexed",result="failed"} 3"#,
                r#"job_controller_job_pods_finished_total{completion_mode="NonIndexed",result="succeeded"} 2"#,
                r#"job_controller_jobs_finished_total{completion_mode="NonIndexed",reason="",result="succeeded"} 1"#,
                r#"job_controller_jobs_finished_total{completion_mode="NonIndexed",reason="BackoffLimitExceeded",result="failed"} 1"#,
            ]
        );
    }

    #[test]
    fn counts_finished_indexes() {
        for (text, count) in
            [("", 0), ("0", 1), ("1,3-5,7", 5), ("0-99999", 100_000), ("5-3", 0), ("x", 0)]
        {
            assert_eq!(count_indexes(Some(text)), count, "{text}");
        }
        for (overrides, label) in
            [(json!({}), "global"), (json!({"backoffLimitPerIndex": 1}), "perIndex")]
        {
            let metrics = Metrics::default();
            let mut spec = spec(overrides);
            spec["completionMode"] = json!("Indexed");
            let before = json!({"completedIndexes": "0,2"});
            let after = json!({"completedIndexes": "0-3", "failedIndexes": "7"});
            let [before, after] = [before, after].map(|status| job(spec.clone(), status));
            record_status_write(
                &metrics,
                &before,
                [before.status.as_ref(), after.status.as_ref()],
                false,
            );
            let line = |status: &str, count: u64| {
                format!(
                    "job_controller_job_finished_indexes_total{{backoffLimit=\"{label}\",status=\"{status}\"}} {count}"
                )
            };
            assert_eq!(lines(&metrics), [line("failed", 1), line("succeeded", 2)]);
        }
    }

    #[test]
    fn labels_creation_reasons() {
        let replacing = |policy: &str| spec(json!({"podReplacementPolicy": policy}));
        let rows = [
            (spec(json!({})), json!({}), "new"),
            (replacing("Failed"), json!({"terminating": 0}), "new"),
            (spec(json!({})), json!({"failed": 1}), "recreate_terminating_or_failed"),
            (
                replacing("TerminatingOrFailed"),
                json!({"terminating": 1}),
                "recreate_terminating_or_failed",
            ),
            (replacing("Failed"), json!({"failed": 1}), "recreate_failed"),
            (
                replacing("Failed"),
                json!({"uncountedTerminatedPods": {"failed": ["p"]}}),
                "recreate_failed",
            ),
        ];
        for (spec, status, reason) in rows {
            let job = job(spec.clone(), status.clone());
            assert_eq!(
                classify_creation(&job, job.status.as_ref(), false),
                reason,
                "{spec} {status}"
            );
        }
        assert_eq!(
            classify_creation(&job(spec(json!({})), json!({})), None, true),
            "recreate_terminating_or_failed"
        );
    }

    #[test]
    fn records_tracking_of_finished_pods() {
        let pod = |phase: &str, tracked: bool| -> Pod {
            let finalizers = if tracked { json!([TRACKING_FINALIZER]) } else { json!([]) };
            piecework_codec::from_value(
                json!({"metadata": {"finalizers": finalizers}, "status": {"phase": phase}}),
            )
            .unwrap()
        };
        let running = pod("Running", true);
        let finished = pod("Failed", true);
        let counted = pod("Failed", false);
        // (before, after, event)
        let rows = [
            (None, Some(&running), None),
            (Some(&running), Some(&finished), Some("add")),
            (None, Some(&finished), Some("add")),
            (Some(&finished), Some(&finished), None),
            (Some(&finished), Some(&counted), Some("delete")),
            (Some(&finished), None, Some("delete")),
            (Some(&counted), None, None),
            (Some(&running), None, None),
        ];
        for (number, (old, new, event)) in rows.into_iter().enumerate() {
            let metrics = Metrics::default();
            record_pod_change(&metrics, old, new);
            let line = event.map(|event| {
                format!(
                    "job_controller_terminated_pods_tracking_finalizer_total{{event=\"{event}\"}} 1"
                )
            });
            assert_eq!(lines(&metrics), line.into_iter().collect::<Vec<_>>(), "row {number}");
        }
    }

    #[test]
    fn failures_are_counted_by_the_rule_that_matches() {
        let pod = |code: i32, finalizers: Value| -> Pod {
            let container = json!({
                "name": "c",
                "image": "i",
                "imageID": "",
                "ready": false,
                "restartCount": 0,
                "state": {"terminated": {"exitCode": code}},
            });
            let status = json!({"phase": "Failed", "containerStatuses": [container]});
            piecework_codec::from_value(
                json!({"metadata": {"finalizers": finalizers}, "status": status}),
            )
            .unwrap()
        };
        let rule = |action: &str, code: i32| {
            json!({
                "action": action,
                "onExitCodes": {"operator": "In", "values": [code]},
            })
        };
        let rules = [
            rule("Count", 1),
            rule("Ignore", 2),
            rule("FailJob", 3),
            rule("FailIndex", 4),
            rule("Ignore", 1),
        ];
        let with_policy = json!({"podFailurePolicy": {"rules": rules}, "backoffLimitPerIndex": 1});
        // (spec, exit code, action)
        let rows = [
            (with_policy.clone(), 1, Some("Count")),
            (with_policy.clone(), 2, Some("Ignore")),
            (with_policy.clone(), 3, Some("FailJob")),
            (with_policy.clone(), 4, Some("FailIndex")),
            (with_policy, 5, None),
            (json!({}), 1, None),
        ];
        for (overrides, code, action) in rows {
            let metrics = Metrics::default();
            let job = job(spec(overrides), json!({}));
            let tracked = pod(code, json!([TRACKING_FINALIZER]));
            let counted = pod(code, json!([]));
            record_policy_match(&metrics, &job, None, Some(&tracked));
            record_policy_match(&metrics, &job, Some(&tracked), Some(&tracked));
            record_policy_match(&metrics, &job, Some(&tracked), Some(&counted));
            record_policy_match(&metrics, &job, Some(&counted), None);
            let line = |action| {
                format!(
                    "job_controller_pod_failures_handled_by_failure_policy_total{{action=\"{action}\"}} 1"
                )
            };
            assert_eq!(lines(&metrics), action.map(line).into_iter().collect::<Vec<_>>(), "{code}");
        }
    }

    #[test]
    fn classifies_syncs() {
        let pod = || Pod::default();
        let rows = [
            (vec![], false, SyncAction::Tracking),
            (vec![], true, SyncAction::Reconciling),
            (vec![Stage::RemoveFinalizers(vec![])], false, SyncAction::Tracking),
            (
                vec![Stage::DeletePods { pods: vec![], uncounted: true }],
                false,
                SyncAction::PodsDeleted,
            ),
            (
                vec![Stage::DeletePods { pods: vec![], uncounted: false }],
                false,
                SyncAction::Reconciling,
            ),
            (
                vec![Stage::RemoveFinalizers(vec![]), Stage::CreatePods(vec![pod()])],
                false,
                SyncAction::PodsCreated,
            ),
        ];
        for (stages, waiting, expected) in rows {
            assert_eq!(classify_sync(&Plan { stages, ..Plan::default() }, waiting), expected);
        }
        let unfinished = job(spec(json!({})), json!({}));
        // (last written version, UID of the last finished Job, is stale)
        for (written_revision, finished, expected) in [
            (None, None, false),
            (Some(7), None, false),
            (Some(8), None, true),
            (None, Some("u"), true),
            (None, Some("v"), false),
        ] {
            let state = TrackedState {
                written_revision,
                finished_job_uid: finished.map(str::to_owned),
                ..TrackedState::default()
            };
            assert_eq!(
                state.is_cache_stale(&unfinished),
                expected,
                "{written_revision:?} {finished:?}"
            );
        }
        assert!(should_record_sync(&unfinished, &Settings::default()));
        assert!(!should_record_sync(
            &job(spec(json!({"managedBy": "example.com/other"})), json!({})),
            &Settings::default()
        ));
    }
}
