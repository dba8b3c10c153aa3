//! How far a Pod's init containers are (spec/jobs.md 9.1, 9.3).
//!
//! In: the Pod's spec, what was observed. Out: the init container whose turn it is. Never: an action; a step back once a later container
//! was made in the same sandbox.

use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::forced_restart::ForcedRestart;
use super::observed::Observed;
use super::outcome::{self, Next};
use super::spec::{self, Policy, Role};

/// The first init container that the others still wait for: it has to end with 0, or, a sidecar, to be started.
pub fn current<'a>(pod_spec: &'a PodSpec, observed: &Observed) -> Option<(Role, &'a Container)> {
    let index = passed(pod_spec, observed);
    spec::init_containers(pod_spec).get(index).map(|container| (spec::init_role(container), container))
}

/// All init containers have done their part.
pub fn is_over(pod_spec: &PodSpec, observed: &Observed) -> bool {
    passed(pod_spec, observed) == spec::init_containers(pod_spec).len()
}

/// Like `outcome::next`, except that a completed init container runs again in a recreated sandbox:
/// what it prepared in memory or in the Pod's namespaces is gone.
pub fn next(pod_spec: &PodSpec, observed: &Observed, role: Role, container: &Container) -> Next {
    let known = observed.containers.get(&container.name);
    match (outcome::next(Policy::of(pod_spec, role, container), known), known.and_then(|known| known.newest())) {
        (Next::Ended(exit), Some((number, attempt))) if role == Role::Init && exit.exit_code == 0 && observed.predates_sandbox(attempt) => {
            Next::Start { attempt: number + 1, not_before: None, delay_seconds: 0 }
        }
        (next, _) => next,
    }
}

/// How many init containers, from the first, have done their part in the current sandbox.
pub fn passed(pod_spec: &PodSpec, observed: &Observed) -> usize {
    let made = |container: &Container| {
        let newest = observed.containers.get(&container.name).and_then(|known| known.attempts.last_key_value());
        newest
            .is_some_and(|(_, attempt)| !observed.predates_sandbox(attempt) && attempt.forced_restart != Some(ForcedRestart::AllContainers))
    };
    let ended = |role: Role, container: &Container| matches!(next(pod_spec, observed, role, container), Next::Ended(_));
    let init = spec::init_containers(pod_spec);
    if pod_spec.containers.iter().any(made) || pod_spec.containers.iter().all(|container| ended(Role::App, container)) {
        return init.len();
    }
    // Whatever came before one that was made has passed, even if, like a sidecar, it has to start again.
    // A permanent failure counts in any sandbox.
    let reached = init.iter().rposition(|container| made(container) || ended(spec::init_role(container), container)).unwrap_or(0);
    let done = |container: &Container| match spec::init_role(container) {
        Role::Sidecar => {
            let running = observed.containers.get(&container.name).and_then(|known| known.running());
            made(container) && running.is_some_and(|(_, attempt)| attempt.is_started(container))
        }
        role => matches!(next(pod_spec, observed, role, container), Next::Ended(exit) if exit.exit_code == 0),
    };
    if init.get(reached).is_some_and(done) { reached + 1 } else { reached }
}
