//! Finds the running and the finished attempts in the status of a Pod.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::pod::{condition, has_terminated, phase};
use piecework_batch_api::{
    attempts::{AttemptPhase, PodAttempt, PodItems, derive_attempts, is_bystander, is_command},
    history::{Attempt, ContainerRole},
};

use crate::{
    command::transfer,
    object::{fields::owns, status::is_false_success},
};

/// Returns the attempts that are running in a Pod of `job`. Those of a batch are its current items.
pub(super) fn list_running(job: &Job, pod: &Pod) -> Vec<Attempt> {
    let batch = PodItems::from_pod(pod);
    let identify = |PodAttempt { mut attempt, .. }| match &batch {
        Some(batch) if batch.container == attempt.container => batch.build_current(&attempt),
        _ => Vec::from_iter(transfer::identify_item(job, &mut attempt).then_some(attempt)),
    };
    let attempts = derive_attempts(pod).into_iter().filter(|one| !is_bystander(job, &one.attempt));
    let running = attempts.filter(|found| found.phase == AttemptPhase::Running && owns(job, pod));
    running.flat_map(identify).collect()
}

/// Returns the finished attempts in a Pod of `job`. If the Pod `is_deleted`, those are all.
pub(super) fn list_finished(job: &Job, pod: &Pod, is_deleted: bool) -> Vec<Attempt> {
    if !owns(job, pod) {
        return Vec::new();
    }
    let mut attempts = classify_finished(job, pod, is_deleted);
    attempts.iter_mut().for_each(|attempt| attempt.is_from_pod = true);
    attempts
}

fn classify_finished(job: &Job, pod: &Pod, is_deleted: bool) -> Vec<Attempt> {
    let has_ended = is_deleted || has_terminated(pod);
    let is_command = is_command(&job.metadata);
    let (mut injected, own): (Vec<_>, Vec<_>) =
        derive_attempts(pod).into_iter().partition(|found| is_bystander(job, &found.attempt));
    // The Pod's phase waits for these, and depends on their exit codes.
    injected.retain(|found| found.attempt.container_role == ContainerRole::Main);
    let is_held = injected.iter().any(|found| found.phase == AttemptPhase::Running);
    let (started, waiting): (Vec<_>, Vec<_>) = own.into_iter().partition(PodAttempt::has_started);
    if started.is_empty() && phase(pod) == "Failed" {
        // As in the history, a Pod that never ran has one attempt, which gives the reason.
        let attempts = waiting.into_iter().map(|found| found.resolve_reason(pod));
        let main = attempts.filter(|attempt| attempt.container_role == ContainerRole::Main);
        return main.take(1).map(|one| Attempt { failed: !one.interrupted, ..one }).collect();
    }
    // A container can exit with 0 after its Pod's deadline, unless it has a launcher.
    let is_proven =
        !injected.is_empty() && started.iter().any(|found| found.attempt.reports_checksum);
    let is_overruled = is_false_success(job, pod)
        || (phase(pod) == "Failed"
            && !is_proven
            && started.iter().all(|found| !found.attempt.failed));
    let is_stopped = pod.metadata.deletion_grace_period_seconds > Some(0)
        || condition(pod, "DisruptionTarget").is_some_and(|found| found.status == "True");
    let classify = |PodAttempt { mut attempt, phase, .. }| {
        let is_main = attempt.container_role == ContainerRole::Main;
        match phase {
            AttemptPhase::Previous => {}
            AttemptPhase::Running if has_ended => attempt.mark_interrupted(),
            AttemptPhase::Exited if has_ended && is_main => {
                attempt.failed |= is_overruled && !attempt.interrupted;
                if attempt.failed && is_stopped && is_command {
                    attempt.mark_interrupted();
                }
            }
            // A command's success is final at once, so it has to wait for the Pod's phase, unless
            // that may never come.
            AttemptPhase::Exited if !(is_main && is_command) || (is_held && !is_stopped) => {}
            _ => return None,
        }
        Some(attempt)
    };
    started.into_iter().filter_map(classify).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_batch_api::launcher::{CHECKSUM_VARIABLE, Launcher};
    use serde_json::{Value, json};

    use super::*;
    use crate::object::{access::pod_spec_mut, requests::decode};

    fn exit(code: i32) -> Value {
        json!({"terminated": {"exitCode": code}})
    }

    /// Lists the finished and the running attempts of a command with the items 7 and 8. Its second
    /// Pod has got an init container, and a proxy in first place.
    fn describe(phase: &str, [init, proxy, main]: [Value; 3]) -> String {
        let container =
            json!({"name": "main", "command": ["a"], "env": [{"name": CHECKSUM_VARIABLE}]});
        let job = json!({
            "metadata": {"uid": "uid", "annotations": {"piecework.dev/command": "true"}},
            "spec": {"template": {"spec": {"containers": [container]}}},
        });
        let mut job: Job = decode(&job).unwrap();
        Launcher { indexes: "7-8".parse().unwrap(), inputs: None }.install(pod_spec_mut(&mut job));
        let pod = json!({
            "metadata": {
                "ownerReferences": [{"uid": "uid"}],
                "annotations": {"batch.kubernetes.io/job-completion-index": "1"},
            },
            "spec": {"initContainers": [{"name": "init"}], "containers": [{"name": "proxy"}]},
            "status": {
                "phase": phase,
                "initContainerStatuses": [{"name": "init", "state": init}],
                "containerStatuses": [{"name": "proxy", "state": proxy}, {"name": "main", "state": main}],
            },
        });
        let mut pod: Pod = decode(&pod).unwrap();
        pod.spec
            .as_mut()
            .unwrap()
            .containers
            .append(&mut pod_spec_mut(&mut job).containers.clone());
        let attempts = list_finished(&job, &pod, false).into_iter().chain(list_running(&job, &pod));
        let format = |one: Attempt| {
            let verdict = if one.failed { " failed" } else { "" };
            format!("{} {} {:?}{verdict}", one.index.unwrap(), one.container, one.exit_code)
        };
        Vec::from_iter(attempts.map(format)).join(", ")
    }

    #[test]
    fn a_result_is_available_while_an_injected_container_runs() {
        let running = json!({"running": {}});
        assert_eq!(describe("Running", [exit(0), running.clone(), running.clone()]), "8 main None");
        assert_eq!(describe("Running", [exit(0), running, exit(0)]), "8 main Some(0)");
    }

    #[test]
    fn a_result_waits_for_a_pod_that_is_about_to_end() {
        assert_eq!(describe("Running", [exit(0), exit(0), exit(0)]), "");
    }

    #[test]
    fn the_exit_of_an_injected_container_decides_nothing() {
        assert_eq!(describe("Failed", [exit(0), exit(1), exit(0)]), "8 main Some(0)");
        assert_eq!(describe("Failed", [exit(0), exit(0), exit(3)]), "8 main Some(3) failed");
    }

    #[test]
    fn an_injected_init_container_explains_a_command_that_never_started() {
        assert_eq!(describe("Failed", [exit(2), json!({}), json!({})]), "8 init Some(2) failed");
    }
}
