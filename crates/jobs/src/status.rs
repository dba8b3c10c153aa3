//! Derives outcomes and status messages from Jobs and Pods.

use k8s_openapi::api::batch::v1::Job;
use piecework_api::items::ItemIndexes;
use piecework_explain::startup::find_scheduling_holds;
use serde_json::Value;

use crate::{
    access::{job_spec, job_status},
    batch,
    history::never_ran,
};

/// The final result of a Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOutcome {
    Complete,
    /// The reason and message of the `Failed` condition.
    Failed(String, String),
    /// The Job was deleted before it finished.
    Deleted,
}

/// Returns the Job's outcome, or `None` if it has not finished.
pub fn determine_outcome(job: &Job) -> Option<JobOutcome> {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let conditions = job_status(job).conditions.iter().flatten();
    conditions.filter(|found| found.status == "True").find_map(|found| match found.type_.as_str() {
        "Complete" => Some(JobOutcome::Complete),
        "Failed" => Some(JobOutcome::Failed(text(&found.reason), text(&found.message))),
        _ => None,
    })
}

/// Formats the Job's counters, such as `1 active, 0/1 succeeded, 0 failed`.
pub fn format_summary(job: &Job) -> String {
    let (spec, status) = (job_spec(job), job_status(job));
    let [active, succeeded, failed] =
        [status.active, status.succeeded, status.failed].map(to_count);
    let total = spec.completions.map(|total| format!("/{total}")).unwrap_or_default();
    let suspended = if spec.suspend == Some(true) { "suspended, " } else { "" };
    format!("{suspended}{active} active, {succeeded}{total} succeeded, {failed} failed")
}

/// Reads a counter of a Job's status, which is omitted if it is zero.
pub fn to_count(counter: Option<i32>) -> u64 {
    counter.and_then(|count| count.try_into().ok()).unwrap_or(0)
}

/// Sums the items of `jobs`, or returns `None` if one of them has no fixed number.
pub fn count_items<'a>(mut jobs: impl Iterator<Item = &'a Job>) -> Option<ItemCounts> {
    jobs.try_fold(ItemCounts::default(), |sum, job| {
        let status = job_status(job);
        let failed = ItemIndexes::parse(status.failed_indexes.as_deref().unwrap_or_default());
        Some(ItemCounts {
            total: sum.total + u64::try_from(job_spec(job).completions?).ok()?,
            active: sum.active + to_count(status.active),
            succeeded: sum.succeeded + to_count(status.succeeded),
            failed: sum.failed + u64::from(failed.unwrap_or_default().len()),
        })
    })
}

/// Returns `true` if the Job runs several Pods, in which case log lines need a prefix.
pub fn is_parallel(job: &Job) -> bool {
    job_spec(job).parallelism > Some(1) || job_spec(job).completions > Some(1)
}

/// A summary of one container status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerSummary {
    pub name: String,
    /// The zero-based attempt number.
    pub attempt: i64,
    /// The current attempt has started, so it has a log.
    pub started: bool,
    /// A previous attempt has terminated, and its log may still be available.
    pub has_previous: bool,
    /// The reason and message of the waiting state.
    pub waiting: Option<(String, String)>,
    /// The exit code and reason (with message) of the last terminated attempt, if it failed.
    pub failed: Option<(i64, String)>,
}

