//! Tests how terminated Pods affect a Job's counters and outcome, including across controller
//! crashes. Counts are compared with an independent reference implementation.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::JobSpec;
use proptest::prelude::*;
use serde_json::json;

use super::{test_cluster::TestCluster, *};

/// The state that the test drives a Pod into.
#[derive(Debug, Clone, Copy)]
enum TargetState {
    Pending,
    Running,
    Exited(i32),
    /// Being deleted but still running.
    Terminating,
    DeletedAndExited(i32),
}

fn target() -> impl Strategy<Value = TargetState> {
    let code = prop::sample::select(&[0, 0, 0, 1, 7, 42][..]);
    prop_oneof![
        1 => Just(TargetState::Pending),
        1 => Just(TargetState::Running),
        4 => code.clone().prop_map(TargetState::Exited),
        1 => Just(TargetState::Terminating),
        1 => code.prop_map(TargetState::DeletedAndExited),
    ]
}

/// The exit code that the failure policy ignores.
const IGNORED: i32 = 7;

/// Returns the expected `(succeeded, failed)`.
fn compute_expected_counts(
    targets: &[TargetState],
    policy: bool,
    only_terminal: bool,
) -> (i32, i32) {
    let mut succeeded = 0;
    let mut failed = 0;
    for target in targets {
        match target {
            TargetState::Pending | TargetState::Running => {}
            TargetState::DeletedAndExited(0) if !policy && !only_terminal => failed += 1,
            TargetState::Exited(0) | TargetState::DeletedAndExited(0) => succeeded += 1,
            TargetState::Exited(IGNORED) | TargetState::DeletedAndExited(IGNORED) if policy => {}
            TargetState::Exited(_) | TargetState::DeletedAndExited(_) => failed += 1,
            TargetState::Terminating if policy || only_terminal => {}
            TargetState::Terminating => failed += 1,
        }
    }
    (succeeded, failed)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn counts_match_reference(
        targets in prop::collection::vec(target(), 1..40),
        (indexed, policy, only_terminal) in any::<(bool, bool, bool)>(),
        stages in 0usize..8,
    ) {
        let count = i32::try_from(targets.len()).unwrap();
        let mut cluster = TestCluster::with_job(|spec| {
            // One extra completion keeps the Job from finishing.
            spec.parallelism = Some(count);
            spec.completions = Some(count + 1);
            spec.backoff_limit = Some(i32::MAX);
            spec.completion_mode = indexed.then(|| "Indexed".into());
            spec.pod_replacement_policy =
                Some(if only_terminal { "Failed" } else { "TerminatingOrFailed" }.into());
            if policy {
                let rule = json!({
                    "action": "Ignore",
                    "onExitCodes": {"operator": "In", "values": [IGNORED]},
                });
                spec.pod_failure_policy = serde_json::from_value(json!({ "rules": [rule] })).ok();
            }
        });
        cluster.settle();
        let pods = cluster.active();
        prop_assert_eq!(pods.len(), targets.len());
        for (uid, target) in pods.iter().zip(&targets) {
            if !matches!(target, TargetState::Pending) {
                cluster.start(uid);
            }
            if matches!(target, TargetState::Terminating | TargetState::DeletedAndExited(_)) {
                cluster.delete(uid);
            }
            if let TargetState::Exited(code) | TargetState::DeletedAndExited(code) = target {
                cluster.finish_pod(uid, *code);
            }
        }
        cluster.observe_all();
        let plan = cluster.plan();
        cluster.apply(&plan, stages);
        // Only a controller that saw the deletion knows that it came before the exit (4.9.5).
        let seen_terminating = cluster.state.seen_terminating.clone();
        cluster.crash();
        cluster.state.seen_terminating = seen_terminating;
        cluster.settle();
        let (succeeded, failed, ..) = cluster.counts();
        prop_assert_eq!(
            (succeeded, failed),
            compute_expected_counts(&targets, policy, only_terminal),
            "{:?}",
            cluster.status()
        );
    }
}

