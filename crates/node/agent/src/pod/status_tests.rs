//! Tests for Pod status computation and the related actions (spec/jobs.md 9).
#![allow(clippy::unwrap_used)]

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use piecework_runtime::{ContainerState, ContainerStatus, Exit, SandboxStatus};
use serde_json::{Value, json};

use super::{
    action::PodAction,
    attempt::AttemptState,
    observed::{
        ImageFailure, Observation, ObservedPod, PodEviction, Rejection, SandboxState, VolumeState,
    },
    outcome::{compute_backoff_seconds, compute_deadline},
    patch::build_status_patch,
    record::PodRecord,
    recovery::recover,
    spec::find_changed_images,
    status::compute_status,
    step::{step, step_with_status_delayed},
};

pub(super) fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_700_000_000 + seconds).unwrap()
}

pub(super) fn pod(policy: &str, containers: &[&str], extra: Value) -> Pod {
    let containers: Vec<Value> =
        containers.iter().map(|name| json!({"name": name, "image": "busybox"})).collect();
    let mut pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u", "generation": 1},
                         "spec": {"restartPolicy": policy, "containers": containers}});
    for (key, value) in extra.as_object().unwrap() {
        match key.as_str() {
            "metadata" => value
                .as_object()
                .unwrap()
                .iter()
                .for_each(|(key, value)| pod["metadata"][key] = value.clone()),
            "status" => pod["status"] = value.clone(),
            _ => pod["spec"][key] = value.clone(),
        }
    }
    piecework_codec::from_value(pod).unwrap()
}

pub(super) fn exit(code: i32, started: i64, finished: i64) -> Exit {
    Exit {
        exit_code: code,
        signal: None,
        oom_killed: false,
        start_error: None,
        lost: false,
        fault: None,
        started_at: Some(at(started)),
        finished_at: at(finished),
        termination_message: String::new(),
        usage: Default::default(),
    }
}

pub(super) fn run(container: &str, attempt: u32, state: AttemptState) -> Observation {
    let image = "docker.io/library/busybox:latest".into();
    let image_id = "sha256:1".into();
    Observation::State {
        container: container.into(),
        attempt,
        id: format!("u_{container}_{attempt}"),
        image,
        image_id,
        state,
    }
}

pub(super) fn exited(
    container: &str,
    attempt: u32,
    code: i32,
    started: i64,
    finished: i64,
) -> Observation {
    run(container, attempt, AttemptState::Exited(exit(code, started, finished)))
}

pub(super) fn running(container: &str, attempt: u32, started: i64) -> Observation {
    run(container, attempt, AttemptState::Running { started_at: at(started) })
}

pub(super) fn observed(observations: Vec<Observation>) -> ObservedPod {
    let mut observed = ObservedPod::new(at(0));
    observed.apply(Observation::SandboxReady { ip: Some("10.0.0.9".into()), created_at: at(0) });
    observations.into_iter().for_each(|observation| observed.apply(observation));
    observed
}

/// Formats a status as `phase; container=state, …; Ready reason`.
pub(super) fn summarize(status: &PodStatus) -> String {
    let states = status.container_statuses.iter().flatten().map(|container| {
        let state = container.state.clone().unwrap_or_default();
        let text = match (state.waiting, state.running, state.terminated) {
            (Some(waiting), ..) => waiting.reason.unwrap(),
            (_, Some(_), _) => "running".into(),
            (.., Some(terminated)) => {
                format!("{}({})", terminated.reason.unwrap(), terminated.exit_code)
            }
            _ => "none".into(),
        };
        format!("{}={text} r{}", container.name, container.restart_count)
    });
    let ready =
        status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready").unwrap();
    format!(
        "{}; {}; {}",
        status.phase.as_deref().unwrap(),
        states.collect::<Vec<_>>().join(", "),
        ready.reason.as_deref().unwrap_or(&ready.status)
    )
}

