//! What the ends of Pods come to: counts against a deliberately naive reference that looks at every Pod once, and the time of the Job's own
//! end.
//!
//! In: random ends of a Job's Pods, with a crash of the controller after any stage. Out: assertions. Never: the product's notion of a
//! failure.
#![allow(clippy::unwrap_used)]

use super::{test_cluster::World, *};
use k8s_openapi::api::batch::v1::JobSpec;
use proptest::prelude::*;
use serde_json::json;
use std::collections::BTreeSet;

/// What happens to one Pod.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Waits,
    Runs,
    Ends(i32),
    /// Being deleted, and not ended yet.
    Terminates,
    TerminatesAndEnds(i32),
}

fn fate() -> impl Strategy<Value = Fate> {
    let code = prop::sample::select(&[0, 0, 0, 1, 7, 42][..]);
    prop_oneof![
        1 => Just(Fate::Waits),
        1 => Just(Fate::Runs),
        4 => code.clone().prop_map(Fate::Ends),
        1 => Just(Fate::Terminates),
        1 => code.prop_map(Fate::TerminatesAndEnds),
    ]
}

/// Exit codes that are ignored, with a failure policy.
const IGNORED: i32 = 7;

/// (succeeded, failed), one Pod after the other.
fn reference(fates: &[Fate], policy: bool, only_terminal: bool) -> (i32, i32) {
    let (mut succeeded, mut failed) = (0, 0);
    for fate in fates {
        match fate {
            Fate::Waits | Fate::Runs => {}
            Fate::Ends(0) | Fate::TerminatesAndEnds(0) => succeeded += 1,
            Fate::Ends(IGNORED) | Fate::TerminatesAndEnds(IGNORED) if policy => {}
            Fate::Ends(_) | Fate::TerminatesAndEnds(_) => failed += 1,
            Fate::Terminates if policy || only_terminal => {}
            Fate::Terminates => failed += 1,
        }
    }
    (succeeded, failed)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn as_the_reference_that_looks_at_each_pod(
        fates in prop::collection::vec(fate(), 1..40),
        (indexed, policy, only_terminal) in any::<(bool, bool, bool)>(),
        stages in 0usize..8,
    ) {
        let count = i32::try_from(fates.len()).unwrap();
        let mut world = World::job(|spec| {
            // Never so many that the Job ends.
            (spec.parallelism, spec.completions, spec.backoff_limit) = (Some(count), Some(count + 1), Some(i32::MAX));
            spec.completion_mode = indexed.then(|| "Indexed".into());
            spec.pod_replacement_policy = Some(if only_terminal { "Failed" } else { "TerminatingOrFailed" }.into());
            if policy {
                let rule = json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": [IGNORED]}});
                spec.pod_failure_policy = serde_json::from_value(json!({ "rules": [rule] })).ok();
            }
        });
        world.settle();
        let pods = world.active();
        prop_assert_eq!(pods.len(), fates.len());
        for (uid, fate) in pods.iter().zip(&fates) {
            if !matches!(fate, Fate::Waits) {
                world.start(uid);
            }
            if matches!(fate, Fate::Terminates | Fate::TerminatesAndEnds(_)) {
                world.delete(uid);
            }
            if let Fate::Ends(code) | Fate::TerminatesAndEnds(code) = fate {
                world.end(uid, *code);
            }
        }
        world.observe_all();
        let plan = world.plan();
        world.apply(&plan, stages);
        world.crash();
        world.settle();
        let (succeeded, failed, ..) = world.numbers();
        prop_assert_eq!((succeeded, failed), reference(&fates, policy, only_terminal), "{:?}", world.status());
    }
}

