//! `status`: the whole status of a Pod as the agent sees it (spec/jobs.md 9.1-9.5).
//!
//! In: the Pod as the API has it, what was observed, the time. Out: the status to have.
//! Never: moves a Pod out of a terminal phase or a terminated container of such a Pod out of that state; loses a field that someone else
//! wrote.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, HostIP, Pod, PodIP, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::condition::{self, Verdict};
use super::container_status::{Restart, Surroundings, container_status, shorten_messages};
use super::initialization;
use super::observed::{Observed, Sandbox};
use super::outcome::{self, Ending, Stop};
use super::resources;
use super::spec::{self, Policy, Role};
use crate::limits::POD_MESSAGES_BYTES;

/// The status of a Pod.
pub fn status(pod: &Pod, observed: &Observed, now: Timestamp) -> PodStatus {
    let none = PodStatus::default();
    let old = pod.status.as_ref().unwrap_or(&none);
    let Some(pod_spec) = pod.spec.as_ref() else { return old.clone() };
    let terminal = spec::has_ended(pod);
    let stop = outcome::stop(pod, observed, now);
    let ending = if terminal { None } else { outcome::ending(pod, observed, now) };
    let over = terminal || ending.is_some();
    let refused = matches!(stop, Some(Stop::Refused(_)));

    let mut new = old.clone();
    new.phase = Some(phase(pod, pod_spec, observed, ending.as_ref()));
    if let Some((reason, ending)) = ending.as_ref().and_then(|ending| Some((ending.reason.clone()?, ending))) {
        new.reason = Some(reason);
        new.message.clone_from(&ending.message);
    }
    new.start_time = Some(Time(spec::start_time(pod, observed.accepted_at)));
    new.host_ip = Some(observed.host_ip.to_string());
    new.host_ips = Some(vec![HostIP { ip: observed.host_ip.to_string() }]);
    new.observed_generation = pod.metadata.generation.or(old.observed_generation);
    if new.qos_class.is_none() {
        new.qos_class = Some(resources::quality_of_service(pod_spec).as_str().to_owned());
    }
    if let Some(ip) = pod_ip(pod_spec, observed) {
        new.pod_ips = Some(vec![PodIP { ip: ip.clone() }]);
        new.pod_ip = Some(ip);
    }
    // A Pod that was refused has no containers to report on; of one that had ended before this agent began, all is said already.
    let reported = refused || (terminal && observed.containers.is_empty());
    if !reported {
        let title = spec::title(pod);
        let passed = initialization::passed(pod_spec, observed);
        let init = spec::init_containers(pod_spec);
        let live = observed.live().next().is_some();
        // A Pod that was stopped before its containers could run has no other account of them; one whose init container failed does.
        let stopped = over && !live && stop.is_some();
        // As upstream, the first init container has one in any case.
        let accounted = |container: &Container| stopped && (passed == init.len() || init[0].name == container.name);
        let restart = match stop {
            None | Some(Stop::HostShutdown) => Restart::Awaited,
            Some(Stop::Deadline | Stop::Evicted) if over => Restart::Missed,
            Some(Stop::Deadline | Stop::Evicted) => Restart::Awaited,
            Some(_) => Restart::Dropped,
        };
        let of = |role: Role, container: &Container, list: Option<&Vec<ContainerStatus>>| {
            let around = Surroundings {
                policy: Policy::of(pod_spec, role, container),
                pod: &title,
                initializing: !init.is_empty(),
                restart,
                stopping_since: observed.stopping_since.filter(|_| stop != Some(Stop::HostShutdown)),
                over: accounted(container),
                now,
            };
            settled(list, &container.name, terminal)
                .unwrap_or_else(|| container_status(container, observed.containers.get(&container.name), around))
        };
        let init_statuses: Vec<ContainerStatus> = init
            .iter()
            .map(|container| {
                let role = spec::init_role(container);
                let mut status = of(role, container, old.init_container_statuses.as_ref());
                if role == Role::Init {
                    let ended = status.state.as_ref().and_then(|state| state.terminated.as_ref());
                    status.ready = ended.is_some_and(|ended| ended.exit_code == 0);
                }
                status
            })
            .collect();
        new.init_container_statuses = (!init_statuses.is_empty()).then_some(init_statuses);
        let app = |container| of(Role::App, container, old.container_statuses.as_ref());
        let mut statuses: Vec<ContainerStatus> = pod_spec.containers.iter().map(app).collect();
        // As upstream: init containers in their order, the others by name.
        statuses.sort_by(|one, other| one.name.cmp(&other.name));
        new.container_statuses = Some(statuses);
        let ephemeral: Vec<ContainerStatus> = spec::ephemeral_containers(pod_spec)
            .map(|(container, _)| {
                let status = of(Role::Ephemeral, &container, old.ephemeral_container_statuses.as_ref());
                // Nobody asks whether they are.
                ContainerStatus { ready: false, started: None, ..status }
            })
            .collect();
        let share = POD_MESSAGES_BYTES / (init.len() + pod_spec.containers.len() + ephemeral.len()).max(1);
        new.ephemeral_container_statuses = (!ephemeral.is_empty()).then_some(ephemeral);
        let lists = [&mut new.init_container_statuses, &mut new.container_statuses, &mut new.ephemeral_container_statuses];
        let all = lists.into_iter().flatten().flatten();
        all.for_each(|status| shorten_messages(status, share));
    }
    let verdicts = verdicts(pod_spec, observed, &new, old);
    let known = new.conditions.take().unwrap_or_default();
    new.conditions = Some(condition::merge(known, verdicts, pod.metadata.generation, now));
    new
}