/// An ephemeral container runs once, does not affect the Pod's outcome and stops with the Pod.
#[test]
fn ephemeral_container_lifecycle() {
    let added = json!({
        "ephemeralContainers": [{"name": "e", "image": "busybox", "targetContainerName": "a"}],
    });
    let pod = pod("Never", &["a"], added);
    let plan = |observations: Vec<Observation>| -> Vec<PodAction> {
        let actions = step(Some(&pod), &observed(observations), at(5));
        actions
            .into_iter()
            .filter(|action| !matches!(action, PodAction::UpdateStatus(_) | PodAction::WakeAt(_)))
            .collect()
    };
    let ready = Observation::ImageReady { container: "e".into() };
    let start = PodAction::StartContainer { container: "e".into(), attempt: 0 };
    assert_eq!(plan(vec![running("a", 0, 0)]), [PodAction::PullImage { container: "e".into() }]);
    assert_eq!(plan(vec![running("a", 0, 0), ready]), [start]);
    assert_eq!(plan(vec![running("a", 0, 0), exited("e", 0, 1, 1, 2)]), []);
    let reported = |observations: Vec<Observation>| {
        let status = compute_status(&pod, &observed(observations), at(5));
        let state = status.ephemeral_container_statuses.as_ref().unwrap()[0].state.clone().unwrap();
        (
            summarize(&status),
            state.running.is_some(),
            state.terminated.map(|terminated| terminated.exit_code),
        )
    };
    assert_eq!(
        reported(vec![running("a", 0, 0), exited("e", 0, 1, 1, 2)]),
        ("Running; a=running r0; True".into(), false, Some(1))
    );
    // The Pod finishes only after the ephemeral container exits.
    assert_eq!(
        reported(vec![exited("a", 0, 0, 0, 1), running("e", 0, 1)]).0,
        "Running; a=Completed(0) r0; ContainersNotReady"
    );
    assert!(
        plan(vec![exited("a", 0, 0, 0, 1), running("e", 0, 1)]).contains(&PodAction::BeginStop)
    );
    assert_eq!(
        reported(vec![exited("a", 0, 0, 0, 1), exited("e", 0, 137, 1, 2)]).0,
        "Succeeded; a=Completed(0) r0; PodCompleted"
    );
}

#[test]
fn phases_and_container_states() {
    let failed_pull = |failures: usize, second: i64| {
        (0..failures)
            .map(|_| Observation::ImageFailed {
                container: "a".into(),
                reason: ImageFailure::Pull,
                message: "no".into(),
                at: at(second),
            })
            .collect::<Vec<_>>()
    };
    let mut out_of_memory = exit(137, 0, 1);
    out_of_memory.oom_killed = true;
    let mut start_error = exit(128, 0, 1);
    start_error.start_error = Some("no such file".into());
    let mut lost = exit(137, 0, 1);
    lost.lost = true;
    let terminated = |exit: Exit| vec![run("a", 0, AttemptState::Exited(exit))];
    let cases: Vec<(&str, &[&str], Vec<Observation>, &str)> = vec![
        ("Never", &["a"], vec![], "Pending; a=ContainerCreating r0; ContainersNotReady"),
        ("Never", &["a"], failed_pull(1, 4), "Pending; a=ErrImagePull r0; ContainersNotReady"),
        ("Never", &["a"], failed_pull(1, 3), "Pending; a=ImagePullBackOff r0; ContainersNotReady"),
        ("Never", &["a"], failed_pull(2, 4), "Pending; a=ErrImagePull r0; ContainersNotReady"),
        ("Never", &["a"], vec![running("a", 0, 0)], "Running; a=running r0; True"),
        (
            "Never",
            &["a", "b"],
            vec![running("a", 0, 0)],
            "Pending; a=running r0, b=ContainerCreating r0; ContainersNotReady",
        ),
        (
            "Never",
            &["a"],
            vec![exited("a", 0, 0, 0, 1)],
            "Succeeded; a=Completed(0) r0; PodCompleted",
        ),
        ("Never", &["a"], vec![exited("a", 0, 3, 0, 1)], "Failed; a=Error(3) r0; PodFailed"),
        (
            "Never",
            &["a", "b"],
            vec![exited("a", 0, 3, 0, 1), running("b", 0, 0)],
            "Running; a=Error(3) r0, b=running r0; ContainersNotReady",
        ),
        ("Never", &["a"], terminated(out_of_memory), "Failed; a=OOMKilled(137) r0; PodFailed"),
        ("Never", &["a"], terminated(start_error), "Failed; a=StartError(128) r0; PodFailed"),
        ("Never", &["a"], terminated(lost), "Failed; a=ContainerStatusUnknown(137) r0; PodFailed"),
        (
            "OnFailure",
            &["a"],
            vec![exited("a", 0, 0, 0, 1)],
            "Succeeded; a=Completed(0) r0; PodCompleted",
        ),
        // The first restart is immediate, the second waits.
        (
            "OnFailure",
            &["a"],
            vec![exited("a", 0, 1, 0, 1)],
            "Running; a=Error(1) r0; ContainersNotReady",
        ),
        (
            "OnFailure",
            &["a"],
            vec![exited("a", 0, 1, 0, 1), exited("a", 1, 1, 2, 3)],
            "Running; a=CrashLoopBackOff r1; ContainersNotReady",
        ),
        (
            "OnFailure",
            &["a"],
            vec![exited("a", 0, 1, 0, 1), exited("a", 1, 0, 2, 3)],
            "Succeeded; a=Completed(0) r1; PodCompleted",
        ),
        (
            "Always",
            &["a"],
            vec![exited("a", 0, 0, 0, 1)],
            "Running; a=Completed(0) r0; ContainersNotReady",
        ),
    ];
    for (policy, containers, observations, expected) in cases {
        let actual =
            compute_status(&pod(policy, containers, json!({})), &observed(observations), at(5));
        assert_eq!(summarize(&actual), expected, "{policy}");
    }
}

