//! Property tests for the Pod state machine. A simulated node executes its actions, injects
//! failures and restarts the agent.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{Pod, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_runtime::{ContainerState, ContainerStatus, Exit, SandboxStatus};
use proptest::prelude::*;
use serde_json::json;

use super::{
    action::PodAction,
    attempt::{AttemptState, HookState},
    clock_jump,
    observed::{ImageFailure, Observation, ObservedPod, SandboxState},
    patch::build_status_patch,
    probe::{ProbeKind, ProbeResult, ProbeThresholds},
    record::PodRecord,
    recovery::recover,
    spec::{self, Role},
    step::step,
};

const YEAR: i64 = 365 * 24 * 3600;

fn exit(code: i32, started_at: Option<Timestamp>, finished_at: Timestamp) -> Exit {
    Exit {
        exit_code: code,
        signal: None,
        oom_killed: false,
        start_error: None,
        lost: false,
        fault: None,
        started_at,
        finished_at,
        termination_message: String::new(),
        usage: Default::default(),
    }
}

/// Mirrors API validation: a container may not leave a terminated state that is final under its
/// restart policy.
fn assert_final_states_kept(pod: &Pod, new: &PodStatus) {
    let policy = pod.spec.as_ref().unwrap().restart_policy.as_deref().unwrap();
    let codes = |status: &PodStatus| -> Vec<Option<i32>> {
        status
            .container_statuses
            .iter()
            .flatten()
            .map(|container| Some(container.state.as_ref()?.terminated.as_ref()?.exit_code))
            .collect()
    };
    for (before, after) in pod.status.iter().flat_map(codes).zip(codes(new)) {
        let last =
            before.is_some_and(|code| policy == "Never" || (policy == "OnFailure" && code == 0));
        assert!(
            !last || after.is_some(),
            "container left its final terminated state: {:?} -> {new:?}",
            pod.status
        );
    }
}

/// The real state of the node and the API server, plus the agent's observed state.
struct World {
    now: Timestamp,
    pod: Option<Pod>,
    observed: ObservedPod,
    sandbox: bool,
    /// Containers that were actually created, by name and attempt.
    runs: BTreeMap<(String, u32), ContainerState>,
    in_flight: Vec<PodAction>,
    signalled: BTreeSet<(String, bool)>,
    terminal_phase: Option<String>,
    /// IDs of containers that received their stop signal. Each gets it once, even across agent
    /// restarts.
    stop_signalled: BTreeSet<String>,
    /// Completed hooks as (container ID, is `postStart`). Each completes once.
    completed_hooks: BTreeSet<(String, bool)>,
}

/// The container layout of a generated Pod.
#[derive(Debug, Clone, Copy, Default)]
struct PodLayout {
    containers: usize,
    init: usize,
    sidecars: usize,
    hooks: bool,
    probes: bool,
}

