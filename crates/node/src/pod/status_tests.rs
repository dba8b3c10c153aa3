//! Tables of states and what the API shows for them (spec/jobs.md 9).
#![allow(clippy::unwrap_used)]

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use piecework_runtime::{ContainerState, ContainerStatus, Exit, SandboxStatus};
use serde_json::{Value, json};

use super::attempt::AttemptState;
use super::observed::{Evicted, ImageFailure, Observation, Observed, Refused, Sandbox, Volumes};
use super::outcome::backoff_seconds;
use super::patch::status_patch;
use super::record::Record;
use super::recovery::join;
use super::spec::with_other_images;
use super::status::status;
use super::step::{PodAction, step, step_in_silence};

pub(super) fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_700_000_000 + seconds).unwrap()
}

pub(super) fn pod(policy: &str, containers: &[&str], extra: Value) -> Pod {
    let containers: Vec<Value> = containers.iter().map(|name| json!({"name": name, "image": "busybox"})).collect();
    let mut pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u", "generation": 1},
                         "spec": {"restartPolicy": policy, "containers": containers}});
    for (key, value) in extra.as_object().unwrap() {
        match key.as_str() {
            "metadata" => value.as_object().unwrap().iter().for_each(|(key, value)| pod["metadata"][key] = value.clone()),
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
        started_at: Some(at(started)),
        finished_at: at(finished),
        termination_message: String::new(),
    }
}

pub(super) fn run(container: &str, attempt: u32, state: AttemptState) -> Observation {
    let (image, image_id) = ("docker.io/library/busybox:latest".into(), "sha256:1".into());
    Observation::State { container: container.into(), attempt, id: format!("u_{container}_{attempt}"), image, image_id, state }
}

pub(super) fn exited(container: &str, attempt: u32, code: i32, started: i64, finished: i64) -> Observation {
    run(container, attempt, AttemptState::Exited(exit(code, started, finished)))
}

pub(super) fn running(container: &str, attempt: u32, started: i64) -> Observation {
    run(container, attempt, AttemptState::Running { started_at: at(started) })
}

pub(super) fn observed(observations: Vec<Observation>) -> Observed {
    let mut observed = Observed::new(at(0));
    observed.apply(Observation::SandboxReady { ip: Some("10.0.0.9".into()), created_at: at(0) });
    observations.into_iter().for_each(|observation| observed.apply(observation));
    observed
}

/// `phase; container=state, …; Ready reason`.
pub(super) fn summary(status: &PodStatus) -> String {
    let states = status.container_statuses.iter().flatten().map(|container| {
        let state = container.state.clone().unwrap_or_default();
        let text = match (state.waiting, state.running, state.terminated) {
            (Some(waiting), ..) => waiting.reason.unwrap(),
            (_, Some(_), _) => "running".into(),
            (.., Some(ended)) => format!("{}({})", ended.reason.unwrap(), ended.exit_code),
            _ => "none".into(),
        };
        format!("{}={text} r{}", container.name, container.restart_count)
    });
    let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready").unwrap();
    format!(
        "{}; {}; {}",
        status.phase.as_deref().unwrap(),
        states.collect::<Vec<_>>().join(", "),
        ready.reason.as_deref().unwrap_or(&ready.status)
    )
}