/// Summarizes the Pod's container statuses, init containers first.
pub fn summarize_containers(pod: &Value) -> Vec<ContainerSummary> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let lists = ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .filter_map(|field| pod["status"][field].as_array());
    lists
        .flatten()
        .map(|status| {
            let (state, last) = (&status["state"], &status["lastState"]["terminated"]);
            let terminated =
                if state["terminated"].is_object() { &state["terminated"] } else { last };
            let cause = [&terminated["reason"], &terminated["message"]].map(text);
            let cause = cause
                .iter()
                .map(|part| part.trim())
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(": ");
            let failed =
                terminated["exitCode"].as_i64().filter(|code| *code != 0).map(|code| (code, cause));
            let waiting = &state["waiting"];
            let attempt = status["restartCount"].as_i64().unwrap_or(0);
            // `restartCount` increases when the next attempt starts. An attempt that is waiting for
            // its hook is already counted and has a new container ID.
            let between_runs = waiting.is_object()
                && last.is_object()
                && last["containerID"] == status["containerID"];
            ContainerSummary {
                name: text(&status["name"]),
                attempt: attempt + i64::from(between_runs),
                started: state["running"].is_object()
                    || (state["terminated"].is_object() && !never_ran(&state["terminated"])),
                has_previous: last.is_object() && !never_ran(last),
                waiting: waiting
                    .is_object()
                    .then(|| (text(&waiting["reason"]), text(&waiting["message"])))
                    .filter(|(reason, _)| !reason.is_empty()),
                failed,
            }
        })
        .collect()
}

/// Waiting reasons that are unlikely to resolve soon, unlike `ContainerCreating` or
/// `PodInitializing`.
const BLOCKING_REASONS: [&str; 10] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "ImageInspectError",
    "CreateContainerConfigError",
    "CreateContainerError",
    "RunContainerError",
    "WaitingForDevices",
    "StartError",
];

/// Returns the problems that keep a Pod from running, as pairs of deduplication key and message.
pub fn find_startup_problems(pod: &Value) -> Vec<(String, String)> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let mut problems = Vec::new();
    for container in summarize_containers(pod) {
        // Report this immediately: there is no log, and the Job may retry for minutes.
        if let Some((_, cause)) =
            container.failed.as_ref().filter(|(_, cause)| cause.starts_with("StartError"))
        {
            problems.push((
                format!("{}/StartError", container.name),
                format!("pod/{name}: container {} did not start: {cause}", container.name),
            ));
        }
        if let Some((reason, message)) =
            container.waiting.filter(|(reason, _)| BLOCKING_REASONS.contains(&reason.as_str()))
        {
            // Treat a pull failure and its backoff as one problem.
            let kind = if reason.contains("Image") { "image" } else { reason.as_str() };
            let colon = if message.is_empty() { "" } else { ": " };
            problems.push((
                format!("{}/{kind}", container.name),
                format!(
                    "pod/{name}: container {} cannot start yet: {reason}{colon}{message}",
                    container.name
                ),
            ));
        }
    }
    for condition in pod["status"]["conditions"].as_array().into_iter().flatten() {
        if condition["type"] == "PodScheduled"
            && condition["status"] == "False"
            && condition["reason"] == "Unschedulable"
        {
            let message = condition["message"].as_str().unwrap_or("no node has enough capacity");
            problems.push((
                // Counts of nodes and generated names do not make a new reason.
                message
                    .split('"')
                    .step_by(2)
                    .flat_map(str::chars)
                    .filter(|c| !c.is_numeric())
                    .collect(),
                format!("pod/{name} cannot be scheduled yet: {message}"),
            ));
        }
    }
    let spec = &pod["spec"];
    let is_held =
        spec["schedulingGates"].is_array() || spec["schedulerName"] != "default-scheduler";
    if is_held && let Ok(pod) = batch::decode(pod) {
        for hold in find_scheduling_holds(&pod) {
            problems.push((hold.field, format!("pod/{name}: {}", hold.message)));
        }
    }
    problems
}

