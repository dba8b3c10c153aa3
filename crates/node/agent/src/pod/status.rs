//! Computes a Pod's status from its observed state (spec/jobs.md 9.1-9.5).
//!
//! A terminal phase and the terminated container states of a terminal Pod are final. Fields written
//! by other components are preserved.

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Container, ContainerStatus, HostIP, Pod, PodIP, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_batch_api::{
    attempts::{INTERRUPTED_CONDITION, is_command},
    items::batch::PROGRESS_CONDITION,
};

use super::{
    condition::{self, ConditionUpdate},
    container_status::{PodContext, RestartStatus, build_container_status, shorten_messages},
    devices, fault, initialization, interruption,
    observed::{ObservedPod, SandboxState},
    outcome::{self, PodOutcome, StopReason},
    resources,
    spec::{self, EffectiveRestartPolicy, Role},
};
use crate::limits::POD_MESSAGES_BYTES;

/// Computes the status that the Pod should have.
pub fn compute_status(pod: &Pod, observed: &ObservedPod, now: Timestamp) -> PodStatus {
    let empty_status = PodStatus::default();
    let old = pod.status.as_ref().unwrap_or(&empty_status);
    let Some(pod_spec) = pod.spec.as_ref() else { return old.clone() };
    let terminal = spec::has_terminated(pod);
    let stop = outcome::find_stop_reason(pod, observed, now);
    let outcome = if terminal { None } else { outcome::compute_final_outcome(pod, observed, now) };
    let finished = terminal || outcome.is_some();
    let rejected = matches!(stop, Some(StopReason::Rejected(_)));

    let mut new = old.clone();
    new.phase = Some(compute_phase(pod, pod_spec, observed, outcome.as_ref()));
    if let Some((reason, outcome)) =
        outcome.as_ref().and_then(|outcome| Some((outcome.reason.clone()?, outcome)))
    {
        new.reason = Some(reason);
        new.message.clone_from(&outcome.message);
    }
    new.start_time = Some(Time(spec::start_time(pod, observed.accepted_at)));
    new.host_ip = Some(observed.host_ip.to_string());
    new.host_ips = Some(vec![HostIP { ip: observed.host_ip.to_string() }]);
    new.observed_generation = pod.metadata.generation.or(old.observed_generation);
    if new.qos_class.is_none() {
        new.qos_class = Some(resources::compute_qos_class(pod_spec).as_str().to_owned());
    }
    if let Some(ip) = pod_ip(pod_spec, observed) {
        new.pod_ips = Some(vec![PodIP { ip: ip.clone() }]);
        new.pod_ip = Some(ip);
    }
    // A rejected Pod has no container statuses, and those of a Pod that finished before this agent
    // started are already complete.
    let reported = rejected || (terminal && observed.containers.is_empty());
    if !reported {
        let display_name = spec::display_name(pod);
        let completed_init = initialization::count_completed(pod_spec, observed);
        let init = spec::init_containers(pod_spec);
        let live = observed.live_attempts().next().is_some();
        // If the Pod was stopped, containers that never ran are reported as lost. Those behind an
        // unfinished init container stay waiting.
        let stopped = finished && !live && stop.is_some();
        // As upstream, the first init container is always reported as terminated.
        let is_final = |container: &Container| {
            stopped && (completed_init == init.len() || init[0].name == container.name)
        };
        let restart = match stop {
            None | Some(StopReason::HostShutdown) => RestartStatus::Pending,
            Some(StopReason::Deadline | StopReason::Evicted) if finished => RestartStatus::Lost,
            Some(StopReason::Deadline | StopReason::Evicted) => RestartStatus::Pending,
            Some(_) => RestartStatus::Cancelled,
        };
        let build = |role: Role, container: &Container, list: Option<&Vec<ContainerStatus>>| {
            let context = PodContext {
                policy: EffectiveRestartPolicy::new(pod_spec, role, container),
                pod: &display_name,
                initializing: !init.is_empty(),
                restart,
                stopping_since: observed
                    .stopping_since
                    .filter(|_| stop != Some(StopReason::HostShutdown)),
                finished: is_final(container),
                now,
            };
            find_final_container_status(list, &container.name, terminal).unwrap_or_else(|| {
                let name = &container.name;
                let mut status =
                    build_container_status(container, observed.containers.get(name), context);
                status.allocated_resources_status =
                    devices::build_status(pod_spec, name, &observed.devices);
                status
            })
        };
        let init_statuses: Vec<ContainerStatus> = init
            .iter()
            .map(|container| {
                let role = spec::init_role(container);
                let mut status = build(role, container, old.init_container_statuses.as_ref());
                if role == Role::Init {
                    let terminated =
                        status.state.as_ref().and_then(|state| state.terminated.as_ref());
                    status.ready = terminated.is_some_and(|terminated| terminated.exit_code == 0);
                }
                status
            })
            .collect();
        new.init_container_statuses = (!init_statuses.is_empty()).then_some(init_statuses);
        let app = |container| build(Role::App, container, old.container_statuses.as_ref());
        let mut statuses: Vec<ContainerStatus> = pod_spec.containers.iter().map(app).collect();
        // As upstream: init containers in their order, the others by name.
        statuses.sort_by(|left, right| left.name.cmp(&right.name));
        new.container_statuses = Some(statuses);
        let ephemeral: Vec<ContainerStatus> = spec::ephemeral_containers(pod_spec)
            .map(|(container, _)| {
                let status =
                    build(Role::Ephemeral, &container, old.ephemeral_container_statuses.as_ref());
                // Ephemeral containers have no readiness.
                ContainerStatus { ready: false, started: None, ..status }
            })
            .collect();
        let share =
            POD_MESSAGES_BYTES / (init.len() + pod_spec.containers.len() + ephemeral.len()).max(1);
        new.ephemeral_container_statuses = (!ephemeral.is_empty()).then_some(ephemeral);
        let lists = [
            &mut new.init_container_statuses,
            &mut new.container_statuses,
            &mut new.ephemeral_container_statuses,
        ];
        let all_statuses = lists.into_iter().flatten().flatten();
        all_statuses.for_each(|status| shorten_messages(status, share));
    }
    let mut updates = build_condition_updates(pod_spec, observed, &new, old);
    if outcome.as_ref().is_some_and(|outcome| !outcome.succeeded)
        && observed.evicted.is_none()
        && updates.iter().all(|update| update.type_ != "DisruptionTarget")
        && let Some(fault) = fault::find_in_pod(pod, observed)
    {
        let reason = Some(fault.reason);
        let message = Some(fault.message);
        updates.push(ConditionUpdate {
            reason,
            message,
            ..ConditionUpdate::new_true("DisruptionTarget")
        });
    }
    if let Some(progress) = observed.batch_progress.as_ref().filter(|_| !terminal) {
        let message = Some(progress.to_string());
        updates.push(ConditionUpdate { message, ..ConditionUpdate::new_true(PROGRESS_CONDITION) });
    }
    if is_command(&pod.metadata) && outcome.as_ref().is_some_and(|outcome| !outcome.succeeded) {
        let status = interruption::is_interrupted(pod, observed);
        updates
            .push(ConditionUpdate { status, ..ConditionUpdate::new_true(INTERRUPTED_CONDITION) });
    }
    let existing = new.conditions.take().unwrap_or_default();
    new.conditions = Some(condition::merge(existing, updates, pod.metadata.generation, now));
    new
}