#[test]
fn completion_time_never_precedes_start_time() {
    let mut cluster = TestCluster::with_job(|_| {});
    cluster.settle();
    let started = cluster.status().start_time.unwrap();
    cluster.advance(-60);
    cluster.finish_all_pods(0);
    cluster.settle();
    let status = cluster.status();
    assert_eq!(status.completion_time, Some(started.clone()));
    let complete = conditions::find_true(&status, conditions::COMPLETE).unwrap();
    assert_eq!(complete.last_transition_time, Some(started));
}

/// A Job suspended before the controller notices its expired deadline does not fail (4.6, step 5).
#[test]
fn no_deadline_while_suspended() {
    for (suspend, condition) in
        [(true, "Suspended/JobSuspended"), (false, "FailureTarget/DeadlineExceeded")]
    {
        let mut cluster = TestCluster::with_job(|spec| spec.active_deadline_seconds = Some(5));
        cluster.settle();
        cluster.active().iter().for_each(|uid| cluster.start(uid));
        cluster.advance(6);
        cluster.change_spec(|spec| spec.suspend = Some(suspend));
        cluster.settle();
        assert_eq!(cluster.conditions(), [condition], "suspend: {suspend}");
    }
}

/// Pods still running when a Job fails count as failed, unless a rule ignores them (4.10, step 2).
#[test]
fn an_ignored_disruption_is_not_counted_when_its_job_fails() {
    for (disrupted, failed) in [(false, 2), (true, 1)] {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completions = Some(2);
            spec.parallelism = Some(2);
            let rules = json!({
                "rules": [
                    {
                        "action": "Ignore",
                        "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}],
                    },
                    {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}
                ],
            });
            spec.pod_failure_policy = serde_json::from_value(rules).ok();
        });
        cluster.settle();
        let pods = cluster.active();
        pods.iter().for_each(|uid| cluster.start(uid));
        if disrupted {
            cluster.disrupt(&pods[1]);
        }
        cluster.finish_pod(&pods[0], 42);
        cluster.settle();
        // The other Pod exits on SIGTERM.
        cluster.finish_pod(&pods[1], 143);
        cluster.settle();
        assert_eq!(
            cluster.conditions(),
            ["FailureTarget/PodFailurePolicy", "Failed/PodFailurePolicy"]
        );
        assert_eq!(cluster.counts(), (0, failed, 0, 0), "disrupted: {disrupted}");
    }
}

/// The exit code of a Pod deleted by the controller is not matched against the policy (4.6, step
/// 3).
#[test]
fn pod_deleted_by_controller_does_not_fail_job() {
    type Change = fn(&mut JobSpec);
    let rows: [(&str, Change); 2] = [
        ("suspended", |spec| spec.suspend = Some(true)),
        ("scaled down", |spec| spec.parallelism = Some(0)),
    ];
    for (case, change) in rows {
        let mut cluster = TestCluster::with_job(|spec| {
            let rules = json!({
                "rules": [{
                    "action": "FailJob",
                    "onExitCodes": {"operator": "NotIn", "values": [1]},
                }],
            });
            spec.pod_failure_policy = serde_json::from_value(rules).ok();
        });
        cluster.settle();
        let uid = cluster.active().pop().unwrap();
        cluster.start(&uid);
        // Keep the Pod around so that the controller sees its exit code.
        let mut pod = cluster.pods[&uid].clone();
        pod.metadata.finalizers.get_or_insert_default().push("example.com/held".into());
        cluster.put(&uid, pod);
        cluster.change_spec(change);
        cluster.settle();
        cluster.finish_pod(&uid, 143);
        cluster.settle();
        assert_eq!(pods::phase(&cluster.pods[&uid]), "Failed", "{case}");
        assert!(
            conditions::find_true(&cluster.status(), conditions::FAILURE_TARGET).is_none(),
            "{case}: {:?}",
            cluster.status()
        );
        assert_eq!(cluster.counts(), (0, 0, 0, 0), "{case}");
    }
}