#[test]
fn a_clock_that_was_set_back_does_not_put_the_end_before_the_start() {
    let mut world = World::job(|_| {});
    world.settle();
    let started = world.status().start_time.unwrap();
    world.advance(-60);
    world.end_all(0);
    world.settle();
    let status = world.status();
    assert_eq!(status.completion_time, Some(started.clone()));
    let complete = conditions::holds(&status, conditions::COMPLETE).unwrap();
    assert_eq!(complete.last_transition_time, Some(started));
}

/// 4.6, step 5: the deadline passes before anybody looks; a Job that was suspended meanwhile has not missed it.
#[test]
fn no_deadline_while_suspended() {
    for (suspend, condition) in [(true, "Suspended/JobSuspended"), (false, "FailureTarget/DeadlineExceeded")] {
        let mut world = World::job(|spec| spec.active_deadline_seconds = Some(5));
        world.settle();
        world.active().iter().for_each(|uid| world.start(uid));
        world.advance(6);
        world.change_spec(|spec| spec.suspend = Some(suspend));
        world.settle();
        assert_eq!(world.conditions(), [condition], "suspend: {suspend}");
    }
}

/// 4.10, step 2: what still runs when a Job fails counts as failed, unless a rule ignores it.
#[test]
fn an_ignored_disruption_is_not_counted_when_its_job_fails() {
    for (disrupted, failed) in [(false, 2), (true, 1)] {
        let mut world = World::job(|spec| {
            (spec.completions, spec.parallelism) = (Some(2), Some(2));
            let rules = json!({"rules": [
                {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
                {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}]});
            spec.pod_failure_policy = serde_json::from_value(rules).ok();
        });
        world.settle();
        let pods = world.active();
        pods.iter().for_each(|uid| world.start(uid));
        if disrupted {
            world.disrupt(&pods[1]);
        }
        world.end(&pods[0], 42);
        world.settle();
        // The other one is told to stop, and does.
        world.end(&pods[1], 143);
        world.settle();
        assert_eq!(world.conditions(), ["FailureTarget/PodFailurePolicy", "Failed/PodFailurePolicy"]);
        assert_eq!(world.numbers(), (0, failed, 0, 0), "disrupted: {disrupted}");
    }
}

/// 4.6, step 3: what is taken away ends because it has to, whatever its exit code. Its node tells of that end before the Pod is gone.
#[test]
fn a_pod_that_was_taken_away_does_not_fail_its_job() {
    type Change = fn(&mut JobSpec);
    let rows: [(&str, Change); 2] = [("suspended", |spec| spec.suspend = Some(true)), ("made smaller", |spec| spec.parallelism = Some(0))];
    for (what, change) in rows {
        let mut world = World::job(|spec| {
            let rules = json!({"rules": [{"action": "FailJob", "onExitCodes": {"operator": "NotIn", "values": [1]}}]});
            spec.pod_failure_policy = serde_json::from_value(rules).ok();
        });
        world.settle();
        let uid = world.active().pop().unwrap();
        world.start(&uid);
        // So that its end can be seen.
        let mut pod = world.pods[&uid].clone();
        pod.metadata.finalizers.get_or_insert_default().push("example.com/held".into());
        world.put(&uid, pod);
        world.change_spec(change);
        world.settle();
        world.end(&uid, 143);
        world.settle();
        assert_eq!(pods::phase(&world.pods[&uid]), "Failed", "{what}");
        assert!(conditions::holds(&world.status(), conditions::FAILURE_TARGET).is_none(), "{what}: {:?}", world.status());
        assert_eq!(world.numbers(), (0, 0, 0, 0), "{what}");
    }
}

/// How a Job ends is decided once: neither a crash nor a conflict after any stage of the plan that ends it lets the Pods that it stops
/// count as its reason.
#[test]
fn an_end_that_was_decided_stays_the_same() {
    type Change = fn(&mut JobSpec);
    let rows: [(&str, Change, &str, i32); 5] = [
        (
            "success policy",
            |spec| spec.success_policy = serde_json::from_value(json!({"rules": [{"succeededIndexes": "0"}]})).ok(),
            "SuccessPolicy",
            0,
        ),
        (
            "success policy with a limit per index",
            |spec| {
                spec.success_policy = serde_json::from_value(json!({"rules": [{"succeededIndexes": "0"}]})).ok();
                spec.backoff_limit_per_index = Some(0);
            },
            "SuccessPolicy",
            0,
        ),
        ("deadline", |spec| spec.active_deadline_seconds = Some(5), "DeadlineExceeded", 0),
        (
            "failed indexes",
            |spec| (spec.backoff_limit_per_index, spec.max_failed_indexes, spec.backoff_limit) = (Some(0), Some(0), Some(i32::MAX)),
            "MaxFailedIndexesExceeded",
            1,
        ),
        ("failures", |spec| spec.backoff_limit = Some(0), "BackoffLimitExceeded", 1),
    ];
    for (what, change, reason, code) in rows {
        let mut ends = BTreeSet::new();
        for stages in [0, 1, 2, 3, 4, 5, usize::MAX] {
            let mut world = World::job(|spec| {
                (spec.completion_mode, spec.completions, spec.parallelism) = (Some("Indexed".into()), Some(10), Some(10));
                change(spec);
            });
            world.settle();
            let pods = world.active();
            pods.iter().for_each(|uid| world.start(uid));
            if reason == "DeadlineExceeded" {
                world.advance(6);
            } else {
                world.end(&pods[0], code);
            }
            world.observe_all();
            let plan = world.plan();
            world.apply(&plan, stages);
            world.crash();
            world.settle();
            world.end_all(143);
            world.settle();
            assert!(conditions::finished(&world.job), "{what}, {stages} stages: {:?}", world.status());
            assert!(
                world.conditions().iter().all(|condition| condition.ends_with(reason)),
                "{what}, {stages} stages: {:?}",
                world.conditions()
            );
            let status = world.status();
            ends.insert(format!("{:?} {:?} {:?}", status.failed, status.completed_indexes, status.failed_indexes));
        }
        assert_eq!(ends.len(), 1, "{what}: {ends:?}");
    }
}

/// 4.9.2, 4.11: the count lies with the Pod that runs, and that one goes when the Job is suspended.
#[test]
fn a_suspension_gives_an_index_no_tries_back() {
    let mut world = World::job(|spec| {
        (spec.completion_mode, spec.backoff_limit_per_index, spec.backoff_limit) = (Some("Indexed".into()), Some(1), Some(i32::MAX));
    });
    let fail = |world: &mut World| {
        let pod = world.active().pop().unwrap();
        world.start(&pod);
        world.end(&pod, 1);
        world.settle()
    };
    world.settle();
    let until = fail(&mut world).unwrap();
    world.now = until;
    world.settle();
    for suspend in [true, false] {
        world.change_spec(|spec| spec.suspend = Some(suspend));
        world.settle();
    }
    fail(&mut world);
    assert_eq!(world.conditions().last().map(String::as_str), Some("Failed/FailedIndexes"), "{:?}", world.status());
}

/// The Pod failed while it belonged to the Job, so the delayed sync is right to count it (4.12).
#[test]
fn a_failed_pod_that_is_orphaned_during_a_sync_counts_once() {
    let mut world = World::job(|spec| spec.backoff_limit = Some(0));
    world.settle();
    let uid = world.active().remove(0);
    world.end(&uid, 1);
    world.delete(&uid);
    world.observe_all();
    let delayed = world.plan();
    let mut pod = world.pods[&uid].clone();
    (pod.metadata.owner_references, pod.metadata.finalizers) = (None, None);
    world.put(&uid, pod);
    assert!(world.pods.is_empty() && world.apply(&delayed, usize::MAX));
    world.settle();
    assert_eq!((world.numbers(), world.conditions()[1].as_str()), ((0, 1, 0, 0), "Failed/BackoffLimitExceeded"));
}