/// The terminated state of a container of a terminal Pod is never rewritten.
fn find_final_container_status(
    list: Option<&Vec<ContainerStatus>>,
    name: &str,
    terminal: bool,
) -> Option<ContainerStatus> {
    let existing = list?.iter().find(|status| status.name == name)?;
    (terminal && existing.state.as_ref()?.terminated.is_some()).then(|| existing.clone())
}

fn compute_phase(
    pod: &Pod,
    pod_spec: &PodSpec,
    observed: &ObservedPod,
    outcome: Option<&PodOutcome>,
) -> String {
    if spec::has_terminated(pod) {
        return spec::phase(pod).to_owned();
    }
    let phase = match outcome {
        Some(outcome) if outcome.succeeded => "Succeeded",
        Some(_) => "Failed",
        // A Pod leaves Pending permanently once every app container has been created.
        None if spec::phase(pod) == "Running" => "Running",
        None => {
            let was_created = |container: &Container| {
                let newest = observed
                    .containers
                    .get(&container.name)
                    .and_then(|existing| existing.newest_attempt());
                newest.is_some_and(|(_, attempt)| {
                    !attempt.is_live() || attempt.has_passed_post_start(container)
                })
            };
            if pod_spec.containers.iter().all(was_created) { "Running" } else { "Pending" }
        }
    };
    phase.to_owned()
}

fn pod_ip(pod_spec: &PodSpec, observed: &ObservedPod) -> Option<String> {
    let SandboxState::Ready { ip, .. } = &observed.sandbox else { return None };
    if pod_spec.host_network == Some(true) {
        Some(observed.host_ip.to_string())
    } else {
        ip.clone()
    }
}

