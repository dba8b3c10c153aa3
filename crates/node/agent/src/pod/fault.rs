//! Tells failures of the node from failures of a command (spec/extensions.md, "Node faults").
//!
//! The Pod's condition, the attempt's reason and a batch's progress all derive from this decision.

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::{
    attempts::is_command, extensions::FAIL_STOPPED_PODS_ANNOTATION, items::batch::slots,
};
use piecework_runner::exit::ExitCause;
use piecework_runtime::NodeFault;

use super::{
    attempt::{Attempt, AttemptState},
    observed::{ObservedPod, PodEviction},
    spec,
};

/// The reason of an attempt whose result did not reach the history.
pub const UNRECORDED_REASON: &str = "ResultLost";
/// The message for [`UNRECORDED_REASON`].
pub const UNRECORDED_MESSAGE: &str = "The item's result could not be stored";

/// Why the node could not run a command to its end.
pub struct Fault {
    pub reason: &'static str,
    pub message: String,
}

/// Returns the fault that ended the latest attempt of one of the Pod's commands.
pub fn find_in_pod(pod: &Pod, observed: &ObservedPod) -> Option<Fault> {
    let mut containers = observed.containers.iter();
    containers.find_map(|(name, state)| find(pod, name, state.newest_attempt()?.1))
}

/// Returns the fault that ended `run`, if the container `name` is a command.
pub fn find(pod: &Pod, name: &str, run: &Attempt) -> Option<Fault> {
    let AttemptState::Exited(exit) = &run.state else { return None };
    let container = pod.spec.as_ref()?.containers.iter().find(|entry| entry.name == name)?;
    if exit.oom_killed && slots::count_usable(pod) > 1 {
        // The kernel does not say whose process it has killed, and that item might still succeed.
        let message = "An item of its Pod ran out of memory, so each now runs alone".to_owned();
        return Some(Fault { reason: "PodOutOfMemory", message });
    }
    // If the agent was stopping the container, that explains a signal or an error.
    let is_stopped = run.termination.is_some() && exit.fault.is_none();
    let has_other_cause = exit.exit_code == 0 || exit.oom_killed || is_stopped;
    if has_other_cause || !spec::is_command(pod, container) {
        return None;
    }
    let (cause, text) = ExitCause::decode(&exit.termination_message);
    let error = exit.start_error.as_deref().unwrap_or(text);
    let (reason, message) = match (exit.fault, cause) {
        (Some(NodeFault::DiskFull), _) | (_, ExitCause::DiskFull) => {
            ("DiskFull", format!("The command needs disk space on the node: {error}"))
        }
        (Some(NodeFault::OutputLost), _) => (UNRECORDED_REASON, UNRECORDED_MESSAGE.to_owned()),
        (Some(NodeFault::Rebooted), _) => ("NodeRebooted", "The node was rebooted".to_owned()),
        (Some(NodeFault::RuntimeFailed), _) => ("RuntimeFailed", error.to_owned()),
        _ if exit.lost => ("ContainerLost", "The container's shim recorded no exit".to_owned()),
        (_, ExitCause::RunnerFailed) => ("RunnerFailed", error.to_owned()),
        // The agent kills a command whose client has died. No one would feed another attempt.
        _ if container.stdin_once == Some(true) => return None,
        // The runner turns a signal that kills the item into an exit code.
        _ => ("RunnerFailed", format!("The runner was killed by signal {}", exit.signal?)),
    };
    Some(Fault { reason, message })
}

/// Returns whether a host shutdown stopped `run`, in a Pod for which even exit code 0 then does not
/// mean that the work is done.
pub fn is_cut_short_by_shutdown(pod: &Pod, run: &Attempt) -> bool {
    ((run.interrupted && run.was_stopped()) || run.was_stopped_from_outside())
        && (is_command(&pod.metadata) || spec::has_flag(pod, FAIL_STOPPED_PODS_ANNOTATION))
}