/// `kubectl debug`: runs once, decides nothing about its Pod, and ends with it.
#[test]
fn containers_that_are_added_to_a_running_pod() {
    let added = json!({"ephemeralContainers": [{"name": "e", "image": "busybox", "targetContainerName": "a"}]});
    let pod = pod("Never", &["a"], added);
    let asked = |observations: Vec<Observation>| -> Vec<PodAction> {
        let actions = step(Some(&pod), &observed(observations), at(5));
        actions.into_iter().filter(|action| !matches!(action, PodAction::UpdateStatus(_) | PodAction::WakeAt(_))).collect()
    };
    let ready = Observation::ImageReady { container: "e".into() };
    let start = PodAction::StartContainer { container: "e".into(), attempt: 0 };
    assert_eq!(asked(vec![running("a", 0, 0)]), [PodAction::PullImage { container: "e".into() }]);
    assert_eq!(asked(vec![running("a", 0, 0), ready]), [start]);
    assert_eq!(asked(vec![running("a", 0, 0), exited("e", 0, 1, 1, 2)]), []);
    let told = |observations: Vec<Observation>| {
        let status = status(&pod, &observed(observations), at(5));
        let state = status.ephemeral_container_statuses.as_ref().unwrap()[0].state.clone().unwrap();
        (summary(&status), state.running.is_some(), state.terminated.map(|ended| ended.exit_code))
    };
    assert_eq!(told(vec![running("a", 0, 0), exited("e", 0, 1, 1, 2)]), ("Running; a=running r0; True".into(), false, Some(1)));
    // The Pod is over when that has ended too.
    assert_eq!(told(vec![exited("a", 0, 0, 0, 1), running("e", 0, 1)]).0, "Running; a=Completed(0) r0; ContainersNotReady");
    assert!(asked(vec![exited("a", 0, 0, 0, 1), running("e", 0, 1)]).contains(&PodAction::BeginStop));
    assert_eq!(told(vec![exited("a", 0, 0, 0, 1), exited("e", 0, 137, 1, 2)]).0, "Succeeded; a=Completed(0) r0; PodCompleted");
}

#[test]
fn phases_and_container_states() {
    let failed_pull = |failures: usize, second: i64| {
        (0..failures)
            .map(|_| Observation::ImageFailed { container: "a".into(), reason: ImageFailure::Pull, message: "no".into(), at: at(second) })
            .collect::<Vec<_>>()
    };
    let mut out_of_memory = exit(137, 0, 1);
    out_of_memory.oom_killed = true;
    let mut no_program = exit(128, 0, 1);
    no_program.start_error = Some("no such file".into());
    let mut lost = exit(137, 0, 1);
    lost.lost = true;
    let ended = |exit: Exit| vec![run("a", 0, AttemptState::Exited(exit))];
    let cases: Vec<(&str, &[&str], Vec<Observation>, &str)> = vec![
        ("Never", &["a"], vec![], "Pending; a=ContainerCreating r0; ContainersNotReady"),
        ("Never", &["a"], failed_pull(1, 4), "Pending; a=ErrImagePull r0; ContainersNotReady"),
        ("Never", &["a"], failed_pull(1, 3), "Pending; a=ImagePullBackOff r0; ContainersNotReady"),
        ("Never", &["a"], failed_pull(2, 4), "Pending; a=ErrImagePull r0; ContainersNotReady"),
        ("Never", &["a"], vec![running("a", 0, 0)], "Running; a=running r0; True"),
        ("Never", &["a", "b"], vec![running("a", 0, 0)], "Pending; a=running r0, b=ContainerCreating r0; ContainersNotReady"),
        ("Never", &["a"], vec![exited("a", 0, 0, 0, 1)], "Succeeded; a=Completed(0) r0; PodCompleted"),
        ("Never", &["a"], vec![exited("a", 0, 3, 0, 1)], "Failed; a=Error(3) r0; PodFailed"),
        (
            "Never",
            &["a", "b"],
            vec![exited("a", 0, 3, 0, 1), running("b", 0, 0)],
            "Running; a=Error(3) r0, b=running r0; ContainersNotReady",
        ),
        ("Never", &["a"], ended(out_of_memory), "Failed; a=OOMKilled(137) r0; PodFailed"),
        ("Never", &["a"], ended(no_program), "Failed; a=StartError(128) r0; PodFailed"),
        ("Never", &["a"], ended(lost), "Failed; a=ContainerStatusUnknown(137) r0; PodFailed"),
        ("OnFailure", &["a"], vec![exited("a", 0, 0, 0, 1)], "Succeeded; a=Completed(0) r0; PodCompleted"),
        // The first restart is immediate, the second waits.
        ("OnFailure", &["a"], vec![exited("a", 0, 1, 0, 1)], "Running; a=Error(1) r0; ContainersNotReady"),
        ("OnFailure", &["a"], vec![exited("a", 0, 1, 0, 1), exited("a", 1, 1, 2, 3)], "Running; a=CrashLoopBackOff r1; ContainersNotReady"),
        ("OnFailure", &["a"], vec![exited("a", 0, 1, 0, 1), exited("a", 1, 0, 2, 3)], "Succeeded; a=Completed(0) r1; PodCompleted"),
        ("Always", &["a"], vec![exited("a", 0, 0, 0, 1)], "Running; a=Completed(0) r0; ContainersNotReady"),
    ];
    for (policy, containers, observations, wanted) in cases {
        let got = status(&pod(policy, containers, json!({})), &observed(observations), at(5));
        assert_eq!(summary(&got), wanted, "{policy}");
    }
}

