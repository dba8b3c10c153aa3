//! Tracks the progress of a Pod's init containers (spec/jobs.md 9.1, 9.3). Within one sandbox,
//! progress does not regress once a later container has been created.

use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::{
    attempt::ForcedRestart,
    observed::ObservedPod,
    outcome::{self, NextState},
    spec::{self, EffectiveRestartPolicy, Role},
};

/// Returns the init container that blocks the rest. A regular one must exit with 0; a sidecar must
/// have started.
pub fn find_blocking_container<'a>(
    pod_spec: &'a PodSpec,
    observed: &ObservedPod,
) -> Option<(Role, &'a Container)> {
    let index = count_completed(pod_spec, observed);
    spec::init_containers(pod_spec)
        .get(index)
        .map(|container| (spec::init_role(container), container))
}

/// Returns `true` if all init containers have succeeded or, for sidecars, started.
pub fn is_complete(pod_spec: &PodSpec, observed: &ObservedPod) -> bool {
    count_completed(pod_spec, observed) == spec::init_containers(pod_spec).len()
}

/// Like `outcome::decide_next`, except that a completed init container runs again in a recreated
/// sandbox, because anything it prepared in memory or in the Pod's namespaces is gone.
pub fn decide_next(
    pod_spec: &PodSpec,
    observed: &ObservedPod,
    role: Role,
    container: &Container,
) -> NextState {
    let state = observed.containers.get(&container.name);
    match (
        outcome::decide_next(EffectiveRestartPolicy::new(pod_spec, role, container), state),
        state.and_then(|state| state.newest_attempt()),
    ) {
        (NextState::Finished(exit), Some((number, attempt)))
            if role == Role::Init && exit.exit_code == 0 && observed.predates_sandbox(attempt) =>
        {
            NextState::Start { attempt: number + 1, not_before: None, delay_seconds: 0 }
        }
        (next, _) => next,
    }
}

/// Returns how many leading init containers are complete in the current sandbox.
pub fn count_completed(pod_spec: &PodSpec, observed: &ObservedPod) -> usize {
    let was_created = |container: &Container| {
        let newest = observed
            .containers
            .get(&container.name)
            .and_then(|state| state.attempts.last_key_value());
        newest.is_some_and(|(_, attempt)| {
            !observed.predates_sandbox(attempt)
                && attempt.forced_restart != Some(ForcedRestart::AllContainers)
        })
    };
    let has_finished = |role: Role, container: &Container| {
        matches!(decide_next(pod_spec, observed, role, container), NextState::Finished(_))
    };
    let init = spec::init_containers(pod_spec);
    if pod_spec.containers.iter().any(was_created)
        || pod_spec.containers.iter().all(|container| has_finished(Role::App, container))
    {
        return init.len();
    }
    // Containers before a created one count as complete, even a sidecar that must restart. A
    // permanent failure counts in any sandbox.
    let reached = init
        .iter()
        .rposition(|container| {
            was_created(container) || has_finished(spec::init_role(container), container)
        })
        .unwrap_or(0);
    let is_done = |container: &Container| match spec::init_role(container) {
        Role::Sidecar => {
            let running =
                observed.containers.get(&container.name).and_then(|state| state.running_attempt());
            was_created(container)
                && running.is_some_and(|(_, attempt)| attempt.is_started(container))
        }
        role => {
            matches!(
                decide_next(pod_spec, observed, role, container),
                NextState::Finished(exit) if exit.exit_code == 0
            )
        }
    };
    if init.get(reached).is_some_and(is_done) { reached + 1 } else { reached }
}