impl World {
    fn new(policy: &str, layout: PodLayout, deadline: Option<i64>) -> Self {
        let container = |name: String, role: Role| {
            let mut container = json!({"name": name, "image": "i"});
            if role == Role::Sidecar {
                container["restartPolicy"] = json!("Always");
            }
            if layout.hooks && role != Role::Init {
                container["lifecycle"] = json!({
                    "postStart": {"sleep": {"seconds": 1}},
                    "preStop": {"sleep": {"seconds": 1}},
                });
            }
            if layout.probes && role != Role::Init {
                container["startupProbe"] =
                    json!({"tcpSocket": {"port": 1}, "failureThreshold": 2});
                container["livenessProbe"] = json!({
                    "tcpSocket": {"port": 1},
                    "periodSeconds": 3,
                    "terminationGracePeriodSeconds": 5,
                });
                container["readinessProbe"] =
                    json!({"tcpSocket": {"port": 1}, "initialDelaySeconds": 2});
            }
            container
        };
        let list = |prefix: &str, count: usize, role: Role| {
            (0..count).map(|index| container(format!("{prefix}{index}"), role)).collect::<Vec<_>>()
        };
        let init = [list("i", layout.init, Role::Init), list("s", layout.sidecars, Role::Sidecar)]
            .concat();
        let pod = piecework_codec::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {
                "restartPolicy": policy,
                "containers": list("c", layout.containers, Role::App),
                "initContainers": init,
                "activeDeadlineSeconds": deadline,
                "terminationGracePeriodSeconds": 30,
            },
        }))
        .unwrap();
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        World {
            now,
            pod: Some(pod),
            observed: ObservedPod::new(now),
            sandbox: false,
            runs: BTreeMap::new(),
            in_flight: Vec::new(),
            signalled: BTreeSet::new(),
            terminal_phase: None,
            stop_signalled: BTreeSet::new(),
            completed_hooks: BTreeSet::new(),
        }
    }

    fn is_live(&self, container: &str) -> bool {
        self.runs.iter().any(|((name, _), state)| {
            name == container && matches!(state, ContainerState::Running { .. })
        })
    }

    /// Runs `step`, checks the invariants and starts the actions. Returns the requested wake-up
    /// time.
    fn act(&mut self) -> Option<Timestamp> {
        let mut wake = None;
        clock_jump::adjust(&mut self.observed, self.now);
        for action in step(self.pod.as_ref(), &self.observed, self.now) {
            match &action {
                PodAction::WakeAt(time) => {
                    assert!(*time > self.now, "a wake-up in the past would spin");
                    assert!(
                        time.duration_since(self.now).as_secs() < 3600,
                        "wake-up is too far away after a clock jump"
                    );
                    wake = Some(*time);
                    continue;
                }
                PodAction::StartContainer { container, attempt } => {
                    let pod = self.pod.as_ref().expect("started a container of a removed Pod");
                    assert!(
                        !spec::is_deleted(pod) && !spec::has_terminated(pod),
                        "started a container of a deleted or finished Pod"
                    );
                    assert!(!self.is_live(container), "two live attempts of one container");
                    assert!(
                        !self.runs.contains_key(&(container.clone(), *attempt)),
                        "attempt created twice"
                    );
                    assert!(!self.in_flight.contains(&action), "start requested twice");
                    let id = format!("{container}_{attempt}");
                    self.observed.apply(Observation::Starting {
                        container: container.clone(),
                        attempt: *attempt,
                        id,
                    });
                }
                PodAction::BeginStop => {
                    self.observed.apply(Observation::StopBegan { at: self.now });
                    continue;
                }
                PodAction::EndGraceAt(at) => {
                    assert!(
                        self.observed.grace_ends_at.is_none_or(|before| *at < before),
                        "grace period was extended"
                    );
                    self.observed.apply(Observation::GraceEnds { at: *at });
                    continue;
                }
                PodAction::BeginTermination { container, attempt, own_grace_seconds, .. } => {
                    let container = container.clone();
                    let attempt = *attempt;
                    let own_grace_seconds = *own_grace_seconds;
                    self.observed.apply(Observation::TerminationBegan {
                        container,
                        attempt,
                        own_grace_seconds,
                        at: self.now,
                    });
                    continue;
                }
                PodAction::RunPostStart { container, attempt, .. } => {
                    assert!(self.is_live(container), "hook requested for a stopped container");
                    self.observed.apply(Observation::PostStart {
                        container: container.clone(),
                        attempt: *attempt,
                        hook: HookState::Running,
                    });
                }
                PodAction::RunPreStop { container, attempt, .. } => {
                    self.observed.apply(Observation::PreStop {
                        container: container.clone(),
                        attempt: *attempt,
                        hook: HookState::Running,
                    });
                }
                PodAction::Probe { container, attempt, kind, .. } => {
                    let container = container.clone();
                    let attempt = *attempt;
                    let kind = *kind;
                    self.observed.apply(Observation::ProbeBegan {
                        container,
                        attempt,
                        kind,
                        at: self.now,
                    });
                }
                PodAction::CreateSandbox => self.observed.apply(Observation::SandboxCreating),
                PodAction::RemoveSandbox => self.observed.apply(Observation::SandboxRemoving),
                PodAction::PullImage { container } => {
                    self.observed.apply(Observation::ImagePulling { container: container.clone() })
                }
                PodAction::Discard => self.observed.apply(Observation::Discarded),
                PodAction::Terminate { container, id, .. }
                | PodAction::Kill { container, id, .. } => {
                    let kill = matches!(action, PodAction::Kill { .. });
                    if !self.signalled.insert((id.clone(), kill)) {
                        continue;
                    }
                    // Checked at the decision: the clock may be set back before the signal arrives.
                    if !kill {
                        self.assert_sidecar_order(container);
                    }
                }
                // Like the worker, allow one write at a time.
                PodAction::UpdateStatus(_)
                    if self
                        .in_flight
                        .iter()
                        .any(|other| matches!(other, PodAction::UpdateStatus(_))) =>
                {
                    continue;
                }
                PodAction::FinalDelete if self.in_flight.contains(&action) => continue,
                _ => {}
            }
            self.in_flight.push(action);
        }
        for action in step(self.pod.as_ref(), &self.observed, self.now) {
            let gated = matches!(
                action,
                PodAction::WakeAt(_)
                    | PodAction::UpdateStatus(_)
                    | PodAction::FinalDelete
                    | PodAction::Terminate { .. }
                    | PodAction::Kill { .. }
            );
            assert!(gated, "in-flight action requested again: {action:?}");
        }
        wake
    }

    /// Completes one in-flight action.
    fn complete(&mut self, index: usize, succeeds: bool) {
        if self.in_flight.is_empty() {
            return;
        }
        let action = self.in_flight.remove(index % self.in_flight.len());
        let at = self.now;
        match action {
            PodAction::CreateSandbox if succeeds => {
                self.sandbox = true;
                self.observed.apply(Observation::SandboxReady {
                    ip: Some("10.0.0.1".into()),
                    created_at: at,
                });
            }
            PodAction::CreateSandbox => {
                self.observed.apply(Observation::SandboxFailed { message: "no".into(), at })
            }
            PodAction::RemoveSandbox if succeeds => {
                self.sandbox = false;
                self.observed.apply(Observation::SandboxRemoved);
                let live: Vec<(String, u32)> = self.runs.keys().cloned().collect();
                for (container, attempt) in live {
                    self.exit_container(&container, attempt, 137);
                }
            }
            PodAction::RemoveSandbox => {
                self.observed.apply(Observation::SandboxRemoveFailed { at })
            }
            PodAction::PullImage { container } if succeeds => {
                self.observed.apply(Observation::ImageReady { container })
            }
            PodAction::PullImage { container } if index.is_multiple_of(2) => {
                self.observed.apply(Observation::VolumeMissing {
                    container,
                    message: "no".into(),
                    at,
                });
            }
            PodAction::PullImage { container } => {
                self.observed.apply(Observation::ImageFailed {
                    container,
                    reason: ImageFailure::Pull,
                    message: "no".into(),
                    at,
                });
            }
            PodAction::StartContainer { container, attempt } if succeeds => {
                assert!(self.sandbox, "a container needs a sandbox");
                assert!(!self.is_live(&container), "two live attempts of one container");
                let state = ContainerState::Running { started_at: at };
                assert!(
                    self.runs.insert((container.clone(), attempt), state.clone()).is_none(),
                    "attempt ran twice"
                );
                self.observe_state(&container, attempt, state);
            }
            PodAction::StartContainer { container, attempt } => {
                let (reason, message) = if index.is_multiple_of(2) {
                    ("CreateContainerError", "no")
                } else {
                    (super::observed::CANCELLED, "")
                };
                self.observed.apply(Observation::StartFailed {
                    container,
                    attempt,
                    reason,
                    message: message.into(),
                    at,
                });
            }
            PodAction::RunPostStart { container, attempt, id } => {
                let hook = if succeeds { HookState::Done } else { HookState::Failed };
                if self.is_live(&container) {
                    assert!(self.completed_hooks.insert((id, true)), "completed hook ran again");
                }
                self.observed.apply(Observation::PostStart { container, attempt, hook });
            }
            PodAction::RunPreStop { container, attempt, id } => {
                let hook = if succeeds { HookState::Done } else { HookState::Failed };
                assert!(self.completed_hooks.insert((id, false)), "completed hook ran again");
                self.observed.apply(Observation::PreStop { container, attempt, hook });
            }
            PodAction::Probe { container, attempt, kind, .. } => {
                let result = if succeeds { ProbeResult::Success } else { ProbeResult::Failure };
                let failure = if kind == ProbeKind::Startup { 2 } else { 1 };
                let thresholds = ProbeThresholds { success: 1, failure };
                self.observed.apply(Observation::Probed {
                    container,
                    attempt,
                    kind,
                    result,
                    thresholds,
                    at,
                });
            }
            PodAction::Terminate { container, attempt, id } => {
                assert!(self.stop_signalled.insert(id), "stop signal sent twice");
                self.observed.apply(Observation::TerminateSent {
                    container: container.clone(),
                    attempt,
                    at,
                });
                if succeeds {
                    // Some processes exit with 0 on SIGTERM.
                    self.exit_container(
                        &container,
                        attempt,
                        if index.is_multiple_of(2) { 143 } else { 0 },
                    );
                }
            }
            PodAction::Kill { container, attempt, .. } => {
                self.observed.apply(Observation::KillSent {
                    container: container.clone(),
                    attempt,
                    at,
                });
                self.exit_container(&container, attempt, 137);
            }
            PodAction::UpdateStatus(status) => {
                if let Some(pod) = self.pod.as_mut().filter(|_| succeeds) {
                    assert_final_states_kept(pod, &status);
                    assert!(
                        !serde_json::json!(status).to_string().contains(r#""message":"""#),
                        "the server would drop it: {status:?}"
                    );
                    pod.status = Some(*status.clone());
                    assert_eq!(
                        build_status_patch(pod, &status),
                        None,
                        "a written status is not written again"
                    );
                    let phase = spec::phase(pod).to_owned();
                    if let Some(before) = &self.terminal_phase {
                        assert_eq!(*before, phase, "a terminal phase is final");
                    }
                    if spec::has_terminated(pod) {
                        assert!(
                            !self
                                .runs
                                .values()
                                .any(|state| matches!(state, ContainerState::Running { .. })),
                            "terminal while running"
                        );
                        self.terminal_phase = Some(phase);
                    }
                }
            }
            PodAction::FinalDelete if succeeds => {
                assert!(!self.sandbox, "Pod deleted before its sandbox was removed");
                assert!(self.terminal_phase.is_some(), "a Pod is terminal before it is removed");
                self.pod = None;
                self.observed.apply(Observation::FinalDeleteDone);
            }
            _ => {}
        }
    }

    /// Asserts that a sidecar is signalled only after the other containers exit, unless the grace
    /// period has expired.
    fn assert_sidecar_order(&self, container: &str) {
        let (Some(_), Some(deadline)) = (&self.pod, self.observed.grace_ends_at) else { return };
        let Some((_, attempt)) = self.observed.containers[container].running_attempt() else {
            return;
        };
        let alone = attempt
            .termination
            .as_ref()
            .is_some_and(|termination| termination.own_grace_seconds.is_some());
        if container.starts_with('s') && !alone && self.now < deadline {
            let others = |((name, _), state): (&(String, u32), &ContainerState)| {
                matches!(state, ContainerState::Running { .. })
                    && (!name.starts_with('s') || name.as_str() > container)
            };
            assert!(!self.runs.iter().any(others), "{container} was signalled too early");
        }
    }

    fn exit_container(&mut self, container: &str, attempt: u32, code: i32) {
        let Some(state) = self.runs.get_mut(&(container.to_owned(), attempt)) else { return };
        if let ContainerState::Running { started_at } = *state {
            *state = ContainerState::Exited(exit(code, Some(started_at), self.now));
            let state = state.clone();
            self.observe_state(container, attempt, state);
        }
    }

    /// Returns `true` if a non-sidecar container is running.
    fn has_running_workload(&self) -> bool {
        self.runs.iter().any(|((name, _), state)| {
            !name.starts_with('s') && matches!(state, ContainerState::Running { .. })
        })
    }

    fn exit_nth(&mut self, index: usize, code: i32) {
        let live: Vec<(String, u32)> = self
            .runs
            .iter()
            .filter(|(_, state)| matches!(state, ContainerState::Running { .. }))
            .map(|(key, _)| key.clone())
            .collect();
        if let Some((container, attempt)) = live.get(index % live.len().max(1)).cloned() {
            self.exit_container(&container, attempt, code);
        }
    }

    fn observe_state(&mut self, container: &str, attempt: u32, state: ContainerState) {
        let (container, id) = (container.to_owned(), format!("{container}_{attempt}"));
        self.observed.apply(Observation::State {
            container,
            attempt,
            id,
            image: "i".into(),
            image_id: "sha256:1".into(),
            state: AttemptState::from(state),
        });
    }

    fn delete(&mut self, grace: i64) {
        if let Some(pod) = &mut self.pod {
            if pod.metadata.deletion_timestamp.is_none() {
                pod.metadata.deletion_timestamp =
                    Some(Time(self.now.saturating_add(SignedDuration::from_secs(grace)).unwrap()));
            }
            let before = pod.metadata.deletion_grace_period_seconds.unwrap_or(i64::MAX);
            pod.metadata.deletion_grace_period_seconds = Some(grace.min(before));
        }
    }

    /// Drops all state that is not on disk. In-flight starts may or may not have taken effect.
    fn restart_agent(&mut self) {
        for action in std::mem::take(&mut self.in_flight) {
            if let PodAction::StartContainer { container, attempt } = action
                && attempt % 2 == 0
                && self.sandbox
            {
                self.runs
                    .insert((container, attempt), ContainerState::Running { started_at: self.now });
            }
        }
        let on_disk = self.sandbox.then(|| SandboxStatus {
            id: "u".into(),
            ip: Some("10.0.0.1".into()),
            created_at: self.now,
            containers: self
                .runs
                .iter()
                .map(|((name, attempt), state)| {
                    let id = format!("{name}_{attempt}");
                    let image = "i".into();
                    let image_id = "sha256:1".into();
                    (
                        id.clone(),
                        ContainerStatus {
                            id,
                            name: name.clone(),
                            attempt: *attempt,
                            image,
                            image_id,
                            state: state.clone(),
                        },
                    )
                })
                .collect(),
        });
        self.signalled.clear();
        let record = PodRecord::from_observed(&self.observed);
        let restored: PodRecord =
            serde_json::from_value(serde_json::to_value(&record).unwrap()).unwrap();
        assert_eq!(restored, record);
        self.observed = recover(self.pod.as_ref(), on_disk.as_ref(), &restored, self.now);
    }

    fn advance(&mut self, seconds: i64) {
        self.now = self.now.saturating_add(SignedDuration::from_secs(seconds)).unwrap();
    }
}