/// Nothing but its status is held back of a new Pod, and that not when it has ended.
#[test]
fn silence_lasts_until_the_end() {
    let pod = pod("Never", &["a"], json!({}));
    let cases = [(vec![], false), (vec![running("a", 0, 0)], false), (vec![exited("a", 0, 0, 0, 1)], true)];
    for (observations, told) in cases {
        let known = observed(observations);
        let mut all = step(Some(&pod), &known, at(5));
        let silent = step_in_silence(Some(&pod), &known, at(5));
        all.retain(|action| told || !matches!(action, PodAction::UpdateStatus(_)));
        assert_eq!(silent, all);
        assert_eq!(silent.iter().any(|action| matches!(action, PodAction::UpdateStatus(_))), told);
    }
}

#[test]
fn addresses_times_and_conditions() {
    let got = status(&pod("Never", &["a"], json!({})), &observed(vec![running("a", 0, 1)]), at(5));
    assert_eq!(got.pod_ip.as_deref(), Some("10.0.0.9"));
    assert_eq!(got.host_ip.as_deref(), Some("127.0.0.1"));
    assert_eq!(got.start_time.unwrap().0, at(0));
    assert_eq!(got.observed_generation, Some(1));
    assert_eq!(got.qos_class.as_deref(), Some("BestEffort"));
    let container = &got.container_statuses.as_ref().unwrap()[0];
    assert_eq!(container.container_id.as_deref(), Some("piecework://u_a_0"));
    assert_eq!((container.image.as_str(), container.image_id.as_str()), ("docker.io/library/busybox:latest", "sha256:1"));
    let types: Vec<(&str, &str)> =
        got.conditions.as_ref().unwrap().iter().map(|condition| (condition.type_.as_str(), condition.status.as_str())).collect();
    let wanted = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"].map(|type_| (type_, "True"));
    assert_eq!(types, wanted);
}

#[test]
fn what_is_told_of_each_container() {
    let mut pod = pod("Never", &["b", "a"], json!({}));
    let first = &mut pod.spec.as_mut().unwrap().containers[0];
    first.resources = serde_json::from_value(json!({"requests": {"cpu": "1"}})).unwrap();
    let mounts = json!([{"name": "v", "mountPath": "/v"}, {"name": "w", "mountPath": "/w", "readOnly": true}]);
    first.volume_mounts = serde_json::from_value(mounts).unwrap();
    let mut talkative = exit(0, 0, 1);
    talkative.termination_message = "é".repeat(4000);
    let known = observed(vec![run("b", 0, AttemptState::Exited(talkative)), running("a", 0, 0)]);
    let told = serde_json::to_value(status(&pod, &known, at(5)).container_statuses).unwrap();
    assert_eq!((&told[0]["name"], &told[1]["name"]), (&json!("a"), &json!("b")), "by name");
    assert_eq!((&told[0]["resources"], &told[0]["allocatedResources"]), (&json!({}), &Value::Null));
    assert_eq!((&told[1]["resources"], &told[1]["allocatedResources"]), (&json!({"requests": {"cpu": "1"}}), &json!({"cpu": "1"})));
    let mounts = json!([{"name": "v", "mountPath": "/v"},
                        {"name": "w", "mountPath": "/w", "readOnly": true, "recursiveReadOnly": "Disabled"}]);
    assert_eq!(told[1]["volumeMounts"], mounts);
    let message = told[1]["state"]["terminated"]["message"].as_str().unwrap();
    assert_eq!(message.len(), 6 * 1024, "they share twelve KiB");
}

