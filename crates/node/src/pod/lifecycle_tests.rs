//! Tables of sidecars, probes, hooks, restart rules and terminations (spec/jobs.md 9.3, 9.4, 9.6).
#![allow(clippy::unwrap_used)]

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use serde_json::{Value, json};

use super::attempt::Hook;
use super::observed::{Observation, Observed};
use super::probe::{Answer, ProbeKind, Thresholds};
use super::record::Record;
use super::recovery::join;
use super::spec::{Policy, Role};
use super::status::status;
use super::status_tests::{at, exited, observed, pod, running, summary};
use super::step::{PodAction, Why, step};

/// One word an action: `start i`, `pre-stop a`, `term a`, `kill a`, `probe a Liveness`, `wake 5`, …; what only notes something, and status
/// writes, are left out.
fn words(pod: &Pod, known: &Observed, now: i64) -> Vec<String> {
    in_words(step(Some(pod), known, at(now)))
}

fn in_words(actions: Vec<PodAction>) -> Vec<String> {
    let word = |action| match action {
        PodAction::StartContainer { container, attempt: 0 } => Some(format!("start {container}")),
        PodAction::StartContainer { container, attempt } => Some(format!("restart {container} {attempt}")),
        PodAction::RunPostStart { container, .. } => Some(format!("post-start {container}")),
        PodAction::RunPreStop { container, .. } => Some(format!("pre-stop {container}")),
        PodAction::Terminate { container, .. } => Some(format!("term {container}")),
        PodAction::Kill { container, .. } => Some(format!("kill {container}")),
        PodAction::Probe { container, kind, .. } => Some(format!("probe {container} {}", kind.title())),
        PodAction::WakeAt(time) => Some(format!("wake {}", time.as_second() - at(0).as_second())),
        PodAction::BeginTermination { container, why, .. } if why != Why::PodStops => Some(format!("{why:?} {container}")),
        PodAction::RemoveSandbox => Some("remove".into()),
        _ => None,
    };
    actions.into_iter().filter_map(word).collect()
}

fn known(names: &[&str], observations: Vec<Observation>) -> Observed {
    let images = names.iter().map(|name| Observation::ImageReady { container: (*name).into() });
    observed(images.chain(observations).collect())
}

fn began(container: &str, own_grace_seconds: Option<i64>, time: i64) -> Observation {
    Observation::TerminationBegan { container: container.into(), attempt: 0, own_grace_seconds, at: at(time) }
}

fn term(container: &str, time: i64) -> Observation {
    Observation::TerminateSent { container: container.into(), attempt: 0, at: at(time) }
}

fn probed(container: &str, kind: ProbeKind, answer: Answer, time: i64) -> Observation {
    let thresholds = Thresholds { success: 1, failure: 1 };
    Observation::Probed { container: container.into(), attempt: 0, kind, answer, thresholds, at: at(time) }
}

fn sidecar(name: &str, extra: Value) -> Value {
    let mut value = json!({"name": name, "image": "busybox", "restartPolicy": "Always"});
    extra.as_object().unwrap().iter().for_each(|(key, entry)| value[key] = entry.clone());
    value
}

