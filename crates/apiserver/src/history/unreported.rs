//! Derives attempts from a Pod's status, for when its node reports nothing (spec/history.md 2).

use jiff::Timestamp;
use piecework_api::{
    history::{Attempt, ContainerRole, OutputState},
    items::{
        COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INPUT_ANNOTATION,
        batch::{Assignment, PROGRESS_CONDITION, Progress},
    },
    meta,
    quantity::Quantity,
};
use piecework_json::Value;

use super::{find_condition, iter_array, parse_time, stopped};

/// The reason of an attempt that ended for no other known reason than the deletion of its Pod.
const DELETED: &str = "PodDeleted";

/// The occasion on which attempts are derived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PodEvent {
    /// The node may still report, so only an attempt that could not start is derived.
    DeletionStarted,
    Removed,
}

/// Returns the attempts of a Pod. A removed Pod has at least one, which records its node.
pub(super) fn derive(
    pod: &Value,
    event: PodEvent,
    job: Option<&Value>,
    now: Timestamp,
) -> Vec<Attempt> {
    let is_needed = job.is_some_and(|job| stopped::is_needed(job, pod));
    let (mut started, mut unstarted) = (Vec::new(), Vec::new());
    for (containers, statuses, role) in [
        ("initContainers", "initContainerStatuses", ContainerRole::Init),
        ("containers", "containerStatuses", ContainerRole::Main),
    ] {
        for container in iter_array(&pod["spec"][containers]) {
            let status = iter_array(&pod["status"][statuses])
                .find(|status| status["name"] == container["name"])
                .unwrap_or(&Value::Null);
            let mut base = build_base(pod, container, role, now);
            base.failed = is_needed || pod["status"]["reason"].is_string();
            let runs = derive_runs(pod, job, status, &base);
            if runs.is_empty() {
                unstarted.push((base, &status["state"]["waiting"]));
            }
            started.extend(runs);
        }
    }
    // Containers that merely wait for another one have no attempt.
    let blocked = unstarted.iter().find(|(_, waiting)| {
        !matches!(waiting["reason"].as_str(), None | Some("PodInitializing" | "ContainerCreating"))
    });
    // A container that is being created can still start.
    let is_final = event == PodEvent::Removed || !pod["spec"]["nodeName"].is_string();
    let unstarted = blocked.or(unstarted.first().filter(|_| is_final && started.is_empty()));
    if !is_final {
        started.clear();
    }
    started.extend(unstarted.map(|(base, waiting)| {
        let unscheduled = find_condition(pod, "PodScheduled", "False").unwrap_or(&Value::Null);
        with_reason(base.clone(), &[&pod["status"], waiting, unscheduled])
    }));
    started.into_iter().flat_map(|attempt| split_batch(pod, attempt)).collect()
}

/// Replaces the attempt of a container that runs a batch with one for each item that it started.
fn split_batch(pod: &Value, container: Attempt) -> Vec<Attempt> {
    if container.restart > 0 || pod["spec"]["containers"][0]["name"] != container.container.as_str()
    {
        return vec![container];
    }
    let assignment = Assignment::parse(&|name| pod["metadata"]["annotations"][name].as_str());
    let Ok(Some(assignment)) = assignment else {
        return vec![container];
    };
    let progress = find_condition(pod, PROGRESS_CONDITION, "True")
        .and_then(|condition| Progress::parse(condition["message"].as_str()?))
        .unwrap_or_default();
    let interrupted = progress.find_interrupted(&assignment.indexes);
    let finish = |exit_code: Option<i32>, reason: &str| Attempt {
        exit_code,
        reason: reason.to_owned(),
        message: String::new(),
        failed: exit_code.is_none(),
        ..container.clone()
    };
    let attempts = assignment.items().filter_map(|item| {
        let attempt = match item.index {
            index if progress.succeeded.contains(index) => finish(Some(0), "Completed"),
            index if progress.failed.contains(index) => finish(None, "Error"),
            index if interrupted != Some(index) => return None,
            // Only the progress can show that an item has succeeded.
            _ if container.has_succeeded() => finish(None, "Error"),
            _ => container.clone(),
        };
        Some(Attempt { index: Some(item.index), input: item.input.map(str::to_owned), ..attempt })
    });
    attempts.collect()
}

/// Returns the previous and the current run of a container.
fn derive_runs(pod: &Value, job: Option<&Value>, status: &Value, base: &Attempt) -> Vec<Attempt> {
    let restarts = status["restartCount"].as_u64().unwrap_or_default() as u32;
    let state = &status["state"];
    let current = state.get("terminated").or(state.get("running"));
    let build = |run: &Value, restart| Attempt {
        restart,
        started_at: parse_time(&run["startedAt"]),
        finished_at: parse_time(&run["finishedAt"]).unwrap_or(base.finished_at),
        exit_code: run["exitCode"].as_i64().map(|code| code as i32),
        failed: run["exitCode"].as_i64() != Some(0),
        ..base.clone()
    };
    let mut runs = Vec::new();
    if let Some(previous) = status["lastState"].get("terminated")
        && let Some(restart) = restarts.checked_sub(current.is_some().into())
    {
        runs.push(with_reason(build(previous, restart), &[previous]));
    }
    // The agent reports this state, without a start time, for containers that never ran.
    let never_ran = |run: &Value| {
        run["reason"] == "ContainerStatusUnknown" && parse_time(&run["startedAt"]).is_none()
    };
    if let Some(current) = current.filter(|run| !never_ran(run)) {
        let mut run = build(current, restarts);
        let is_sidecar = run.container_role == ContainerRole::Sidecar;
        run.failed &= !is_sidecar;
        // Times are whole seconds. A tie counts as stopped, so that no success is invented.
        let was_stopped = run.exit_code.is_none() || stopped::was_deleting_at(pod, run.finished_at);
        let is_plain_exit = run.exit_code == Some(0) && !was_stopped;
        let pod_status = if is_plain_exit { &Value::Null } else { &pod["status"] };
        let disruption = find_condition(pod, "DisruptionTarget", "True").unwrap_or(&Value::Null);
        let mut run = with_reason(run, &[pod_status, current, disruption]);
        if was_stopped && !is_sidecar {
            run.failed = true;
            if !pod_status["reason"].is_string() {
                stopped::classify(&mut run, pod, job);
            }
        }
        runs.push(run);
    }
    runs
}