/// The initial status delay suppresses only non-terminal status updates.
#[test]
fn status_delay_skips_only_non_terminal_updates() {
    let pod = pod("Never", &["a"], json!({}));
    let cases =
        [(vec![], false), (vec![running("a", 0, 0)], false), (vec![exited("a", 0, 0, 0, 1)], true)];
    for (observations, reported) in cases {
        let pod_state = observed(observations);
        let mut expected = step(Some(&pod), &pod_state, at(5));
        let delayed = step_with_status_delayed(Some(&pod), &pod_state, at(5));
        expected.retain(|action| reported || !matches!(action, PodAction::UpdateStatus(_)));
        assert_eq!(delayed, expected);
        assert_eq!(
            delayed.iter().any(|action| matches!(action, PodAction::UpdateStatus(_))),
            reported
        );
    }
}

#[test]
fn addresses_times_and_conditions() {
    let actual = compute_status(
        &pod("Never", &["a"], json!({})),
        &observed(vec![running("a", 0, 1)]),
        at(5),
    );
    assert_eq!(actual.pod_ip.as_deref(), Some("10.0.0.9"));
    assert_eq!(actual.host_ip.as_deref(), Some("127.0.0.1"));
    assert_eq!(actual.start_time.unwrap().0, at(0));
    assert_eq!(actual.observed_generation, Some(1));
    assert_eq!(actual.qos_class.as_deref(), Some("BestEffort"));
    let container = &actual.container_statuses.as_ref().unwrap()[0];
    assert_eq!(container.container_id.as_deref(), Some("piecework://u_a_0"));
    assert_eq!(
        (container.image.as_str(), container.image_id.as_str()),
        ("docker.io/library/busybox:latest", "sha256:1")
    );
    let types: Vec<(&str, &str)> = actual
        .conditions
        .as_ref()
        .unwrap()
        .iter()
        .map(|condition| (condition.type_.as_str(), condition.status.as_str()))
        .collect();
    let expected =
        ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
            .map(|type_| (type_, "True"));
    assert_eq!(types, expected);
}

#[test]
fn reports_container_resources_mounts_and_messages() {
    let mut pod = pod("Never", &["b", "a"], json!({}));
    let first = &mut pod.spec.as_mut().unwrap().containers[0];
    first.resources = serde_json::from_value(json!({"requests": {"cpu": "1"}})).unwrap();
    let mounts = json!([
        {"name": "v", "mountPath": "/v"},
        {"name": "w", "mountPath": "/w", "readOnly": true}
    ]);
    first.volume_mounts = serde_json::from_value(mounts).unwrap();
    let mut long_message = exit(0, 0, 1);
    long_message.termination_message = "é".repeat(4000);
    let pod_state =
        observed(vec![run("b", 0, AttemptState::Exited(long_message)), running("a", 0, 0)]);
    let reported =
        serde_json::to_value(compute_status(&pod, &pod_state, at(5)).container_statuses).unwrap();
    assert_eq!((&reported[0]["name"], &reported[1]["name"]), (&json!("a"), &json!("b")), "by name");
    assert_eq!(
        (&reported[0]["resources"], &reported[0]["allocatedResources"]),
        (&json!({}), &Value::Null)
    );
    assert_eq!(
        (&reported[1]["resources"], &reported[1]["allocatedResources"]),
        (&json!({"requests": {"cpu": "1"}}), &json!({"cpu": "1"}))
    );
    let mounts = json!([
        {"name": "v", "mountPath": "/v"},
        {"name": "w", "mountPath": "/w", "readOnly": true, "recursiveReadOnly": "Disabled"}
    ]);
    assert_eq!(reported[1]["volumeMounts"], mounts);
    let message = reported[1]["state"]["terminated"]["message"].as_str().unwrap();
    assert_eq!(message.len(), 6 * 1024, "two containers share 12 KiB");
}

#[test]
fn init_containers_run_before_the_others() {
    let extra = || {
        json!({
            "initContainers": [
                {"name": "i", "image": "busybox"},
                {"name": "j", "image": "busybox"}
            ],
        })
    };
    let pod = pod("Never", &["a"], extra());
    let ready = |name: &str| Observation::ImageReady { container: name.into() };
    let all_images = || vec![ready("i"), ready("j"), ready("a")];
    let starts = |observations: Vec<Observation>| -> Vec<String> {
        let pod_state = observed([all_images(), observations].concat());
        step(Some(&pod), &pod_state, at(5))
            .into_iter()
            .filter_map(|action| {
                if let PodAction::StartContainer { container, .. } = action {
                    Some(container)
                } else {
                    None
                }
            })
            .collect()
    };
    assert_eq!(starts(vec![]), ["i"]);
    assert!(starts(vec![running("i", 0, 0)]).is_empty());
    assert_eq!(starts(vec![exited("i", 0, 0, 0, 1)]), ["j"]);
    assert_eq!(starts(vec![exited("i", 0, 0, 0, 1), exited("j", 0, 0, 1, 2)]), ["a"]);
    let failed = compute_status(&pod, &observed(vec![exited("i", 0, 1, 0, 1)]), at(5));
    assert_eq!(summarize(&failed), "Failed; a=PodInitializing r0; PodFailed");
    let waiting = compute_status(&pod, &observed(vec![running("i", 0, 0)]), at(5));
    assert_eq!(summarize(&waiting), "Pending; a=PodInitializing r0; ContainersNotReady");
    let initialized = waiting
        .conditions
        .unwrap()
        .into_iter()
        .find(|condition| condition.type_ == "Initialized")
        .unwrap();
    assert_eq!(initialized.message.as_deref(), Some("containers with incomplete status: [i j]"));
}