/// How many items are in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ItemCounts {
    pub total: u64,
    pub active: u64,
    pub succeeded: u64,
    /// Items that will not be retried.
    pub failed: u64,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn derives_outcome_from_conditions() {
        let with_condition = |kind: &str, status: &str| {
            json!({
                "status": {
                    "conditions": [{"type": kind, "status": status, "reason": "R", "message": "m"}],
                },
            })
        };
        for (job, expected) in [
            (with_condition("Complete", "True"), Some(JobOutcome::Complete)),
            (with_condition("Failed", "True"), Some(JobOutcome::Failed("R".into(), "m".into()))),
            (with_condition("Failed", "False"), None),
            // Interim conditions are not terminal.
            (with_condition("FailureTarget", "True"), None),
            (with_condition("SuccessCriteriaMet", "True"), None),
            (json!({}), None),
        ] {
            assert_eq!(determine_outcome(&batch::decode(&job).unwrap()), expected, "{job}");
        }
    }

    #[test]
    fn formats_summary() {
        for (job, expected) in [
            (
                json!({"spec": {"completions": 3}, "status": {"active": 2, "succeeded": 1}}),
                "2 active, 1/3 succeeded, 0 failed",
            ),
            (
                json!({"spec": {"suspend": true}, "status": {"failed": 1}}),
                "suspended, 0 active, 0 succeeded, 1 failed",
            ),
        ] {
            assert_eq!(format_summary(&batch::decode(&job).unwrap()), expected);
        }
    }

    #[test]
    fn summarizes_container_statuses() {
        let pod = |state: Value, last: Value, restarts: i64| {
            json!({
                "metadata": {"name": "p"},
                "status": {
                    "containerStatuses": [{
                        "name": "c",
                        "restartCount": restarts,
                        "state": state,
                        "lastState": last,
                    }],
                },
            })
        };
        let none = json!({});
        let terminated = |code: i64| json!({"terminated": {"exitCode": code, "reason": "Error"}});
        for (name, object, attempt, started, previous, failed) in [
            ("running", pod(json!({"running": {}}), none.clone(), 0), 0, true, false, None),
            ("succeeded", pod(terminated(0), none.clone(), 0), 0, true, false, None),
            ("failed", pod(terminated(3), none.clone(), 0), 0, true, false, Some(3)),
            ("restarted", pod(json!({"running": {}}), terminated(2), 1), 1, true, true, Some(2)),
            (
                "waits to restart",
                pod(json!({"waiting": {"reason": "CrashLoopBackOff"}}), terminated(2), 0),
                1,
                false,
                true,
                Some(2),
            ),
            (
                "creating",
                pod(json!({"waiting": {"reason": "ContainerCreating"}}), none, 0),
                0,
                false,
                false,
                None,
            ),
        ] {
            let container = &summarize_containers(&object)[0];
            assert_eq!(
                (
                    container.attempt,
                    container.started,
                    container.has_previous,
                    container.failed.as_ref().map(|f| f.0)
                ),
                (attempt, started, previous, failed),
                "{name}"
            );
            assert!(find_startup_problems(&object).is_empty(), "{name}");
        }
    }

    #[test]
    fn reports_start_error_immediately() {
        let terminated = json!({
            "terminated": {"exitCode": 128, "reason": "StartError", "message": "no such file"},
        });
        let pod = json!({
            "metadata": {"name": "p"},
            "status": {"containerStatuses": [{"name": "c", "state": terminated}]},
        });
        assert_eq!(
            find_startup_problems(&pod)[0].1,
            "pod/p: container c did not start: StartError: no such file"
        );
    }

    #[test]
    fn image_pull_errors_share_one_key() {
        let pod = |reason: &str| {
            json!({
                "metadata": {"name": "p"},
                "status": {
                    "containerStatuses": [{
                        "name": "c",
                        "state": {"waiting": {"reason": reason, "message": "no"}},
                    }],
                },
            })
        };
        let (first, second) = (
            find_startup_problems(&pod("ErrImagePull")),
            find_startup_problems(&pod("ImagePullBackOff")),
        );
        assert_eq!(first[0].0, second[0].0);
        assert_eq!(first[0].1, "pod/p: container c cannot start yet: ErrImagePull: no");
        let pending = json!({
            "metadata": {"name": "p"},
            "status": {
                "conditions": [{
                    "type": "PodScheduled",
                    "status": "False",
                    "reason": "Unschedulable",
                    "message": "0/1",
                }],
            },
        });
        assert_eq!(find_startup_problems(&pending)[0].1, "pod/p cannot be scheduled yet: 0/1");
    }
}