#[test]
fn init_containers_run_before_the_others() {
    let extra = || json!({"initContainers": [{"name": "i", "image": "busybox"}, {"name": "j", "image": "busybox"}]});
    let pod = pod("Never", &["a"], extra());
    let ready = |name: &str| Observation::ImageReady { container: name.into() };
    let all_images = || vec![ready("i"), ready("j"), ready("a")];
    let starts = |observations: Vec<Observation>| -> Vec<String> {
        let known = observed([all_images(), observations].concat());
        step(Some(&pod), &known, at(5))
            .into_iter()
            .filter_map(|action| if let PodAction::StartContainer { container, .. } = action { Some(container) } else { None })
            .collect()
    };
    assert_eq!(starts(vec![]), ["i"]);
    assert!(starts(vec![running("i", 0, 0)]).is_empty());
    assert_eq!(starts(vec![exited("i", 0, 0, 0, 1)]), ["j"]);
    assert_eq!(starts(vec![exited("i", 0, 0, 0, 1), exited("j", 0, 0, 1, 2)]), ["a"]);
    let failed = status(&pod, &observed(vec![exited("i", 0, 1, 0, 1)]), at(5));
    assert_eq!(summary(&failed), "Failed; a=PodInitializing r0; PodFailed");
    let waiting = status(&pod, &observed(vec![running("i", 0, 0)]), at(5));
    assert_eq!(summary(&waiting), "Pending; a=PodInitializing r0; ContainersNotReady");
    let initialized = waiting.conditions.unwrap().into_iter().find(|condition| condition.type_ == "Initialized").unwrap();
    assert_eq!(initialized.message.as_deref(), Some("containers with incomplete status: [i j]"));
}

#[test]
fn delays_before_restarts() {
    // ends of attempts (code, ran seconds), delay before the next start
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
    for (ends, wanted) in cases {
        let mut time = 0;
        let mut observations = vec![Observation::ImageReady { container: "a".into() }];
        for (number, (code, ran)) in ends.iter().enumerate() {
            observations.push(exited("a", u32::try_from(number).unwrap(), *code, time, time + ran));
            time += ran;
        }
        let actions = step(Some(&pod("OnFailure", &["a"], json!({}))), &observed(observations), at(time));
        let next = PodAction::StartContainer { container: "a".into(), attempt: u32::try_from(ends.len()).unwrap() };
        if wanted == 0 {
            assert!(actions.contains(&next), "{ends:?} {actions:?}");
        } else {
            assert!(actions.contains(&PodAction::WakeAt(at(time + wanted))), "{ends:?} {actions:?}");
            assert!(!actions.contains(&next));
        }
    }
    assert_eq!([1, 2, 5, 6, 99].map(|failures| backoff_seconds(failures, 10, 300)), [10, 20, 160, 300, 300]);
}

#[test]
fn an_image_waits_for_volumes() {
    let pod = pod("Never", &["a"], json!({}));
    let missing = Observation::VolumeMissing { container: "a".into(), message: "no".into(), at: at(5) };
    let known = observed(vec![Observation::ImagePulling { container: "a".into() }, missing]);
    assert_eq!(summary(&status(&pod, &known, at(5))), "Pending; a=ContainerCreating r0; ContainersNotReady");
    let pull = PodAction::PullImage { container: "a".into() };
    let waits = step(Some(&pod), &known, at(5));
    assert!(waits.contains(&PodAction::WakeAt(at(6))) && !waits.contains(&pull), "{waits:?}");
    assert!(step(Some(&pod), &known, at(6)).contains(&pull));
}

#[test]
fn a_claim_is_looked_at_often() {
    let claim = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    // Volumes of the Pod, seconds until the tenth look.
    for (volumes, wait) in [(json!({}), 122), (claim, 10)] {
        let missing = || Observation::VolumeMissing { container: "a".into(), message: "no".into(), at: at(0) };
        let actions = step(Some(&pod("Never", &["a"], volumes)), &observed((0..9).map(|_| missing()).collect()), at(0));
        assert!(actions.contains(&PodAction::WakeAt(at(wait))), "{actions:?}");
    }
}