#[test]
fn restart_backoff() {
    // (exits as (code, seconds run), expected delay)
    let cases: Vec<(Vec<(i32, i64)>, i64)> = vec![
        (vec![(1, 1)], 0),
        (vec![(1, 1); 2], 10),
        (vec![(1, 1); 3], 20),
        (vec![(1, 1); 6], 160),
        (vec![(1, 1); 7], 300),
        (vec![(1, 1); 16], 300),
        (vec![(1, 1), (1, 1), (1, 600)], 0),
        (vec![(1, 1), (1, 1), (1, 599)], 20),
    ];
    for (exits, expected) in cases {
        let mut time = 0;
        let mut observations = vec![Observation::ImageReady { container: "a".into() }];
        for (number, (code, ran)) in exits.iter().enumerate() {
            observations.push(exited("a", u32::try_from(number).unwrap(), *code, time, time + ran));
            time += ran;
        }
        let actions =
            step(Some(&pod("OnFailure", &["a"], json!({}))), &observed(observations), at(time));
        let next = PodAction::StartContainer {
            container: "a".into(),
            attempt: u32::try_from(exits.len()).unwrap(),
        };
        if expected == 0 {
            assert!(actions.contains(&next), "{exits:?} {actions:?}");
        } else {
            assert!(
                actions.contains(&PodAction::WakeAt(at(time + expected))),
                "{exits:?} {actions:?}"
            );
            assert!(!actions.contains(&next));
        }
    }
    assert_eq!(
        [1, 2, 5, 6, 99].map(|failures| compute_backoff_seconds(failures, 10, 300)),
        [10, 20, 160, 300, 300]
    );
}

#[test]
fn image_pull_waits_for_volumes() {
    let pod = pod("Never", &["a"], json!({}));
    let missing =
        Observation::VolumeMissing { container: "a".into(), message: "no".into(), at: at(5) };
    let pod_state = observed(vec![Observation::ImagePulling { container: "a".into() }, missing]);
    assert_eq!(
        summarize(&compute_status(&pod, &pod_state, at(5))),
        "Pending; a=ContainerCreating r0; ContainersNotReady"
    );
    let pull = PodAction::PullImage { container: "a".into() };
    let actions = step(Some(&pod), &pod_state, at(5));
    assert!(actions.contains(&PodAction::WakeAt(at(6))) && !actions.contains(&pull), "{actions:?}");
    assert!(step(Some(&pod), &pod_state, at(6)).contains(&pull));
}

#[test]
fn claims_use_shorter_mount_backoff() {
    let claim = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    // (volumes, seconds until the tenth attempt)
    for (volumes, wait) in [(json!({}), 122), (claim, 10)] {
        let missing = || Observation::VolumeMissing {
            container: "a".into(),
            message: "no".into(),
            at: at(0),
        };
        let actions = step(
            Some(&pod("Never", &["a"], volumes)),
            &observed((0..9).map(|_| missing()).collect()),
            at(0),
        );
        assert!(actions.contains(&PodAction::WakeAt(at(wait))), "{actions:?}");
    }
}

/// The retry delay stays short, so that a late fix takes effect quickly.
#[test]
fn missing_dependencies_are_retried_without_backoff() {
    let pod = pod("Never", &["a"], json!({}));
    let failed = |reason| {
        vec![Observation::ImageFailed {
            container: "a".into(),
            reason,
            message: "no".into(),
            at: at(0),
        }]
    };
    let start_failed = vec![
        Observation::Starting { container: "a".into(), attempt: 0, id: "u_a_0".into() },
        Observation::StartFailed {
            container: "a".into(),
            attempt: 0,
            reason: "CreateContainerError",
            message: "no".into(),
            at: at(0),
        },
    ];
    // Retries that contact the registry do back off.
    let mut pulling = pod.clone();
    pulling.spec.as_mut().unwrap().containers[0].image_pull_policy = Some("Always".into());
    let cases = [
        (&pod, start_failed.clone(), 10),
        (&pulling, start_failed, 300),
        (&pod, failed(ImageFailure::NeverPull), 10),
        (&pod, failed(ImageFailure::Pull), 300),
    ];
    for (pod, failure, wait) in cases {
        let pod_state = observed((0..9).flat_map(|_| failure.clone()).collect());
        let actions = step(Some(pod), &pod_state, at(2));
        assert!(actions.contains(&PodAction::WakeAt(at(wait))), "{failure:?} {actions:?}");
    }
}

