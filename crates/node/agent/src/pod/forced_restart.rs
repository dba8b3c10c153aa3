//! Restarts that override a container's restart policy: after a change of its image, and when a
//! `RestartAllContainers` rule matches (KEP-5532).

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use piecework_runtime::Exit;

use super::{
    action::PodAction,
    attempt::{AttemptState, ForcedRestart},
    observed::ObservedPod,
    spec::{self, EffectiveRestartPolicy, Role},
    termination,
};

/// Begins or continues a restart of all containers. Returns true while nothing may start.
pub fn restart_all(
    pod_spec: &PodSpec,
    observed: &ObservedPod,
    actions: &mut Vec<PodAction>,
) -> bool {
    if spec::containers_with_roles(pod_spec)
        .any(|(role, container)| find_trigger(pod_spec, role, container, observed).is_some())
    {
        actions.push(PodAction::RestartAll);
        return true;
    }
    let marked = Some(ForcedRestart::AllContainers);
    for (name, attempt, state) in termination::running_attempts(observed)
        .filter(|(_, _, state)| state.forced_restart == marked)
    {
        actions.push(PodAction::Kill { container: name.to_owned(), attempt, id: state.id.clone() });
    }
    observed.live_attempts().any(|(_, _, state)| state.forced_restart == marked)
}

/// Returns `true` if an exit before `time` calls for a restart of all containers that has not begun
/// yet.
pub fn is_triggered_before(pod_spec: &PodSpec, observed: &ObservedPod, time: Timestamp) -> bool {
    let mut triggers = spec::containers_with_roles(pod_spec)
        .filter_map(|(role, container)| find_trigger(pod_spec, role, container, observed));
    triggers.any(|exit| !exit.lost && exit.finished_at < time)
}

fn find_trigger<'a>(
    pod_spec: &PodSpec,
    role: Role,
    container: &Container,
    observed: &'a ObservedPod,
) -> Option<&'a Exit> {
    let (_, last) = observed.containers.get(&container.name)?.attempts.last_key_value()?;
    let AttemptState::Exited(exit) = &last.state else { return None };
    // Stopping a sidecar for a host shutdown must not repeat the work of finished containers.
    let stopped_by_agent =
        last.forced_restart.is_some() || (role == Role::Sidecar && last.interrupted);
    (!stopped_by_agent
        && EffectiveRestartPolicy::new(pod_spec, role, container).restarts_all(exit.exit_code))
    .then_some(exit)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::{
        observed::Observation,
        record::PodRecord,
        status_tests::{exited, observed, pod, running},
    };

    #[test]
    fn a_restart_of_all_containers_survives_an_agent_restart() {
        let rules = json!([{
            "action": "RestartAllContainers",
            "exitCodes": {"operator": "In", "values": [88]},
        }]);
        let pod_spec = pod(
            "Never",
            &[],
            json!({"containers": [{"name": "a", "restartPolicyRules": rules}, {"name": "b"}]}),
        )
        .spec
        .unwrap();
        let plan = |state: &ObservedPod| {
            let mut actions = Vec::new();
            restart_all(&pod_spec, state, &mut actions).then_some(actions)
        };
        assert_eq!(plan(&observed(vec![exited("a", 0, 1, 0, 1)])), None);
        let mut before = observed(vec![exited("a", 0, 88, 0, 1), running("b", 0, 0)]);
        let mut after = before.clone();
        assert_eq!(plan(&before), Some(vec![PodAction::RestartAll]));
        for name in ["a", "b"] {
            before.apply(Observation::RestartForced {
                container: name.into(),
                cause: ForcedRestart::AllContainers,
            });
        }
        PodRecord::from_observed(&before).restore(&mut after);
        assert_eq!(
            plan(&after),
            Some(vec![PodAction::Kill { container: "b".into(), attempt: 0, id: "u_b_0".into() }])
        );
        after.apply(exited("b", 0, 137, 0, 2));
        assert_eq!(plan(&after), None);
    }
}