#[test]
fn sidecars_start_in_turn_and_stay() {
    let init = json!([sidecar("s", json!({"startupProbe": {"tcpSocket": {"port": 1}}})), {"name": "i", "image": "busybox"}, sidecar("t", json!({}))]);
    let pod = pod("Never", &["a"], json!({"initContainers": init}));
    let names = ["s", "i", "t", "a"];
    let started = |time| probed("s", ProbeKind::Startup, Answer::Success, time);
    let up = |more: Vec<Observation>| known(&names, [vec![running("s", 0, 0), started(1)], more].concat());
    let cases: Vec<(&str, Observed, Vec<&str>)> = vec![
        ("the first", known(&names, vec![]), vec!["start s"]),
        ("its startup probe holds the next back", known(&names, vec![running("s", 0, 0)]), vec!["probe s Startup"]),
        ("then the next", up(vec![]), vec!["start i"]),
        ("which has to end", up(vec![running("i", 0, 1)]), vec![]),
        ("another sidecar has only to run", up(vec![exited("i", 0, 0, 1, 2)]), vec!["start t"]),
        ("then the app", up(vec![exited("i", 0, 0, 1, 2), running("t", 0, 2)]), vec!["start a"]),
        (
            "a sidecar that ends is started again, also while another init container runs",
            known(&names, vec![exited("s", 0, 0, 0, 1), running("i", 0, 1)]),
            vec!["restart s 1"],
        ),
        ("and beside the app", up(vec![exited("i", 0, 0, 1, 2), exited("t", 0, 1, 2, 3), running("a", 0, 3)]), vec!["restart t 1"]),
    ];
    for (what, known, wanted) in cases {
        assert_eq!(words(&pod, &known, 5), wanted, "{what}");
    }
}

#[test]
fn sidecars_end_after_the_app_in_reverse_order() {
    let init = json!([sidecar("s", json!({})), sidecar("t", json!({}))]);
    let pod = pod("Never", &["a"], json!({"initContainers": init, "terminationGracePeriodSeconds": 30}));
    let mut known = known(&["s", "t", "a"], vec![running("s", 0, 0), running("t", 0, 0), exited("a", 0, 0, 0, 9)]);
    let now = status(&pod, &known, at(10));
    assert_eq!(summary(&now), "Running; a=Completed(0) r0; ContainersNotReady", "not over while they run");
    assert_eq!(words(&pod, &known, 10), ["term t", "wake 40"]);
    known.apply(Observation::StopBegan { at: at(10) });
    known.apply(began("t", None, 10));
    known.apply(term("t", 10));
    assert_eq!(words(&pod, &known, 11), ["wake 40"]);
    known.apply(exited("t", 0, 143, 0, 12));
    assert_eq!(words(&pod, &known, 12), ["term s"]);
    known.apply(began("s", None, 12));
    known.apply(term("s", 12));
    assert_eq!(words(&pod, &known, 40), ["kill s"], "one grace period for all");
    known.apply(exited("s", 0, 137, 0, 41));
    let over = status(&pod, &known, at(41));
    assert_eq!(summary(&over), "Succeeded; a=Completed(0) r0; PodCompleted", "exit codes of sidecars decide nothing");
}

#[test]
fn a_sidecar_without_its_turn_gets_a_moment_after_the_grace_period() {
    let deletion = json!({"deletionTimestamp": "2023-11-14T22:13:50Z", "deletionGracePeriodSeconds": 10});
    let pod = pod("Never", &["a"], json!({"metadata": deletion, "initContainers": [sidecar("s", json!({}))]}));
    let mut known = known(&["s", "a"], vec![running("s", 0, 0), running("a", 0, 0)]);
    assert_eq!(words(&pod, &known, 20), ["term a", "wake 30"]);
    known.apply(Observation::StopBegan { at: at(20) });
    known.apply(began("a", None, 20));
    known.apply(term("a", 20));
    assert_eq!(words(&pod, &known, 30), ["kill a", "term s"]);
    known.apply(exited("a", 0, 137, 0, 30));
    known.apply(began("s", None, 30));
    known.apply(term("s", 30));
    assert_eq!(words(&pod, &known, 31), ["wake 32"]);
    assert_eq!(words(&pod, &known, 32), ["kill s"]);
}

/// Does what only notes something, and sends stop signals at once.
fn follow(pod: Option<&Pod>, known: &mut Observed, now: i64) -> Vec<String> {
    let actions = step(pod, known, at(now));
    for action in &actions {
        match action {
            PodAction::BeginStop => known.apply(Observation::StopBegan { at: at(now) }),
            PodAction::EndGraceAt(time) => known.apply(Observation::GraceEnds { at: *time }),
            PodAction::BeginTermination { container, .. } => known.apply(began(container, None, now)),
            PodAction::Terminate { container, .. } => known.apply(term(container, now)),
            _ => {}
        }
    }
    in_words(actions)
}