/// Correcting an image name skips the old image's backoff.
#[test]
fn changed_image_is_pulled_immediately() {
    let before = pod("Never", &["a", "b"], json!({}));
    let mut updated = pod("Never", &["a", "b"], json!({}));
    updated.spec.as_mut().unwrap().containers[0].image = Some("busybox:2".into());
    assert_eq!(find_changed_images(&before, &updated), ["a"]);
    let pull = PodAction::PullImage { container: "a".into() };
    for reason in [ImageFailure::Pull, ImageFailure::NeverPull, ImageFailure::InvalidName] {
        let mut pod_state = observed(vec![Observation::ImageFailed {
            container: "a".into(),
            reason,
            message: "no".into(),
            at: at(0),
        }]);
        assert!(!step(Some(&updated), &pod_state, at(5)).contains(&pull), "{reason:?}");
        pod_state.apply(Observation::ImageChanged { container: "a".into() });
        assert!(step(Some(&updated), &pod_state, at(5)).contains(&pull), "{reason:?}");
    }
    // An in-flight pull of the old image finishes first, and its result is ignored.
    let ready = Observation::ImageReady { container: "a".into() };
    let invalid = Observation::ImageFailed {
        container: "a".into(),
        reason: ImageFailure::InvalidName,
        message: "no".into(),
        at: at(0),
    };
    for result in [ready.clone(), invalid] {
        let mut pod_state = observed(vec![Observation::ImagePulling { container: "a".into() }]);
        pod_state.apply(Observation::ImageChanged { container: "a".into() });
        assert!(!step(Some(&updated), &pod_state, at(5)).contains(&pull), "{result:?}");
        pod_state.apply(result.clone());
        assert!(step(Some(&updated), &pod_state, at(5)).contains(&pull), "{result:?}");
        pod_state.apply(Observation::ImagePulling { container: "a".into() });
        pod_state.apply(ready.clone());
        let start = PodAction::StartContainer { container: "a".into(), attempt: 0 };
        assert!(step(Some(&updated), &pod_state, at(5)).contains(&start), "{result:?}");
    }
}

/// A host crash loses local exit records, but exits reported to the API still count.
#[test]
fn succeeded_container_does_not_rerun_after_reboot() {
    let mut pod = pod("OnFailure", &["a", "b"], json!({}));
    pod.status = Some(compute_status(
        &pod,
        &observed(vec![exited("a", 0, 0, 0, 1), running("b", 0, 0)]),
        at(2),
    ));
    let lost = |name: &str| {
        let id = format!("u_{name}_0");
        let image = "busybox".to_owned();
        let image_id = "sha256:1".to_owned();
        let state = ContainerState::Exited(Exit { lost: true, ..exit(137, 0, 9) });
        (
            id.clone(),
            ContainerStatus { id, name: name.to_owned(), attempt: 0, image, image_id, state },
        )
    };
    let on_disk = SandboxStatus {
        id: "u".into(),
        ip: None,
        created_at: at(0),
        containers: [lost("a"), lost("b")].into(),
    };
    let pod_state = recover(Some(&pod), Some(&on_disk), &PodRecord::default(), at(9));
    let reported = summarize(&compute_status(&pod, &pod_state, at(9)));
    assert_eq!(
        reported,
        "Running; a=Completed(0) r0, b=ContainerStatusUnknown(137) r0; ContainersNotReady"
    );
    let mut actions = step(Some(&pod), &pod_state, at(9));
    actions.retain(|action| matches!(action, PodAction::PullImage { .. }));
    assert_eq!(actions, [PodAction::PullImage { container: "b".into() }]);
}

#[test]
fn enforces_active_deadline() {
    let extra = || json!({"activeDeadlineSeconds": 10, "terminationGracePeriodSeconds": 5});
    let pod = pod("Never", &["a"], extra());
    let live = observed(vec![running("a", 0, 0)]);
    assert!(step(Some(&pod), &live, at(9)).contains(&PodAction::WakeAt(at(10))));
    let terminate = PodAction::Terminate { container: "a".into(), attempt: 0, id: "u_a_0".into() };
    assert!(step(Some(&pod), &live, at(10)).contains(&terminate));
    let mut signalled = live.clone();
    signalled.apply(Observation::StopBegan { at: at(10) });
    signalled.apply(Observation::GraceEnds { at: at(15) });
    signalled.apply(Observation::TerminationBegan {
        container: "a".into(),
        attempt: 0,
        own_grace_seconds: None,
        at: at(10),
    });
    signalled.apply(Observation::TerminateSent { container: "a".into(), attempt: 0, at: at(10) });
    let kill = PodAction::Kill { container: "a".into(), attempt: 0, id: "u_a_0".into() };
    assert!(step(Some(&pod), &signalled, at(14)).contains(&PodAction::WakeAt(at(15))));
    assert!(step(Some(&pod), &signalled, at(15)).contains(&kill));
    signalled.apply(exited("a", 0, 143, 0, 15));
    let terminated = compute_status(&pod, &signalled, at(15));
    assert_eq!(terminated.reason.as_deref(), Some("DeadlineExceeded"));
    assert_eq!(summarize(&terminated), "Failed; a=Error(143) r0; PodFailed");
    // A Pod that finished in time succeeds even if the agent notices late.
    let early = compute_status(&pod, &observed(vec![exited("a", 0, 0, 0, 9)]), at(50));
    assert_eq!((early.phase.as_deref(), early.reason), (Some("Succeeded"), None));
}