/// Copies the reason and message of the first source that has a reason.
fn with_reason(attempt: Attempt, sources: &[&Value]) -> Attempt {
    let source = sources.iter().copied().find(|source| source["reason"].is_string());
    let source = source.unwrap_or(&Value::Null);
    Attempt {
        reason: source["reason"].as_str().unwrap_or(DELETED).to_owned(),
        message: source["message"].as_str().unwrap_or_default().to_owned(),
        ..attempt
    }
}

fn build_base(pod: &Value, container: &Value, role: ContainerRole, now: Timestamp) -> Attempt {
    let annotation = |name: &str| pod["metadata"]["annotations"][name].as_str();
    let index = annotation(INDEX_ANNOTATION).or(annotation(COMPLETION_INDEX_ANNOTATION));
    let is_sidecar = role == ContainerRole::Init && container["restartPolicy"] == "Always";
    Attempt {
        index: index.and_then(|index| index.parse().ok()),
        input: annotation(INPUT_ANNOTATION).map(str::to_owned),
        pod: meta::name(pod).to_owned(),
        pod_uid: meta::uid(pod).to_owned(),
        container: container["name"].as_str().unwrap_or_default().to_owned(),
        container_role: if is_sidecar { ContainerRole::Sidecar } else { role },
        node: pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned(),
        created_at: parse_time(&pod["metadata"]["creationTimestamp"]).unwrap_or(now),
        accepted_at: parse_time(&pod["status"]["startTime"]),
        finished_at: now,
        memory_limit_bytes: container["resources"]["limits"]["memory"]
            .as_str()
            .and_then(|limit| u64::try_from(Quantity::parse(limit).ok()?.value()).ok()),
        output: OutputState::Unreported,
        ..Attempt::default()
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    fn summarize(mut status: Value, event: PodEvent, is_needed: bool) -> Vec<String> {
        status["name"] = json!("main");
        let pod = json!({
            "spec": {"nodeName": "a", "containers": [{"name": "main"}]},
            "status": {"containerStatuses": [status]},
        });
        let attempts = derive(&pod, event, is_needed.then_some(&json!({})), Timestamp::UNIX_EPOCH);
        attempts
            .iter()
            .map(|run| format!("{} {} {}", run.restart, run.reason, run.failed))
            .collect()
    }

    #[test]
    fn keeps_the_reason_why_a_container_never_started() {
        let waiting = |reason: &str| json!({"state": {"waiting": {"reason": reason}}});
        let event = PodEvent::DeletionStarted;
        assert_eq!(summarize(waiting("ErrImagePull"), event, true), ["0 ErrImagePull true"]);
        assert_eq!(summarize(waiting("ErrImagePull"), event, false), ["0 ErrImagePull false"]);
        assert!(summarize(waiting("ContainerCreating"), event, true).is_empty());
    }

    #[test]
    fn a_lost_batch_has_an_attempt_for_each_started_item() {
        let progress = "succeeded=4 failed=5 running=6";
        // Only the first container of a hand-written Pod runs the items.
        let containers = ["main", "other"].map(|name| json!({"name": name}));
        let statuses =
            ["main", "other"].map(|name| json!({"name": name, "state": {"running": {}}}));
        let pod = json!({
            "metadata": {"annotations": {"piecework.dev/batch-indexes": "4-9"}},
            "spec": {"nodeName": "a", "containers": containers},
            "status": {
                "conditions": [{"type": PROGRESS_CONDITION, "status": "True", "message": progress}],
                "containerStatuses": statuses,
            },
        });
        let attempts = derive(&pod, PodEvent::Removed, None, Timestamp::UNIX_EPOCH);
        let results = Vec::from_iter(attempts.iter().map(|run| (run.index, &*run.reason)));
        assert_eq!(
            results,
            [(Some(4), "Completed"), (Some(5), "Error"), (Some(6), "Stopped"), (None, "Stopped")]
        );
    }

    #[test]
    fn numbers_restarts() {
        let last = json!({"terminated": {"exitCode": 1, "reason": "Error"}});
        let status = |state: Value| json!({"restartCount": 2, "lastState": last, "state": state});
        let waiting = status(json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        assert_eq!(summarize(waiting, PodEvent::Removed, true), ["2 Error true"]);
        assert_eq!(
            summarize(status(json!({"running": {}})), PodEvent::Removed, false),
            ["1 Error true", "2 Stopped false"]
        );
    }
}