fn deleted(own_grace: i64, grace: i64) -> Pod {
    let deletion = json!({"deletionTimestamp": "2023-11-14T22:13:50Z", "deletionGracePeriodSeconds": grace});
    pod("Never", &["a"], json!({"metadata": deletion, "terminationGracePeriodSeconds": own_grace}))
}

#[test]
fn a_second_wish_to_stop_counts_from_then_and_can_only_shorten() {
    // (grace of the deletion that comes 100 s after the Pod's deadline, what follows)
    for (grace, expected) in [(30, "wake 140"), (1, "wake 111"), (0, "kill a"), (250, "wake 310"), (600, "wake 310")] {
        let late = pod("Never", &["a"], json!({"activeDeadlineSeconds": 10, "terminationGracePeriodSeconds": 300}));
        let mut known = known(&["a"], vec![running("a", 0, 0)]);
        assert_eq!(follow(Some(&late), &mut known, 10), ["term a"]);
        assert_eq!(follow(Some(&late), &mut known, 11), ["wake 310"]);
        assert_eq!(follow(Some(&deleted(300, grace)), &mut known, 110), [expected], "{grace}");
        let record = Record::of(&known);
        let mut restarted = observed(vec![running("a", 0, 0)]);
        record.restore(&mut restarted);
        assert_eq!(restarted.grace_ends_at, known.grace_ends_at);
    }
}

#[test]
fn a_start_that_hangs_keeps_no_other_container_of_a_pod_that_is_gone() {
    let starting = Observation::Starting { container: "b".into(), attempt: 0, id: "b".into() };
    let mut known = known(&["a", "b"], vec![running("a", 0, 0), starting]);
    assert_eq!(follow(None, &mut known, 5), ["term a", "wake 7"]);
    assert_eq!(follow(None, &mut known, 7), ["kill a"]);
}

#[test]
fn every_container_has_two_seconds_after_its_stop_signal() {
    let live = known(&["a"], vec![running("a", 0, 0)]);
    for grace in [0, 1] {
        let (pod, mut known) = (deleted(grace, grace), live.clone());
        assert_eq!([5, 6, 7].map(|now| follow(Some(&pod), &mut known, now).join(" ")), ["term a", "wake 7", "kill a"]);
    }
    let (kept, mut known) = (deleted(30, 0), live.clone());
    assert_eq!(follow(Some(&kept), &mut known, 5), ["term a"]);
    assert_eq!(follow(Some(&kept), &mut known, 6), ["wake 7"]);
    assert_eq!(follow(None, &mut known.clone(), 6), ["wake 7"], "its finalizer goes meanwhile");
    assert_eq!(follow(Some(&kept), &mut known, 7), ["kill a"]);

    let mut known = live;
    assert_eq!(follow(None, &mut known, 5), ["term a", "wake 7"], "also when no finalizer keeps the object");
    assert_eq!(follow(None, &mut known, 6), ["wake 7"]);
    assert_eq!(follow(None, &mut known, 7), ["remove"]);
    known.apply(exited("a", 0, 143, 0, 6));
    assert_eq!(follow(None, &mut known, 6), ["remove"], "nobody waits for what has ended");
}

#[test]
fn an_init_container_that_failed_for_good_ends_sidecars_too() {
    let init = json!([sidecar("s", json!({})), {"name": "i", "image": "busybox"}]);
    let pod = pod("Never", &["a"], json!({"initContainers": init}));
    let known = known(&["s", "i", "a"], vec![running("s", 0, 0), exited("i", 0, 3, 0, 1)]);
    assert_eq!(words(&pod, &known, 2), ["term s"]);
    assert_eq!(summary(&status(&pod, &known, at(2))), "Pending; a=PodInitializing r0; ContainersNotReady");
}

