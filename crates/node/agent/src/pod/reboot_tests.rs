//! Pod state across host shutdowns and recreated sandboxes.
#![allow(clippy::unwrap_used)]

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use piecework_runtime::SandboxStatus;
use serde_json::json;

use super::{
    action::PodAction,
    attempt::ForcedRestart,
    observed::{Observation, ObservedPod},
    record::PodRecord,
    recovery::recover,
    status::compute_status,
    status_tests::{at, exited, observed, pod, running},
    step::step,
};

const SHUTDOWN: Observation = Observation::HostShutdown { grace: SignedDuration::from_secs(20) };

/// The state of a new agent that finds only the record and an empty sandbox.
fn restart_agent(pod: &Pod, before: &ObservedPod) -> ObservedPod {
    let record: PodRecord =
        serde_json::from_value(json!(PodRecord::from_observed(before))).unwrap();
    let sandbox = SandboxStatus {
        id: "u".into(),
        ip: None,
        created_at: before.sandbox_created_at.unwrap(),
        containers: [].into(),
    };
    recover(Some(pod), Some(&sandbox), &record, at(100))
}

fn confirm_sandbox(state: &mut ObservedPod, created: i64) {
    state.apply(Observation::Checkpoint);
    state.apply(Observation::SandboxReady { ip: None, created_at: at(created) });
}

/// The containers to start next. Every start begins with the image.
fn plan_next_starts(pod: &Pod, state: &ObservedPod) -> Vec<String> {
    let name = |action| {
        if let PodAction::PullImage { container } = action { Some(container) } else { None }
    };
    step(Some(pod), state, at(100)).into_iter().filter_map(name).collect()
}

fn pod_with_init(policy: &str) -> Pod {
    pod(
        policy,
        &["a"],
        json!({
            "initContainers": [
                {"name": "i"},
                {"name": "s", "restartPolicy": "Always"},
                {"name": "j"}
            ],
        }),
    )
}

#[test]
fn exit_code_and_restart_policy_decide_the_outcome() {
    let interrupted = |code| vec![running("a", 0, 0), SHUTDOWN, exited("a", 0, code, 0, 5)];
    let probe_failed = Observation::TerminationBegan {
        container: "a".into(),
        attempt: 0,
        own_grace_seconds: Some(9),
        at: at(1),
    };
    for (policy, events, phase, disrupted) in [
        ("Never", interrupted(0), "Succeeded", false),
        ("Never", interrupted(75), "Failed", true),
        ("OnFailure", interrupted(0), "Succeeded", false),
        ("OnFailure", interrupted(75), "Running", false),
        ("Always", interrupted(0), "Running", false),
        ("Never", vec![SHUTDOWN], "Pending", false),
        ("Never", vec![exited("a", 0, 1, 0, 1), SHUTDOWN], "Failed", false),
        (
            "Never",
            vec![running("a", 0, 0), probe_failed, SHUTDOWN, exited("a", 0, 1, 0, 5)],
            "Failed",
            false,
        ),
    ] {
        let pod = pod(policy, &["a"], json!({}));
        let before = observed(events);
        let after = restart_agent(&pod, &before);
        assert!(plan_next_starts(&pod, &before).is_empty(), "{before:?}");
        assert_eq!(
            plan_next_starts(&pod, &after).is_empty(),
            ["Succeeded", "Failed"].contains(&phase),
            "{after:?}"
        );
        for state in [before, after] {
            let status = compute_status(&pod, &state, at(100));
            let is_target = status
                .conditions
                .unwrap()
                .iter()
                .any(|condition| condition.type_ == "DisruptionTarget");
            assert_eq!(
                (status.phase.as_deref(), is_target),
                (Some(phase), disrupted),
                "{policy} {state:?}"
            );
        }
    }
}

#[test]
fn the_shorter_grace_period_applies_and_does_not_outlive_the_boot() {
    for (pod_grace, expected) in [(5, 5), (300, 20)] {
        let pod = pod("OnFailure", &["a"], json!({"terminationGracePeriodSeconds": pod_grace}));
        let mut state = observed(vec![running("a", 0, 0), SHUTDOWN]);
        assert!(step(Some(&pod), &state, at(0)).contains(&PodAction::EndGraceAt(at(expected))));
        state.apply(Observation::StopBegan { at: at(0) });
        state.apply(Observation::GraceEnds { at: at(expected) });
        let after = restart_agent(&pod, &state);
        assert_eq!((after.stopping_since, after.grace_ends_at), (None, None));
    }
}