#[test]
fn deadline_never_expires_early() {
    let mut pod = pod("Never", &["a"], json!({"activeDeadlineSeconds": 10}));
    let fraction = jiff::SignedDuration::from_millis(900);
    let accepted = ObservedPod::new(at(0) + fraction);
    pod.status = Some(compute_status(&pod, &accepted, at(1)));
    assert_eq!(compute_deadline(&pod, &accepted), Some(at(10) + fraction));
    let restarted = ObservedPod::new(at(5));
    assert_eq!(compute_deadline(&pod, &restarted), Some(at(11)));
}

#[test]
fn deadline_can_exclude_startup() {
    let mut pod = pod("OnFailure", &["a"], json!({"activeDeadlineSeconds": 10}));
    pod.metadata.annotations =
        Some([("piecework.dev/timeout-excludes-startup".into(), "true".into())].into());
    assert_eq!(compute_deadline(&pod, &observed(vec![])), None);
    let restarted = observed(vec![exited("a", 0, 1, 60, 61), running("a", 1, 62)]);
    assert_eq!(compute_deadline(&pod, &restarted), Some(at(70)));
}

/// This holds across agent restarts. Exiting with 0 on the stop signal does not count as success.
#[test]
fn backward_clock_jump_does_not_undo_deadline() {
    let pod = pod(
        "Never",
        &["a"],
        json!({"activeDeadlineSeconds": 10, "terminationGracePeriodSeconds": 5}),
    );
    let began = Observation::TerminationBegan {
        container: "a".into(),
        attempt: 0,
        own_grace_seconds: None,
        at: at(10),
    };
    let sent = Observation::TerminateSent { container: "a".into(), attempt: 0, at: at(10) };
    let record = PodRecord::from_observed(&observed(vec![
        running("a", 0, 0),
        Observation::DeadlineExceeded,
        Observation::StopBegan { at: at(10) },
        Observation::GraceEnds { at: at(15) },
        began,
        sent,
    ]));
    let mut pod_state = observed(vec![running("a", 0, 0)]);
    record.restore(&mut pod_state);
    super::clock_jump::adjust(&mut pod_state, at(-9000));
    assert!(step(Some(&pod), &pod_state, at(-9000)).contains(&PodAction::EndGraceAt(at(-8995))));
    pod_state.apply(Observation::GraceEnds { at: at(-8995) });
    assert!(step(Some(&pod), &pod_state, at(-8995)).contains(&PodAction::Kill {
        container: "a".into(),
        attempt: 0,
        id: "u_a_0".into()
    }));
    pod_state.apply(exited("a", 0, 0, 0, -8999));
    assert_eq!(
        compute_status(&pod, &pod_state, at(-8999)).reason.as_deref(),
        Some("DeadlineExceeded")
    );
}

#[test]
fn eviction_removes_volumes_before_status_write() {
    let mut pod = pod("Never", &["a"], json!({}));
    // (container state at eviction, by pressure, expected status reason)
    for (before, by_pressure, reason) in [
        (running("a", 0, 0), true, Some("Evicted")),
        (running("a", 0, 0), false, Some("Evicted")),
        (exited("a", 0, 0, 0, 1), true, None),
        (exited("a", 0, 0, 0, 1), false, None),
        (exited("a", 0, 42, 0, 1), true, None),
    ] {
        pod.status = None;
        let mut pod_state = observed(vec![before]);
        for observation in super::outcome::build_eviction_observations(
            &pod,
            &pod_state,
            PodEviction { message: "m".into(), by_pressure },
        ) {
            pod_state.apply(observation);
        }
        assert_eq!(
            step(Some(&pod), &pod_state, at(1)).contains(&PodAction::RemoveVolumes),
            reason.is_none(),
            "volumes stay while a container runs"
        );
        pod_state.apply(exited("a", 0, 0, 0, 1));
        assert!(step(Some(&pod), &pod_state, at(2)).contains(&PodAction::RemoveVolumes));
        pod_state.apply(Observation::Volumes(VolumeState::Removing));
        pod.status = Some(compute_status(&pod, &pod_state, at(2)));
        assert_eq!(pod.status.as_ref().unwrap().reason.as_deref(), reason);
        assert_eq!(step(Some(&pod), &pod_state, at(2)), []);
        pod_state.apply(Observation::Volumes(VolumeState::Removed));
        assert_eq!(step(Some(&pod), &pod_state, at(2)), [PodAction::RemoveSandbox]);
    }
}