/// Whoever brings what is missing does not wait for long, however late that is.
#[test]
fn what_is_missing_is_looked_for_often() {
    let pod = pod("Never", &["a"], json!({}));
    let failed = |reason| vec![Observation::ImageFailed { container: "a".into(), reason, message: "no".into(), at: at(0) }];
    let refused = vec![
        Observation::Starting { container: "a".into(), attempt: 0, id: "u_a_0".into() },
        Observation::StartRefused { container: "a".into(), attempt: 0, reason: "CreateContainerError", message: "no".into(), at: at(0) },
    ];
    // The registry is not asked that often.
    let mut pulling = pod.clone();
    pulling.spec.as_mut().unwrap().containers[0].image_pull_policy = Some("Always".into());
    let cases = [
        (&pod, refused.clone(), 10),
        (&pulling, refused, 300),
        (&pod, failed(ImageFailure::NeverPull), 10),
        (&pod, failed(ImageFailure::Pull), 300),
    ];
    for (pod, failure, wait) in cases {
        let known = observed((0..9).flat_map(|_| failure.clone()).collect());
        let actions = step(Some(pod), &known, at(2));
        assert!(actions.contains(&PodAction::WakeAt(at(wait))), "{failure:?} {actions:?}");
    }
}

/// Whoever corrects the name of an image does not wait for the next try of the wrong one.
#[test]
fn another_image_is_tried_at_once() {
    let (before, mut now) = (pod("Never", &["a", "b"], json!({})), pod("Never", &["a", "b"], json!({})));
    now.spec.as_mut().unwrap().containers[0].image = Some("busybox:2".into());
    assert_eq!(with_other_images(&before, &now), ["a"]);
    let pull = PodAction::PullImage { container: "a".into() };
    for reason in [ImageFailure::Pull, ImageFailure::NeverPull, ImageFailure::InvalidName] {
        let mut known = observed(vec![Observation::ImageFailed { container: "a".into(), reason, message: "no".into(), at: at(0) }]);
        assert!(!step(Some(&now), &known, at(5)).contains(&pull), "{reason:?}");
        known.apply(Observation::ImageChanged { container: "a".into() });
        assert!(step(Some(&now), &known, at(5)).contains(&pull), "{reason:?}");
    }
    // A pull of the old one that is under way ends first. Its answer does not count, the next one does.
    let ready = Observation::ImageReady { container: "a".into() };
    let invalid = Observation::ImageFailed { container: "a".into(), reason: ImageFailure::InvalidName, message: "no".into(), at: at(0) };
    for answer in [ready.clone(), invalid] {
        let mut known = observed(vec![Observation::ImagePulling { container: "a".into() }]);
        known.apply(Observation::ImageChanged { container: "a".into() });
        assert!(!step(Some(&now), &known, at(5)).contains(&pull), "{answer:?}");
        known.apply(answer.clone());
        assert!(step(Some(&now), &known, at(5)).contains(&pull), "{answer:?}");
        known.apply(Observation::ImagePulling { container: "a".into() });
        known.apply(ready.clone());
        let start = PodAction::StartContainer { container: "a".into(), attempt: 0 };
        assert!(step(Some(&now), &known, at(5)).contains(&start), "{answer:?}");
    }
}

/// A crash of the machine takes what was on it. What the API was told still counts.
#[test]
fn who_has_succeeded_does_not_run_again_after_a_reboot() {
    let mut pod = pod("OnFailure", &["a", "b"], json!({}));
    pod.status = Some(status(&pod, &observed(vec![exited("a", 0, 0, 0, 1), running("b", 0, 0)]), at(2)));
    let lost = |name: &str| {
        let (id, image, image_id) = (format!("u_{name}_0"), "busybox".to_owned(), "sha256:1".to_owned());
        let state = ContainerState::Exited(Exit { lost: true, ..exit(137, 0, 9) });
        (id.clone(), ContainerStatus { id, name: name.to_owned(), attempt: 0, image, image_id, state })
    };
    let on_disk = SandboxStatus { id: "u".into(), ip: None, created_at: at(0), containers: [lost("a"), lost("b")].into() };
    let known = join(Some(&pod), Some(&on_disk), &Record::default(), at(9));
    let told = summary(&status(&pod, &known, at(9)));
    assert_eq!(told, "Running; a=Completed(0) r0, b=ContainerStatusUnknown(137) r0; ContainersNotReady");
    let mut actions = step(Some(&pod), &known, at(9));
    actions.retain(|action| matches!(action, PodAction::PullImage { .. }));
    assert_eq!(actions, [PodAction::PullImage { container: "b".into() }]);
}

