//! A disruption that the failure policy ignores costs neither retries nor time (spec/jobs.md 4.7).
#![allow(clippy::unwrap_used)]

use super::test_cluster::World;
use serde_json::{Value, json};

/// A NonIndexed Job, an Indexed Job and one with a limit per index. Each allows two failures.
fn start_jobs(rule: &Value) -> [World; 3] {
    [("NonIndexed", None), ("Indexed", None), ("Indexed", Some(2))].map(|(mode, per_index)| {
        let mut world = World::job(|spec| {
            (spec.completion_mode, spec.backoff_limit, spec.backoff_limit_per_index) = (Some(mode.into()), Some(2), per_index);
            spec.pod_failure_policy = serde_json::from_value(json!({"rules": [rule]})).unwrap();
        });
        world.settle();
        world
    })
}

/// Applies `cause` to the running Pod and ends it. Returns the seconds until it is replaced.
fn fail_pod(world: &mut World, cause: fn(&mut World, &str), exit_code: i32) -> i64 {
    let uid = world.active().pop().unwrap();
    world.start(&uid);
    world.advance(1);
    cause(world, &uid);
    world.settle();
    world.end(&uid, exit_code);
    let ended = world.now;
    world.now = world.settle().unwrap_or(ended);
    world.settle();
    assert_eq!(world.active().len(), 1, "{:?}", world.conditions());
    world.now.duration_since(ended).as_secs()
}

fn evict(world: &mut World, uid: &str) {
    world.disrupt(uid);
    world.delete(uid);
}

fn on_disruption(action: &str) -> Value {
    json!({"action": action, "onPodConditions": [{"type": "DisruptionTarget"}]})
}

fn ignore_sigkill() -> Value {
    json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": [137]}})
}

#[test]
fn ignored_disruptions_use_no_retries_and_cause_no_delay() {
    let by_node: fn(&mut World, &str) = World::disrupt;
    for (rule, cause) in [
        (on_disruption("Ignore"), by_node),
        (on_disruption("Ignore"), evict),
        (ignore_sigkill(), by_node),
        (ignore_sigkill(), World::delete),
    ] {
        for mut world in start_jobs(&rule) {
            assert_eq!([137; 4].map(|code| fail_pod(&mut world, cause, code)), [0; 4], "{rule}");
            assert_eq!(world.numbers(), (0, 0, 1, 0));
            assert_eq!([1; 2].map(|code| fail_pod(&mut world, |_, _| {}, code)), [10, 20], "{rule}");
            assert_eq!(fail_pod(&mut world, cause, 137), 0, "no retries are left: {rule}");
            world.end_all(0);
            world.settle();
            assert_eq!((world.numbers(), world.conditions()[1].as_str()), ((1, 2, 0, 0), "Complete/CompletionsReached"));
        }
    }
}

#[test]
fn an_ignored_disruption_between_failures_leaves_the_back_off_unchanged() {
    for mut world in start_jobs(&on_disruption("Ignore")) {
        let delays = [fail_pod(&mut world, |_, _| {}, 1), fail_pod(&mut world, World::disrupt, 137), fail_pod(&mut world, |_, _| {}, 1)];
        assert_eq!(delays, [10, 0, 20]);
    }
}

#[test]
fn counted_disruptions_and_ignored_exit_codes_still_back_off() {
    for mut world in start_jobs(&on_disruption("Count")) {
        assert_eq!([137; 2].map(|code| fail_pod(&mut world, World::disrupt, code)), [10, 20]);
    }
    for mut world in start_jobs(&ignore_sigkill()) {
        assert_eq!([137; 3].map(|code| fail_pod(&mut world, |_, _| {}, code)), [10, 20, 40]);
    }
}

#[test]
fn a_node_that_rejects_every_pod_causes_no_tight_loop() {
    let reject = |world: &mut World, uid: &str| {
        world.disrupt(uid);
        world.end(uid, 137);
        let mut pod = world.pods[uid].clone();
        pod.status.as_mut().unwrap().message = Some("Pod was rejected: The node had condition: [DiskPressure]. ".into());
        world.put(uid, pod);
    };
    for mut world in start_jobs(&on_disruption("Ignore")) {
        assert_eq!([137; 3].map(|code| fail_pod(&mut world, reject, code)), [10, 20, 40]);
        assert_eq!(world.numbers(), (0, 0, 1, 0));
    }
}