/// Recreating the sandbox may delete its records, and a later agent would then repeat the attempt.
#[test]
fn sandbox_is_recreated_only_after_lost_exits_are_reported() {
    let mut pod = pod("OnFailure", &["a"], json!({}));
    let recovered = |lost| ObservedPod {
        sandbox: SandboxState::Ready { ip: None, current: false },
        ..observed(vec![run("a", 0, AttemptState::Exited(Exit { lost, ..exit(137, 0, 1) }))])
    };
    assert!(step(Some(&pod), &recovered(false), at(2)).contains(&PodAction::CreateSandbox));
    let pod_state = recovered(true);
    assert!(!step(Some(&pod), &pod_state, at(2)).contains(&PodAction::CreateSandbox));
    pod.status = Some(compute_status(&pod, &pod_state, at(2)));
    assert!(step(Some(&pod), &pod_state, at(2)).contains(&PodAction::CreateSandbox));
}

/// As upstream, a container in backoff is reported as lost, while one stopped by the deadline shows
/// its exit.
#[test]
fn container_in_backoff_at_deadline_is_lost() {
    let pod = pod("OnFailure", &["a", "b"], json!({"activeDeadlineSeconds": 4}));
    let failing = || {
        vec![
            exited("a", 0, 1, 0, 1),
            exited("a", 1, 3, 2, 3),
            exited("b", 0, 1, 0, 1),
            running("b", 1, 2),
        ]
    };
    let stopped = vec![Observation::StopBegan { at: at(4) }, exited("b", 1, 143, 2, 5)];
    let cases = [
        (3, vec![], "Running; a=CrashLoopBackOff r1, b=running r1; ContainersNotReady"),
        (4, vec![], "Running; a=CrashLoopBackOff r1, b=running r1; ContainersNotReady"),
        (5, stopped, "Failed; a=ContainerStatusUnknown(137) r1, b=Error(143) r1; PodFailed"),
    ];
    for (second, later, expected) in cases {
        let actual = compute_status(&pod, &observed([failing(), later].concat()), at(second));
        assert_eq!(summarize(&actual), expected, "{second}");
        let last = actual.container_statuses.unwrap()[0].last_state.clone().unwrap();
        assert_eq!(last.terminated.unwrap().exit_code, 3, "{second}");
    }
}

/// A Job that ignores disruptions would endlessly retry a Pod that exceeds its own limit.
#[test]
fn only_pressure_on_the_node_is_a_disruption() {
    for by_pressure in [true, false] {
        let evicted = Observation::Evicted(PodEviction { message: "why".into(), by_pressure });
        let pod_state = observed(vec![running("a", 0, 0), evicted, exited("a", 0, 137, 0, 1)]);
        let actual = compute_status(&pod("Never", &["a"], json!({})), &pod_state, at(5));
        assert_eq!(
            (actual.phase.as_deref(), actual.reason.as_deref(), actual.message.as_deref()),
            (Some("Failed"), Some("Evicted"), Some("why"))
        );
        let target = actual
            .conditions
            .iter()
            .flatten()
            .find(|condition| condition.type_ == "DisruptionTarget");
        assert_eq!(
            target.and_then(|target| target.reason.as_deref()),
            by_pressure.then_some("TerminationByKubelet")
        );
    }
}

#[test]
fn a_rejection_because_of_node_pressure_is_a_disruption() {
    for (reason, expected) in [("Evicted", true), ("OutOfcpu", false)] {
        let mut pod_state = observed(vec![]);
        pod_state.rejection = Some(Rejection { reason: reason.into(), message: "why".into() });
        let actual = compute_status(&pod("Never", &["a"], json!({})), &pod_state, at(5));
        let disrupted = actual
            .conditions
            .iter()
            .flatten()
            .any(|condition| condition.type_ == "DisruptionTarget");
        // The Job controller recognises a rejection by this message.
        assert_eq!(
            (actual.message.as_deref(), disrupted),
            (Some("Pod was rejected: why"), expected),
            "{reason}"
        );
    }
}

#[test]
fn recovers_eviction_from_api_status() {
    let mut pod = pod("OnFailure", &["a"], json!({}));
    let evicted = Observation::Evicted(PodEviction { message: "why".into(), by_pressure: true });
    pod.status = Some(compute_status(&pod, &observed(vec![running("a", 0, 0), evicted]), at(1)));
    let actual =
        compute_status(&pod, &recover(Some(&pod), None, &PodRecord::default(), at(2)), at(2));
    assert_eq!(
        (actual.phase.as_deref(), actual.reason.as_deref(), actual.message.as_deref()),
        (Some("Failed"), Some("Evicted"), Some("why"))
    );
    // Other components that set DisruptionTarget delete the Pod with its full grace period.
    let marked = json!({
        "conditions": [{
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "PreemptionByScheduler",
        }],
    });
    pod.status = Some(piecework_codec::from_value(marked).unwrap());
    assert_eq!(recover(Some(&pod), None, &PodRecord::default(), at(2)).evicted, None);
}