/// The terminated state of a container of a terminal Pod is never rewritten.
fn settled(list: Option<&Vec<ContainerStatus>>, name: &str, terminal: bool) -> Option<ContainerStatus> {
    let known = list?.iter().find(|status| status.name == name)?;
    (terminal && known.state.as_ref()?.terminated.is_some()).then(|| known.clone())
}

fn phase(pod: &Pod, pod_spec: &PodSpec, observed: &Observed, ending: Option<&Ending>) -> String {
    if spec::has_ended(pod) {
        return spec::phase(pod).to_owned();
    }
    let phase = match ending {
        Some(ending) if ending.succeeded => "Succeeded",
        Some(_) => "Failed",
        // Pending ends when every app container was made once, and never comes back.
        None if spec::phase(pod) == "Running" => "Running",
        None => {
            let made = |container: &Container| {
                let newest = observed.containers.get(&container.name).and_then(|known| known.newest());
                newest.is_some_and(|(_, attempt)| !attempt.is_live() || attempt.has_passed_post_start(container))
            };
            if pod_spec.containers.iter().all(made) { "Running" } else { "Pending" }
        }
    };
    phase.to_owned()
}

fn pod_ip(pod_spec: &PodSpec, observed: &Observed) -> Option<String> {
    let Sandbox::Ready { ip, .. } = &observed.sandbox else { return None };
    if pod_spec.host_network == Some(true) { Some(observed.host_ip.to_string()) } else { ip.clone() }
}