#[derive(Debug, Clone)]
enum Event {
    Complete { index: usize, succeeds: bool },
    Exit { index: usize, code: i32 },
    Delete { grace: i64 },
    ForceDelete,
    Advance(i64),
    RestartAgent,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => (0..8_usize, prop::bool::weighted(0.8)).prop_map(
            |(index, succeeds)| Event::Complete { index, succeeds }
        ),
        4 => (
            0..4_usize,
            prop_oneof![Just(0), Just(1), Just(137)]
        ).prop_map(|(index, code)| Event::Exit { index, code }),
        1 => (0..40_i64).prop_map(|grace| Event::Delete { grace }),
        1 => Just(Event::ForceDelete),
        4 => (1..400_i64).prop_map(Event::Advance),
        1 => Just(Event::Advance(-YEAR)),
        1 => Just(Event::RestartAgent),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_for_random_events(
        policy in prop_oneof![Just("Never"), Just("OnFailure"), Just("Always")],
        (containers, init, sidecars) in (1..4_usize, 0..3_usize, 0..3_usize),
        (hooks, probes) in any::<(bool, bool)>(),
        deadline in prop::option::of(1..2000_i64),
        events in prop::collection::vec(event(), 0..240),
        // Deletions before this event are skipped, so that enough runs reach probe failures and
        // restarts.
        first_delete in 0..240_usize,
        forced in prop::bool::weighted(0.2),
    ) {
        let mut world =
            World::new(policy, PodLayout { containers, init, sidecars, hooks, probes }, deadline);
        world.act();
        for (number, event) in events.into_iter().enumerate() {
            match event {
                Event::Delete { .. } | Event::ForceDelete if number < first_delete => {}
                Event::Complete { index, succeeds } => world.complete(index, succeeds),
                Event::Exit { index, code } => world.exit_nth(index, code),
                Event::Delete { grace } => world.delete(grace),
                Event::ForceDelete if forced => world.pod = None,
                Event::ForceDelete => {}
                // Skip backward jumps: they could undo an expired deadline.
                Event::Advance(..0) if deadline.is_some() => {}
                Event::Advance(seconds) => world.advance(seconds),
                Event::RestartAgent => world.restart_agent(),
            }
            world.act();
        }
        // From here on every action succeeds, so the deleted Pod must be cleaned up completely.
        world.delete(30);
        for _ in 0..600 {
            let wake = world.act();
            if !world.in_flight.is_empty() {
                world.complete(0, true);
            } else if let Some(wake) = wake {
                world.now = wake;
            } else {
                break;
            }
        }
        prop_assert!(world.pod.is_none(), "the Pod is gone");
        prop_assert!(
            !world.sandbox && !world.observed.live_attempts().any(|_| true),
            "nothing is left"
        );
        prop_assert!(
            world.observed.discarded
                && matches!(world.observed.sandbox, SandboxState::Removed | SandboxState::Absent)
        );
    }