fn build_condition_updates(
    pod_spec: &PodSpec,
    observed: &ObservedPod,
    new: &PodStatus,
    old: &PodStatus,
) -> Vec<ConditionUpdate> {
    let phase = new.phase.as_deref().unwrap_or_default();
    let terminal_reason = match phase {
        "Succeeded" => Some("PodCompleted"),
        "Failed" => Some("PodFailed"),
        _ => None,
    };
    let live = observed.live_attempts().any(|(_, _, attempt)| attempt.running_since().is_some());
    let sandbox_up = matches!(observed.sandbox, SandboxState::Ready { .. })
        && (terminal_reason.is_none() || live);
    let ready_to_start = ConditionUpdate {
        type_: "PodReadyToStartContainers",
        status: sandbox_up,
        reason: None,
        message: None,
    };

    let is_sidecar = |name: &str| {
        spec::init_containers(pod_spec)
            .iter()
            .any(|existing| existing.name == name && spec::init_role(existing) == Role::Sidecar)
    };
    let init_statuses = new.init_container_statuses.as_deref().unwrap_or_default();
    let reported = init_statuses.len() == spec::init_containers(pod_spec).len();
    let is_done = |status: &&ContainerStatus| {
        if is_sidecar(&status.name) { status.started == Some(true) } else { status.ready }
    };
    let unfinished: Vec<&str> = init_statuses
        .iter()
        .filter(|status| !is_done(status))
        .map(|status| status.name.as_str())
        .collect();
    let init = if initialization::is_complete(pod_spec, observed)
        || (unfinished.is_empty() && reported)
        || terminal_reason == Some("PodCompleted")
    {
        ConditionUpdate {
            reason: terminal_reason.filter(|reason| *reason == "PodCompleted"),
            ..ConditionUpdate::new_true("Initialized")
        }
    } else {
        let message = format!("containers with incomplete status: [{}]", unfinished.join(" "));
        ConditionUpdate::new_false("Initialized", "ContainersNotInitialized", Some(message))
    };

    let is_ready = |name: &str| {
        let mut statuses = init_statuses.iter().chain(new.container_statuses.iter().flatten());
        statuses.find(|status| status.name == name).is_none_or(|status| status.ready)
    };
    let counted = spec::containers_with_roles(pod_spec)
        .filter(|(role, _)| *role != Role::Init)
        .map(|(_, container)| container.name.as_str());
    let unready: Vec<&str> = counted.filter(|name| !is_ready(name)).collect();
    let ready = |type_| match terminal_reason {
        Some(reason) => ConditionUpdate::new_false(type_, reason, None),
        None if unready.is_empty() && new.container_statuses.is_some() => {
            ConditionUpdate::new_true(type_)
        }
        None => ConditionUpdate::new_false(
            type_,
            "ContainersNotReady",
            Some(format!("containers with unready status: [{}]", unready.join(" "))),
        ),
    };
    let containers_ready = ready("ContainersReady");
    let gates = if containers_ready.status { find_unmet_gates(pod_spec, old) } else { Vec::new() };
    let pod_ready = if gates.is_empty() {
        ready("Ready")
    } else {
        ConditionUpdate::new_false("Ready", "ReadinessGatesNotReady", Some(gates.join(", ")))
    };
    let mut updates = vec![ready_to_start, init, pod_ready, containers_ready];
    let scheduled =
        old.conditions.iter().flatten().any(|condition| condition.type_ == "PodScheduled");
    if !scheduled {
        // A Pod created with `nodeName` bypassed the scheduler.
        updates.push(ConditionUpdate::new_true("PodScheduled"));
    }
    // An evicted Pod's replacement can be bound here before the Node shows the pressure.
    if let Some(rejection) = observed
        .rejection
        .as_ref()
        .filter(|rejection| rejection.reason == "Evicted" && observed.evicted.is_none())
    {
        let reason = Some("TerminationByKubelet");
        let message = Some(rejection.message.clone());
        updates.push(ConditionUpdate {
            reason,
            message,
            ..ConditionUpdate::new_true("DisruptionTarget")
        });
    }
    // Exceeding its own limit is not a disruption: a Job that ignores disruptions would retry the
    // Pod forever.
    if let Some(evicted) = observed.evicted.as_ref().filter(|evicted| evicted.by_pressure) {
        let reason = Some("TerminationByKubelet");
        let message = Some(evicted.message.clone());
        updates.push(ConditionUpdate {
            reason,
            message,
            ..ConditionUpdate::new_true("DisruptionTarget")
        });
    } else if new.reason.as_deref() == Some(outcome::SHUTDOWN_REASON) {
        // Written together with the phase, so a Pod that succeeds or resumes never carries it.
        updates.push(ConditionUpdate {
            reason: Some("TerminationByKubelet"),
            message: new.message.clone(),
            ..ConditionUpdate::new_true("DisruptionTarget")
        });
    }
    updates
}

/// Returns a message for each unsatisfied readiness gate.
fn find_unmet_gates(pod_spec: &PodSpec, old: &PodStatus) -> Vec<String> {
    let gates = pod_spec.readiness_gates.iter().flatten();
    gates
        .filter_map(|gate| {
            let name = &gate.condition_type;
            match old.conditions.iter().flatten().find(|condition| condition.type_ == *name) {
                Some(condition) if condition.status == "True" => None,
                Some(condition) => Some(format!(
                    "the status of pod readiness gate {name:?} is not \"True\", but {}",
                    condition.status
                )),
                None => Some(format!(
                    "corresponding condition of pod readiness gate {name:?} does not exist."
                )),
            }
        })
        .collect()
}