#[test]
fn readiness_of_containers_and_of_the_pod() {
    let probe = json!({"readinessProbe": {"tcpSocket": {"port": 1}}});
    let mut pod =
        pod("Never", &["a"], json!({"initContainers": [sidecar("s", probe)], "readinessGates": [{"conditionType": "example.com/ok"}]}));
    let condition = |pod: &Pod, known: &Observed, name: &str| {
        let status = status(pod, known, at(5));
        let found = status.conditions.unwrap().into_iter().find(|condition| condition.type_ == name).unwrap();
        format!("{} {}", found.status, found.message.unwrap_or_default())
    };
    let mut known = known(&["s", "a"], vec![running("s", 0, 0), running("a", 0, 0)]);
    assert_eq!(condition(&pod, &known, "ContainersReady"), "False containers with unready status: [s]");
    assert_eq!(condition(&pod, &known, "Initialized"), "True ");
    known.apply(probed("s", ProbeKind::Readiness, Answer::Success, 1));
    assert_eq!(condition(&pod, &known, "ContainersReady"), "True ");
    assert_eq!(condition(&pod, &known, "Ready"), "False corresponding condition of pod readiness gate \"example.com/ok\" does not exist.");
    pod.status = serde_json::from_value(json!({"conditions": [{"type": "example.com/ok", "status": "True"}]})).unwrap();
    assert_eq!(condition(&pod, &known, "Ready"), "True ");
    known.apply(probed("s", ProbeKind::Readiness, Answer::Failure, 11));
    assert_eq!(condition(&pod, &known, "Ready"), "False containers with unready status: [s]");
}

#[test]
fn a_failed_liveness_probe_ends_the_container_and_its_policy_decides_the_rest() {
    let extra = json!({"containers": [{"name": "a", "image": "busybox",
        "livenessProbe": {"tcpSocket": {"port": 1}, "terminationGracePeriodSeconds": 3}, "lifecycle": {"preStop": {"sleep": {"seconds": 1}}}}]});
    for (policy, code, wanted) in
        [("OnFailure", 0, "restart a 1"), ("OnFailure", 143, "restart a 1"), ("Always", 0, "restart a 1"), ("Never", 143, "")]
    {
        let pod = pod(policy, &["a"], extra.clone());
        let mut known = known(&["a"], vec![running("a", 0, 0)]);
        assert_eq!(words(&pod, &known, 1), ["probe a Liveness"]);
        known.apply(probed("a", ProbeKind::Liveness, Answer::Failure, 2));
        assert_eq!(words(&pod, &known, 2), ["LivenessFailed a", "pre-stop a", "wake 5"]);
        known.apply(began("a", Some(3), 2));
        known.apply(Observation::PreStop { container: "a".into(), attempt: 0, hook: Hook::Running });
        assert_eq!(words(&pod, &known, 3), ["wake 5"]);
        known.apply(Observation::PreStop { container: "a".into(), attempt: 0, hook: Hook::Done });
        assert_eq!(words(&pod, &known, 4), ["term a"]);
        known.apply(term("a", 4));
        assert_eq!(words(&pod, &known, 5), ["wake 6"], "two seconds after a late signal");
        assert_eq!(words(&pod, &known, 6), ["kill a"]);
        known.apply(exited("a", 0, code, 0, 6));
        known.apply(Observation::ImageReady { container: "a".into() });
        assert_eq!(words(&pod, &known, 7).first().map_or("", String::as_str), wanted, "{policy} {code}");
        // The API server would never let it run again after it was told as completed.
        let state = status(&pod, &known, at(7)).container_statuses.unwrap().remove(0).state.unwrap();
        assert_eq!(state.terminated.is_none(), (policy, code) == ("OnFailure", 0), "{policy} {code}");
    }
}