/// Returns the Pod's eviction, unless its commands had succeeded before it stopped them.
pub fn find_eviction<'a>(pod: &Pod, observed: &'a ObservedPod) -> Option<&'a PodEviction> {
    let eviction = observed.evicted.as_ref()?;
    let had_succeeded =
        pod.spec.iter().flat_map(|pod_spec| &pod_spec.containers).all(|container| {
            let newest =
                observed.containers.get(&container.name).and_then(|state| state.newest_attempt());
            // Without the time of the stop, the exit may have been a reaction to it.
            spec::is_command(pod, container)
                && newest.is_some_and(|(_, run)| {
                    run.exit_code() == Some(0) && run.termination.is_some() && !run.was_stopped()
                })
        });
    (!had_succeeded).then_some(eviction)
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::extensions::COMMAND_ANNOTATION;
    use piecework_runtime::Exit;
    use serde_json::json;

    use super::*;
    use crate::pod::{
        observed::Observation,
        status::compute_status,
        status_tests::{at, exit, exited, observed, pod, run, running},
    };

    #[test]
    fn success_before_an_eviction_stands() {
        let command = json!({"metadata": {"annotations": {COMMAND_ANNOTATION: "true"}}});
        let pod = pod("Never", &["a"], command);
        for (by_pressure, finished, phase) in [
            (true, 1, "Succeeded"),
            (false, 1, "Succeeded"),
            (true, 3, "Failed"),
            (false, 3, "Failed"),
        ] {
            let state = observed(vec![
                running("a", 0, 0),
                Observation::Evicted(PodEviction { message: String::new(), by_pressure }),
                Observation::TerminationBegan {
                    container: "a".into(),
                    attempt: 0,
                    own_grace_seconds: None,
                    at: at(2),
                },
                exited("a", 0, 0, 0, finished),
            ]);
            assert_eq!(compute_status(&pod, &state, at(4)).phase.as_deref(), Some(phase));
        }
    }

    #[test]
    fn an_eviction_fails_no_item_whose_result_is_recorded_as_lost() {
        let command = json!({"metadata": {"annotations": {COMMAND_ANNOTATION: "true"}}});
        let pod = pod("Never", &["a"], command);
        for fault in [None, Some(NodeFault::OutputLost)] {
            let state = observed(vec![
                Observation::Evicted(PodEviction { message: String::new(), by_pressure: false }),
                run("a", 0, AttemptState::Exited(Exit { fault, ..exit(137, 0, 1) })),
            ]);
            assert_eq!(crate::pod::interruption::is_interrupted(&pod, &state), fault.is_some());
        }
    }

    #[test]
    fn only_node_faults_of_commands_are_disruptions() {
        let report =
            |cause: ExitCause| Exit { termination_message: cause.encode(""), ..exit(1, 0, 1) };
        let lost = Exit::lost(None, at(1));
        let unstarted = Exit::start_error("x".into(), at(1));
        for (ended, expected) in [
            (exit(137, 0, 1), None),
            (Exit { signal: Some(9), ..exit(137, 0, 1) }, Some("RunnerFailed")),
            (Exit { signal: Some(9), oom_killed: true, ..exit(137, 0, 1) }, None),
            (report(ExitCause::ProgramNotFound), None),
            (report(ExitCause::DiskFull), Some("DiskFull")),
            (unstarted.clone(), None),
            (Exit { fault: Some(NodeFault::DiskFull), ..unstarted }, Some("DiskFull")),
            (lost.clone(), Some("ContainerLost")),
            (Exit { fault: Some(NodeFault::Rebooted), ..lost }, Some("NodeRebooted")),
        ] {
            let state = observed(vec![run("a", 0, AttemptState::Exited(ended))]);
            let find_reason = |extra| {
                let status = compute_status(&pod("Never", &["a"], extra), &state, at(2));
                status
                    .conditions?
                    .into_iter()
                    .find(|entry| entry.type_ == "DisruptionTarget")?
                    .reason
            };
            let command = json!({"metadata": {"annotations": {COMMAND_ANNOTATION: "true"}}});
            assert_eq!(find_reason(command).as_deref(), expected);
            assert_eq!(find_reason(json!({})), None);
        }
    }
}