#[test]
fn init_containers_rerun_in_order_only_in_a_recreated_sandbox() {
    let pod = pod_with_init("OnFailure");
    let mut state = observed(vec![
        exited("i", 0, 0, 0, 1),
        exited("s", 0, 137, 1, 9),
        exited("j", 0, 0, 1, 2),
        exited("a", 0, 137, 2, 9),
    ]);
    confirm_sandbox(&mut state, 0);
    assert_eq!(plan_next_starts(&pod, &state), ["s", "a"]);
    // The clock went backwards, and the agent crashes right after recreating the sandbox.
    confirm_sandbox(&mut state, -50);
    let mut state = restart_agent(&pod, &state);
    for (name, event) in [
        ("i", exited("i", 1, 0, 10, 11)),
        ("s", running("s", 1, 11)),
        ("j", exited("j", 1, 0, 11, 12)),
    ] {
        confirm_sandbox(&mut state, -50);
        assert_eq!(plan_next_starts(&pod, &state), [name]);
        state.apply(event);
    }
    assert_eq!(plan_next_starts(&pod, &state), ["a"]);
}

#[test]
fn a_recreated_sandbox_does_not_revive_a_finished_pod() {
    let pod = pod_with_init("Never");
    for (last, phase) in [
        (vec![exited("j", 0, 1, 1, 2)], "Failed"),
        (vec![exited("j", 0, 0, 1, 2), exited("a", 0, 0, 2, 3)], "Succeeded"),
    ] {
        let mut state =
            observed([vec![exited("i", 0, 0, 0, 1), exited("s", 0, 137, 1, 9)], last].concat());
        confirm_sandbox(&mut state, 50);
        assert!(plan_next_starts(&pod, &state).is_empty());
        assert_eq!(compute_status(&pod, &state, at(100)).phase.as_deref(), Some(phase));
    }
}

/// Any failure of the sidecar `s` restarts all containers.
fn pod_with_watchdog(policy: &str, containers: &[&str]) -> Pod {
    let rules = json!([{
        "action": "RestartAllContainers",
        "exitCodes": {"operator": "NotIn", "values": [0]},
    }]);
    pod(
        policy,
        containers,
        json!({
            "initContainers": [
                {"name": "i"},
                {"name": "s", "restartPolicy": "Always", "restartPolicyRules": rules}
            ],
        }),
    )
}

#[test]
fn a_sidecar_stopped_by_the_shutdown_does_not_restart_finished_containers() {
    let pod = pod_with_watchdog("OnFailure", &["a", "b"]);
    let started =
        vec![exited("i", 0, 0, 0, 1), running("s", 0, 1), running("a", 0, 2), running("b", 0, 2)];
    let stopped = vec![
        SHUTDOWN,
        exited("a", 0, 0, 2, 5),
        exited("b", 0, 143, 2, 5),
        exited("s", 0, 143, 1, 6),
    ];
    let mut state = restart_agent(&pod, &observed([started, stopped].concat()));
    confirm_sandbox(&mut state, 50);
    assert_eq!(plan_next_starts(&pod, &state), ["i"]);
    state.apply(exited("i", 1, 0, 50, 51));
    state.apply(running("s", 1, 51));
    assert_eq!(plan_next_starts(&pod, &state), ["b"]);
}

#[test]
fn a_sidecar_restarts_all_containers_only_if_it_exited_before_the_pod_finished() {
    let pod = pod_with_watchdog("Never", &["a"]);
    for (sidecar_exit, restarts, phase) in [(4, true, "Running"), (6, false, "Failed")] {
        let state = observed(vec![
            exited("i", 0, 0, 0, 1),
            exited("s", 0, 88, 1, sidecar_exit),
            exited("a", 0, 1, 2, 5),
        ]);
        assert_eq!(step(Some(&pod), &state, at(100)).contains(&PodAction::RestartAll), restarts);
        assert_eq!(compute_status(&pod, &state, at(100)).phase.as_deref(), Some(phase));
    }
}

#[test]
fn restarting_all_containers_reruns_init_even_if_a_start_in_flight_fails() {
    let pod = pod_with_watchdog("OnFailure", &["a"]);
    let mut state =
        observed(vec![exited("i", 0, 0, 0, 1), exited("a", 0, 1, 2, 3), exited("s", 0, 88, 1, 4)]);
    state.apply(Observation::Starting { container: "a".into(), attempt: 1, id: "u_a_1".into() });
    for name in ["i", "s", "a"] {
        state.apply(Observation::RestartForced {
            container: name.into(),
            cause: ForcedRestart::AllContainers,
        });
    }
    let reason = "CreateContainerError";
    let message = String::new();
    state.apply(Observation::StartFailed {
        container: "a".into(),
        attempt: 1,
        reason,
        message,
        at: at(5),
    });
    assert_eq!(plan_next_starts(&pod, &state), ["i"]);
}