#[test]
fn the_deadline_of_a_pod() {
    let extra = || json!({"activeDeadlineSeconds": 10, "terminationGracePeriodSeconds": 5});
    let pod = pod("Never", &["a"], extra());
    let live = observed(vec![running("a", 0, 0)]);
    assert!(step(Some(&pod), &live, at(9)).contains(&PodAction::WakeAt(at(10))));
    let terminate = PodAction::Terminate { container: "a".into(), attempt: 0, id: "u_a_0".into() };
    assert!(step(Some(&pod), &live, at(10)).contains(&terminate));
    let mut signalled = live.clone();
    signalled.apply(Observation::StopBegan { at: at(10) });
    signalled.apply(Observation::TerminationBegan { container: "a".into(), attempt: 0, own_grace_seconds: None, at: at(10) });
    signalled.apply(Observation::TerminateSent { container: "a".into(), attempt: 0, at: at(10) });
    let kill = PodAction::Kill { container: "a".into(), attempt: 0, id: "u_a_0".into() };
    assert!(step(Some(&pod), &signalled, at(14)).contains(&PodAction::WakeAt(at(15))));
    assert!(step(Some(&pod), &signalled, at(15)).contains(&kill));
    signalled.apply(exited("a", 0, 143, 0, 15));
    let ended = status(&pod, &signalled, at(15));
    assert_eq!(ended.reason.as_deref(), Some("DeadlineExceeded"));
    assert_eq!(summary(&ended), "Failed; a=Error(143) r0; PodFailed");
    // One that ended before is not failed because the agent looked late.
    let early = status(&pod, &observed(vec![exited("a", 0, 0, 0, 9)]), at(50));
    assert_eq!((early.phase.as_deref(), early.reason), (Some("Succeeded"), None));
}

/// Also for a later agent. What ends well because it was told to has not done its work.
#[test]
fn a_clock_that_is_set_back_does_not_undo_a_deadline() {
    let pod = pod("Never", &["a"], json!({"activeDeadlineSeconds": 10, "terminationGracePeriodSeconds": 5}));
    let began = Observation::TerminationBegan { container: "a".into(), attempt: 0, own_grace_seconds: None, at: at(10) };
    let sent = Observation::TerminateSent { container: "a".into(), attempt: 0, at: at(10) };
    let record = Record::of(&observed(vec![running("a", 0, 0), Observation::CutShort, Observation::StopBegan { at: at(10) }, began, sent]));
    let mut known = observed(vec![running("a", 0, 0)]);
    record.restore(&mut known);
    super::clock_jump::adjust(&mut known, at(-9000));
    assert!(step(Some(&pod), &known, at(-8995)).contains(&PodAction::Kill { container: "a".into(), attempt: 0, id: "u_a_0".into() }));
    known.apply(exited("a", 0, 0, 0, -8999));
    assert_eq!(status(&pod, &known, at(-8999)).reason.as_deref(), Some("DeadlineExceeded"));
}

#[test]
fn an_evicted_pod_gives_up_its_room_before_its_status_is_written() {
    let mut pod = pod("Never", &["a"], json!({}));
    // (how it was when it was asked to leave, the reason of its end)
    for (before, reason) in [(running("a", 0, 0), Some("Evicted")), (exited("a", 0, 0, 0, 1), None), (exited("a", 0, 42, 0, 1), None)] {
        pod.status = None;
        let mut known = observed(vec![before]);
        for observation in super::outcome::on_eviction(&pod, &known, Evicted { message: "m".into(), by_pressure: true }) {
            known.apply(observation);
        }
        assert_eq!(step(Some(&pod), &known, at(1)).contains(&PodAction::RemoveVolumes), reason.is_none(), "not while it runs");
        known.apply(exited("a", 0, 0, 0, 1));
        assert!(step(Some(&pod), &known, at(2)).contains(&PodAction::RemoveVolumes));
        known.apply(Observation::Volumes(Volumes::Removing));
        pod.status = Some(status(&pod, &known, at(2)));
        assert_eq!(pod.status.as_ref().unwrap().reason.as_deref(), reason);
        assert_eq!(step(Some(&pod), &known, at(2)), []);
        known.apply(Observation::Volumes(Volumes::Removed));
        assert_eq!(step(Some(&pod), &known, at(2)), [PodAction::RemoveSandbox]);
    }
}