fn verdicts(pod_spec: &PodSpec, observed: &Observed, new: &PodStatus, old: &PodStatus) -> Vec<Verdict> {
    let phase = new.phase.as_deref().unwrap_or_default();
    let ended = match phase {
        "Succeeded" => Some("PodCompleted"),
        "Failed" => Some("PodFailed"),
        _ => None,
    };
    let live = observed.live().any(|(_, _, attempt)| attempt.running_since().is_some());
    let sandbox_up = matches!(observed.sandbox, Sandbox::Ready { .. }) && (ended.is_none() || live);
    let ready_to_start = Verdict { type_: "PodReadyToStartContainers", holds: sandbox_up, reason: None, message: None };

    let sidecar =
        |name: &str| spec::init_containers(pod_spec).iter().any(|known| known.name == name && spec::init_role(known) == Role::Sidecar);
    let init_statuses = new.init_container_statuses.as_deref().unwrap_or_default();
    let reported = init_statuses.len() == spec::init_containers(pod_spec).len();
    let done = |status: &&ContainerStatus| if sidecar(&status.name) { status.started == Some(true) } else { status.ready };
    let unfinished: Vec<&str> = init_statuses.iter().filter(|status| !done(status)).map(|status| status.name.as_str()).collect();
    let init = if initialization::is_over(pod_spec, observed) || (unfinished.is_empty() && reported) || ended == Some("PodCompleted") {
        Verdict { reason: ended.filter(|reason| *reason == "PodCompleted"), ..Verdict::holds("Initialized") }
    } else {
        let message = format!("containers with incomplete status: [{}]", unfinished.join(" "));
        Verdict::fails("Initialized", "ContainersNotInitialized", Some(message))
    };

    let ready_now = |name: &str| {
        let mut all = init_statuses.iter().chain(new.container_statuses.iter().flatten());
        all.find(|status| status.name == name).is_none_or(|status| status.ready)
    };
    let counted = spec::roles(pod_spec).filter(|(role, _)| *role != Role::Init).map(|(_, container)| container.name.as_str());
    let unready: Vec<&str> = counted.filter(|name| !ready_now(name)).collect();
    let ready = |type_| match ended {
        Some(reason) => Verdict::fails(type_, reason, None),
        None if unready.is_empty() && new.container_statuses.is_some() => Verdict::holds(type_),
        None => Verdict::fails(type_, "ContainersNotReady", Some(format!("containers with unready status: [{}]", unready.join(" ")))),
    };
    let containers_ready = ready("ContainersReady");
    let gates = if containers_ready.holds { closed_gates(pod_spec, old) } else { Vec::new() };
    let pod_ready =
        if gates.is_empty() { ready("Ready") } else { Verdict::fails("Ready", "ReadinessGatesNotReady", Some(gates.join(", "))) };
    let mut verdicts = vec![ready_to_start, init, pod_ready, containers_ready];
    let scheduled = old.conditions.iter().flatten().any(|condition| condition.type_ == "PodScheduled");
    if !scheduled {
        // A Pod that was created with a node name never met a scheduler.
        verdicts.push(Verdict::holds("PodScheduled"));
    }
    // An evicted Pod's replacement can be bound here before the Node shows the pressure.
    if let Some(rejection) = observed.refused.as_ref().filter(|rejection| rejection.reason == "Evicted" && observed.evicted.is_none()) {
        let (reason, message) = (Some("TerminationByKubelet"), Some(rejection.message.clone()));
        verdicts.push(Verdict { reason, message, ..Verdict::holds("DisruptionTarget") });
    }
    // Not for a limit of the Pod's own: a Job that ignores disruptions would try such a Pod without end.
    if let Some(evicted) = observed.evicted.as_ref().filter(|evicted| evicted.by_pressure) {
        let (reason, message) = (Some("TerminationByKubelet"), Some(evicted.message.clone()));
        verdicts.push(Verdict { reason, message, ..Verdict::holds("DisruptionTarget") });
    } else if new.reason.as_deref() == Some(outcome::SHUTDOWN_REASON) {
        // Written together with the phase, so a Pod that succeeds or resumes never carries it.
        verdicts.push(Verdict { reason: Some("TerminationByKubelet"), message: new.message.clone(), ..Verdict::holds("DisruptionTarget") });
    }
    verdicts
}

/// What readiness gates wait for; the conditions are written by others.
fn closed_gates(pod_spec: &PodSpec, old: &PodStatus) -> Vec<String> {
    let gates = pod_spec.readiness_gates.iter().flatten();
    gates
        .filter_map(|gate| {
            let name = &gate.condition_type;
            match old.conditions.iter().flatten().find(|condition| condition.type_ == *name) {
                Some(condition) if condition.status == "True" => None,
                Some(condition) => Some(format!("the status of pod readiness gate {name:?} is not \"True\", but {}", condition.status)),
                None => Some(format!("corresponding condition of pod readiness gate {name:?} does not exist.")),
            }
        })
        .collect()
}