    #[test]
    fn undisturbed_pod_finishes(
        containers in 1..4_usize,
        init in 0..3_usize,
        sidecars in 0..3_usize,
        codes in prop::collection::vec(0..2_i32, 12),
        never: bool
    ) {
        let layout = PodLayout { containers, init, sidecars, ..PodLayout::default() };
        let mut world = World::new(if never { "Never" } else { "OnFailure" }, layout, None);
        let mut codes = codes.into_iter();
        for _ in 0..400 {
            let wake = world.act();
            if !world.in_flight.is_empty() {
                world.complete(0, true);
            } else if world.has_running_workload() {
                world.exit_nth(0, codes.next().unwrap_or(0));
            } else if let Some(wake) = wake {
                world.now = wake;
            } else {
                break;
            }
        }
        prop_assert!(world.terminal_phase.is_some(), "terminal");
        prop_assert!(!world.sandbox, "its network and cgroups are released");
        prop_assert!(never || world.terminal_phase.as_deref() == Some("Succeeded"));
    }

    #[test]
    fn state_observations_commute(
        states in prop::collection::vec((0..2_usize, 0..3_u32, 0..3_u8), 1..12),
        order in prop::collection::vec(any::<u32>(), 12),
    ) {
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        let observations: Vec<Observation> = states
            .iter()
            .map(|(container, attempt, rank)| Observation::State {
                container: format!("c{container}"),
                attempt: *attempt,
                id: format!("c{container}_{attempt}"),
                image: "i".into(),
                image_id: "x".into(),
                state: match rank {
                    0 => AttemptState::Starting,
                    1 => AttemptState::Running { started_at: now },
                    _ => AttemptState::Exited(exit(0, Some(now), now)),
                },
            })
            .collect();
        let mut shuffled: Vec<(u32, Observation)> =
            observations.iter().cloned().enumerate().map(|(index, o)| (order[index], o)).collect();
        shuffled.sort_by_key(|(key, _)| *key);
        let mut one = ObservedPod::new(now);
        observations.into_iter().for_each(|o| one.apply(o));
        let mut other = ObservedPod::new(now);
        shuffled.into_iter().for_each(|(_, o)| other.apply(o));
        prop_assert_eq!(one, other);
    }
}