#[test]
fn deletion_writes_status_then_removes_sandbox_then_pod() {
    let deleted = |status: Value| {
        pod(
            "Never",
            &["a"],
            json!({
                "metadata": {
                    "deletionTimestamp": "2023-11-14T22:13:50Z",
                    "deletionGracePeriodSeconds": 30,
                },
                "status": status,
            }),
        )
    };
    let mut pod_state = observed(vec![exited("a", 0, 143, 0, 1)]);
    // First the status …
    let first = step(Some(&deleted(json!({}))), &pod_state, at(5));
    let [PodAction::UpdateStatus(written)] = first.as_slice() else { panic!("{first:?}") };
    assert_eq!(summarize(written), "Failed; a=Error(143) r0; PodFailed");
    // … then the sandbox …
    let pod = deleted(serde_json::to_value(written).unwrap());
    assert_eq!(step(Some(&pod), &pod_state, at(6)), [PodAction::RemoveSandbox]);
    pod_state.apply(Observation::SandboxRemoving);
    assert!(step(Some(&pod), &pod_state, at(6)).is_empty());
    pod_state.apply(Observation::SandboxRemoved);
    // … then the object; with finalizers it stays, and is not deleted again.
    assert_eq!(step(Some(&pod), &pod_state, at(7)), [PodAction::FinalDelete]);
    pod_state.apply(Observation::FinalDeleteDone);
    assert!(step(Some(&pod), &pod_state, at(8)).is_empty());
    assert_eq!(step(None, &pod_state, at(9)), [PodAction::Discard]);
}

#[test]
fn pod_deleted_before_start_fails() {
    let pod = pod(
        "Never",
        &["a"],
        json!({
            "metadata": {
                "deletionTimestamp": "2023-11-14T22:13:50Z",
                "deletionGracePeriodSeconds": 30,
            },
        }),
    );
    let actual = compute_status(&pod, &ObservedPod::new(at(0)), at(1));
    assert_eq!(summarize(&actual), "Failed; a=ContainerStatusUnknown(137) r0; PodFailed");
}

#[test]
fn externally_failed_pod_is_stopped_and_stays_failed() {
    let pod =
        pod("OnFailure", &["a"], json!({"status": {"phase": "Failed", "reason": "NodeLost"}}));
    let mut pod_state = observed(vec![running("a", 0, 0)]);
    let actions = step(Some(&pod), &pod_state, at(5));
    assert!(
        actions.contains(&PodAction::Terminate {
            container: "a".into(),
            attempt: 0,
            id: "u_a_0".into()
        }),
        "{actions:?}"
    );
    pod_state.apply(exited("a", 0, 0, 0, 6));
    let actual = compute_status(&pod, &pod_state, at(6));
    assert_eq!(
        (summarize(&actual).as_str(), actual.reason.as_deref()),
        ("Failed; a=Completed(0) r0; PodFailed", Some("NodeLost"))
    );
}

#[test]
fn patches_contain_only_changes() {
    let mut pod = pod("Never", &["a"], json!({}));
    let scheduled = json!({
        "type": "PodScheduled",
        "status": "True",
        "lastTransitionTime": "2023-01-01T00:00:00Z",
    });
    pod.status =
        serde_json::from_value(json!({"phase": "Pending", "conditions": [scheduled]})).unwrap();
    let live = compute_status(&pod, &observed(vec![running("a", 0, 0)]), at(5));
    let patch = build_status_patch(&pod, &live).unwrap();
    assert_eq!(patch["metadata"]["uid"], "u");
    let types: Vec<&str> = patch["status"]["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|c| c["type"].as_str().unwrap())
        .collect();
    assert!(!types.contains(&"PodScheduled"), "conditions of others are not sent: {types:?}");
    let order = patch["status"]["$setElementOrder/conditions"].as_array().unwrap();
    assert_eq!(
        (&order[0]["type"], &order[4]["type"]),
        (&"PodReadyToStartContainers".into(), &"PodScheduled".into())
    );
    pod.status = Some(live.clone());
    assert_eq!(build_status_patch(&pod, &live), None);
    let later = compute_status(&pod, &observed(vec![running("a", 0, 0)]), at(500));
    assert_eq!(build_status_patch(&pod, &later), None, "time alone changes nothing");
    let terminated = compute_status(&pod, &observed(vec![exited("a", 0, 0, 0, 6)]), at(7));
    let patch = build_status_patch(&pod, &terminated).unwrap();
    let keys: Vec<_> = patch["status"].as_object().unwrap().keys().collect();
    assert_eq!(keys.len(), 3, "phase, conditions and containerStatuses: {keys:?}");
}