#[test]
fn no_probe_ends_a_container_in_its_first_period() {
    let probe = json!({"tcpSocket": {"port": 1}, "periodSeconds": 5});
    let container: Container = piecework_codec::from_value(json!({"name": "a", "startupProbe": probe, "readinessProbe": probe})).unwrap();
    let known = known(&["a"], vec![running("a", 0, 10)]);
    for (kind, now, counts) in [(ProbeKind::Startup, 14, false), (ProbeKind::Startup, 15, true), (ProbeKind::Readiness, 10, true)] {
        assert_eq!(super::probe::may_fail(&container, &known.containers["a"].attempts[&0], kind, at(now)), counts, "{kind:?} {now}");
    }
}

#[test]
fn the_first_period_of_a_probe_follows_its_initial_delay() {
    let probe = json!({"tcpSocket": {"port": 1}, "periodSeconds": 5, "initialDelaySeconds": 20});
    let container: Container = piecework_codec::from_value(json!({"name": "a", "livenessProbe": probe})).unwrap();
    let known = known(&["a"], vec![running("a", 0, 0)]);
    let counts = |now| super::probe::may_fail(&container, &known.containers["a"].attempts[&0], ProbeKind::Liveness, at(now));
    assert_eq!([20, 25].map(counts), [false, true]);
}

#[test]
fn a_pod_past_its_deadline_says_so_however_it_ends() {
    let init = json!({"activeDeadlineSeconds": 5, "initContainers": [{"name": "i", "image": "none"}, {"name": "j", "image": "none"}]});
    let statuses = status(&pod("Never", &["a"], init), &known(&[], vec![]), at(9)).init_container_statuses.unwrap();
    let codes: Vec<Option<i32>> = statuses.into_iter().map(|status| Some(status.state?.terminated?.exit_code)).collect();
    assert_eq!(codes, [Some(137), None]);

    let mut deleted = pod("Never", &["a"], json!({"activeDeadlineSeconds": 5}));
    deleted.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(30)));
    for (ended, reason) in [(4, None), (15, Some("DeadlineExceeded"))] {
        assert_eq!(status(&deleted, &known(&["a"], vec![exited("a", 0, 0, 0, ended)]), at(16)).reason.as_deref(), reason);
    }
}

#[test]
fn post_start_hooks_come_before_everything_else_of_a_container() {
    let hooked = json!({"name": "a", "image": "busybox", "lifecycle": {"postStart": {"sleep": {"seconds": 1}}}, "livenessProbe": {"tcpSocket": {"port": 1}}});
    let pod = pod("Never", &["a"], json!({"containers": [hooked, {"name": "b", "image": "busybox"}]}));
    let mut known = known(&["a", "b"], vec![]);
    assert_eq!(words(&pod, &known, 1), ["start a"], "the next container waits for the hook");
    let mut refused = known.clone();
    let (reason, message) = ("CreateContainerConfigError", String::new());
    refused.apply(Observation::Starting { container: "a".into(), attempt: 0, id: "u_a_0".into() });
    refused.apply(Observation::StartRefused { container: "a".into(), attempt: 0, reason, message, at: at(1) });
    assert!(words(&pod, &refused, 1).contains(&"start b".to_owned()), "but not for a container that cannot be made");
    known.apply(running("a", 0, 1));
    assert_eq!(words(&pod, &known, 1), ["post-start a"]);
    let hook = |hook| Observation::PostStart { container: "a".into(), attempt: 0, hook };
    known.apply(hook(Hook::Running));
    assert_eq!(words(&pod, &known, 1), Vec::<String>::new());
    assert_eq!(summary(&status(&pod, &known, at(1))), "Pending; a=ContainerCreating r0, b=ContainerCreating r0; ContainersNotReady");
    let mut failed = known.clone();
    known.apply(hook(Hook::Done));
    assert_eq!(words(&pod, &known, 2), ["start b", "probe a Liveness"]);
    failed.apply(hook(Hook::Failed));
    assert_eq!(words(&pod, &failed, 2), ["start b", "PostStartFailed a", "term a"]);
}