/// The sandbox may take its records along when it is made anew: a later agent would run that attempt again.
#[test]
fn a_sandbox_is_repaired_only_when_the_api_knows_of_its_runs() {
    let mut pod = pod("OnFailure", &["a"], json!({}));
    let found = |lost| Observed {
        sandbox: Sandbox::Ready { ip: None, current: false },
        ..observed(vec![run("a", 0, AttemptState::Exited(Exit { lost, ..exit(137, 0, 1) }))])
    };
    assert!(step(Some(&pod), &found(false), at(2)).contains(&PodAction::CreateSandbox));
    let known = found(true);
    assert!(!step(Some(&pod), &known, at(2)).contains(&PodAction::CreateSandbox));
    pod.status = Some(status(&pod, &known, at(2)));
    assert!(step(Some(&pod), &known, at(2)).contains(&PodAction::CreateSandbox));
}

/// As upstream, which misses it then; what the deadline ended shows how.
#[test]
fn what_waits_for_its_restart_at_the_deadline() {
    let pod = pod("OnFailure", &["a", "b"], json!({"activeDeadlineSeconds": 4}));
    let failing = || vec![exited("a", 0, 1, 0, 1), exited("a", 1, 3, 2, 3), exited("b", 0, 1, 0, 1), running("b", 1, 2)];
    let stopped = vec![Observation::StopBegan { at: at(4) }, exited("b", 1, 143, 2, 5)];
    let cases = [
        (3, vec![], "Running; a=CrashLoopBackOff r1, b=running r1; ContainersNotReady"),
        (4, vec![], "Running; a=CrashLoopBackOff r1, b=running r1; ContainersNotReady"),
        (5, stopped, "Failed; a=ContainerStatusUnknown(137) r1, b=Error(143) r1; PodFailed"),
    ];
    for (second, later, wanted) in cases {
        let got = status(&pod, &observed([failing(), later].concat()), at(second));
        assert_eq!(summary(&got), wanted, "{second}");
        let last = got.container_statuses.unwrap()[0].last_state.clone().unwrap();
        assert_eq!(last.terminated.unwrap().exit_code, 3, "{second}");
    }
}

/// A Job that ignores disruptions would try a Pod without end that is always over its own limit.
#[test]
fn only_pressure_on_the_node_is_a_disruption() {
    for by_pressure in [true, false] {
        let evicted = Observation::Evicted(Evicted { message: "why".into(), by_pressure });
        let known = observed(vec![running("a", 0, 0), evicted, exited("a", 0, 137, 0, 1)]);
        let got = status(&pod("Never", &["a"], json!({})), &known, at(5));
        assert_eq!((got.phase.as_deref(), got.reason.as_deref(), got.message.as_deref()), (Some("Failed"), Some("Evicted"), Some("why")));
        let target = got.conditions.iter().flatten().find(|condition| condition.type_ == "DisruptionTarget");
        assert_eq!(target.and_then(|target| target.reason.as_deref()), by_pressure.then_some("TerminationByKubelet"));
    }
}

#[test]
fn a_rejection_because_of_node_pressure_is_a_disruption() {
    for (reason, expected) in [("Evicted", true), ("OutOfcpu", false)] {
        let mut known = observed(vec![]);
        known.refused = Some(Refused { reason: reason.into(), message: "why".into() });
        let got = status(&pod("Never", &["a"], json!({})), &known, at(5));
        let disrupted = got.conditions.iter().flatten().any(|condition| condition.type_ == "DisruptionTarget");
        // The Job controller recognises a rejection by this message.
        assert_eq!((got.message.as_deref(), disrupted), (Some("Pod was rejected: why"), expected), "{reason}");
    }
}