/// After a crash or conflict at any stage, the Pods stopped for an outcome must not change that
/// outcome.
#[test]
fn outcome_is_stable_across_crashes() {
    type Change = fn(&mut JobSpec);
    let rows: [(&str, Change, &str, i32); 5] = [
        (
            "success policy",
            |spec| {
                spec.success_policy =
                    serde_json::from_value(json!({"rules": [{"succeededIndexes": "0"}]})).ok()
            },
            "SuccessPolicy",
            0,
        ),
        (
            "success policy with a limit per index",
            |spec| {
                spec.success_policy =
                    serde_json::from_value(json!({"rules": [{"succeededIndexes": "0"}]})).ok();
                spec.backoff_limit_per_index = Some(0);
            },
            "SuccessPolicy",
            0,
        ),
        ("deadline", |spec| spec.active_deadline_seconds = Some(5), "DeadlineExceeded", 0),
        (
            "failed indexes",
            |spec| {
                (spec.backoff_limit_per_index, spec.max_failed_indexes, spec.backoff_limit) =
                    (Some(0), Some(0), Some(i32::MAX))
            },
            "MaxFailedIndexesExceeded",
            1,
        ),
        ("failures", |spec| spec.backoff_limit = Some(0), "BackoffLimitExceeded", 1),
    ];
    for (case, change, reason, code) in rows {
        let mut outcomes = BTreeSet::new();
        for stages in [0, 1, 2, 3, 4, 5, usize::MAX] {
            let mut cluster = TestCluster::with_job(|spec| {
                spec.completion_mode = Some("Indexed".into());
                spec.completions = Some(10);
                spec.parallelism = Some(10);
                change(spec);
            });
            cluster.settle();
            let pods = cluster.active();
            pods.iter().for_each(|uid| cluster.start(uid));
            if reason == "DeadlineExceeded" {
                cluster.advance(6);
            } else {
                cluster.finish_pod(&pods[0], code);
            }
            cluster.observe_all();
            let plan = cluster.plan();
            cluster.apply(&plan, stages);
            cluster.crash();
            cluster.settle();
            cluster.finish_all_pods(143);
            cluster.settle();
            assert!(
                conditions::is_finished(&cluster.job),
                "{case}, {stages} stages: {:?}",
                cluster.status()
            );
            assert!(
                cluster.conditions().iter().all(|condition| condition.ends_with(reason)),
                "{case}, {stages} stages: {:?}",
                cluster.conditions()
            );
            let status = cluster.status();
            outcomes.insert(format!(
                "{:?} {:?} {:?}",
                status.failed, status.completed_indexes, status.failed_indexes
            ));
        }
        assert_eq!(outcomes.len(), 1, "{case}: {outcomes:?}");
    }
}

/// The other Pods are removed, and the queue already has its success (4.11).
#[test]
fn suspension_completes_only_a_work_queue_that_has_a_success() {
    for (completions, expected) in
        [(None, "Complete/CompletionsReached"), (Some(3), "Suspended/JobSuspended")]
    {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completions = completions;
            spec.parallelism = Some(3);
        });
        cluster.settle();
        let uids = cluster.active();
        uids.iter().for_each(|uid| cluster.start(uid));
        cluster.finish_pod(&uids[0], 0);
        cluster.settle();
        cluster.change_spec(|spec| spec.suspend = Some(true));
        cluster.settle();
        cluster.finish_all_pods(143);
        cluster.settle();
        assert_eq!(cluster.conditions().pop().unwrap(), expected);
        assert_eq!(cluster.counts(), (1, 0, 0, 0));
    }
}

/// The Pod failed while it belonged to the Job, so the delayed sync is right to count it (4.12).
#[test]
fn a_failed_pod_that_is_orphaned_during_a_sync_counts_once() {
    let mut cluster = TestCluster::with_job(|spec| spec.backoff_limit = Some(0));
    cluster.settle();
    let uid = cluster.active().remove(0);
    cluster.finish_pod(&uid, 1);
    cluster.delete(&uid);
    cluster.observe_all();
    let delayed = cluster.plan();
    let mut pod = cluster.pods[&uid].clone();
    pod.metadata.owner_references = None;
    pod.metadata.finalizers = None;
    cluster.put(&uid, pod);
    assert!(cluster.pods.is_empty() && cluster.apply(&delayed, usize::MAX));
    cluster.settle();
    assert_eq!(
        (cluster.counts(), cluster.conditions()[1].as_str()),
        ((0, 1, 0, 0), "Failed/BackoffLimitExceeded")
    );
}