#[test]
fn restart_rules_override_policies() {
    let rule = |operator: &str, values: Value| json!([{"action": "Restart", "exitCodes": {"operator": operator, "values": values}}]);
    // the Pod's policy, the container's policy and rules, exit code, what happens
    let cases = [
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rule("In", json!([42]))}), 42, "restart"),
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rule("In", json!([42]))}), 1, "Failed"),
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rule("NotIn", json!([0, 3]))}), 1, "restart"),
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rule("NotIn", json!([0, 3]))}), 3, "Failed"),
        ("Never", json!({"restartPolicy": "OnFailure"}), 1, "restart"),
        ("OnFailure", json!({"restartPolicy": "Never"}), 1, "Failed"),
        ("Always", json!({"restartPolicy": "Never"}), 0, "Succeeded"),
        ("Never", json!({"restartPolicy": "Always"}), 0, "restart"),
    ];
    for (policy, extra, code, wanted) in cases {
        let mut container = json!({"name": "a", "image": "busybox"});
        extra.as_object().unwrap().iter().for_each(|(key, value)| container[key] = value.clone());
        let pod = pod(policy, &["a"], json!({"containers": [container]}));
        let known = known(&["a"], vec![exited("a", 0, code, 0, 1)]);
        let got = match words(&pod, &known, 2).first() {
            Some(word) if word == "restart a 1" => "restart".to_owned(),
            _ => status(&pod, &known, at(2)).phase.unwrap(),
        };
        assert_eq!(got, wanted, "{policy} {extra} {code}");
    }
    // An init container that has succeeded is done, whatever its rules say of the code.
    let container: Container = piecework_codec::from_value(json!({"name": "i", "restartPolicyRules": rule("NotIn", json!([1]))})).unwrap();
    let spec = PodSpec { restart_policy: Some("Never".into()), ..PodSpec::default() };
    let restarts = |role, code| Policy::of(&spec, role, &container).restarts(code);
    assert_eq!((restarts(Role::Init, 0), restarts(Role::Init, 2), restarts(Role::App, 0)), (false, true, true));
}

#[test]
fn a_termination_goes_on_where_a_restarted_agent_left_it() {
    let deletion = json!({"deletionTimestamp": "2023-11-14T22:13:50Z", "deletionGracePeriodSeconds": 10});
    let hooked = json!([{"name": "a", "image": "busybox", "lifecycle": {"preStop": {"sleep": {"seconds": 1}}}}]);
    let pod = pod("Never", &["a"], json!({"metadata": deletion, "containers": hooked}));
    let mut known = known(&["a"], vec![running("a", 0, 0), Observation::StopBegan { at: at(20) }, began("a", None, 20)]);
    let restarted = |known: &Observed, now: i64| {
        let record: Record = serde_json::from_value(serde_json::to_value(Record::of(known)).unwrap()).unwrap();
        let mut again = join(Some(&pod), None, &Record::default(), at(now));
        again.sandbox = known.sandbox.clone();
        again.apply(running("a", 0, 0));
        record.restore(&mut again);
        again
    };
    known.apply(Observation::PreStop { container: "a".into(), attempt: 0, hook: Hook::Running });
    assert_eq!(words(&pod, &restarted(&known, 22), 22), ["pre-stop a", "wake 30"], "a hook that was cut off runs again");
    known.apply(Observation::PreStop { container: "a".into(), attempt: 0, hook: Hook::Done });
    assert_eq!(words(&pod, &restarted(&known, 24), 24), ["term a"], "one that is over does not");
    known.apply(term("a", 24));
    assert_eq!(words(&pod, &restarted(&known, 29), 29), ["wake 30"], "no second signal, and the grace period does not begin anew");
    assert_eq!(words(&pod, &restarted(&known, 30), 30), ["kill a"]);
}