#[test]
fn an_eviction_that_was_told_needs_no_record() {
    let mut pod = pod("OnFailure", &["a"], json!({}));
    let evicted = Observation::Evicted(Evicted { message: "why".into(), by_pressure: true });
    pod.status = Some(status(&pod, &observed(vec![running("a", 0, 0), evicted]), at(1)));
    let got = status(&pod, &join(Some(&pod), None, &Record::default(), at(2)), at(2));
    assert_eq!((got.phase.as_deref(), got.reason.as_deref(), got.message.as_deref()), (Some("Failed"), Some("Evicted"), Some("why")));
    // Who else marks a Pod deletes it, with its whole grace period.
    let marked = json!({"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]});
    pod.status = Some(piecework_codec::from_value(marked).unwrap());
    assert_eq!(join(Some(&pod), None, &Record::default(), at(2)).evicted, None);
}

#[test]
fn deletion_in_order() {
    let deleted = |status: Value| {
        pod(
            "Never",
            &["a"],
            json!({"metadata": {"deletionTimestamp": "2023-11-14T22:13:50Z", "deletionGracePeriodSeconds": 30}, "status": status}),
        )
    };
    let mut known = observed(vec![exited("a", 0, 143, 0, 1)]);
    // First the status …
    let first = step(Some(&deleted(json!({}))), &known, at(5));
    let [PodAction::UpdateStatus(written)] = first.as_slice() else { panic!("{first:?}") };
    assert_eq!(summary(written), "Failed; a=Error(143) r0; PodFailed");
    // … then the sandbox …
    let pod = deleted(serde_json::to_value(written).unwrap());
    assert_eq!(step(Some(&pod), &known, at(6)), [PodAction::RemoveSandbox]);
    known.apply(Observation::SandboxRemoving);
    assert!(step(Some(&pod), &known, at(6)).is_empty());
    known.apply(Observation::SandboxRemoved);
    // … then the object; with finalizers it stays, and is not deleted again.
    assert_eq!(step(Some(&pod), &known, at(7)), [PodAction::FinalDelete]);
    known.apply(Observation::FinalDeleteDone);
    assert!(step(Some(&pod), &known, at(8)).is_empty());
    assert_eq!(step(None, &known, at(9)), [PodAction::Discard]);
}

#[test]
fn a_pod_deleted_before_it_ran() {
    let pod = pod("Never", &["a"], json!({"metadata": {"deletionTimestamp": "2023-11-14T22:13:50Z", "deletionGracePeriodSeconds": 30}}));
    let got = status(&pod, &Observed::new(at(0)), at(1));
    assert_eq!(summary(&got), "Failed; a=ContainerStatusUnknown(137) r0; PodFailed");
}

#[test]
fn a_pod_failed_by_someone_else_is_stopped_and_stays_failed() {
    let pod = pod("OnFailure", &["a"], json!({"status": {"phase": "Failed", "reason": "NodeLost"}}));
    let mut known = observed(vec![running("a", 0, 0)]);
    let actions = step(Some(&pod), &known, at(5));
    assert!(actions.contains(&PodAction::Terminate { container: "a".into(), attempt: 0, id: "u_a_0".into() }), "{actions:?}");
    known.apply(exited("a", 0, 0, 0, 6));
    let got = status(&pod, &known, at(6));
    assert_eq!((summary(&got).as_str(), got.reason.as_deref()), ("Failed; a=Completed(0) r0; PodFailed", Some("NodeLost")));
}

#[test]
fn patches_hold_what_changed() {
    let mut pod = pod("Never", &["a"], json!({}));
    let scheduled = json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": "2023-01-01T00:00:00Z"});
    pod.status = serde_json::from_value(json!({"phase": "Pending", "conditions": [scheduled]})).unwrap();
    let live = status(&pod, &observed(vec![running("a", 0, 0)]), at(5));
    let patch = status_patch(&pod, &live).unwrap();
    assert_eq!(patch["metadata"]["uid"], "u");
    let types: Vec<&str> = patch["status"]["conditions"].as_array().unwrap().iter().map(|c| c["type"].as_str().unwrap()).collect();
    assert!(!types.contains(&"PodScheduled"), "conditions of others are not sent: {types:?}");
    let order = patch["status"]["$setElementOrder/conditions"].as_array().unwrap();
    assert_eq!((&order[0]["type"], &order[4]["type"]), (&"PodReadyToStartContainers".into(), &"PodScheduled".into()));
    pod.status = Some(live.clone());
    assert_eq!(status_patch(&pod, &live), None);
    let later = status(&pod, &observed(vec![running("a", 0, 0)]), at(500));
    assert_eq!(status_patch(&pod, &later), None, "time alone changes nothing");
    let ended = status(&pod, &observed(vec![exited("a", 0, 0, 0, 6)]), at(7));
    let patch = status_patch(&pod, &ended).unwrap();
    let keys: Vec<_> = patch["status"].as_object().unwrap().keys().collect();
    assert_eq!(keys.len(), 3, "phase, conditions and containerStatuses: {keys:?}");
}
