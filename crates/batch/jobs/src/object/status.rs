//! Derives outcomes and status messages from Jobs and Pods.

use k8s_openapi::api::{
    batch::v1::{Job, JobCondition},
    core::v1::{ContainerState, Pod},
};
use piecework_api::pod::{condition, container_statuses, phase};
use piecework_batch_api::{
    attempts::{find_main_container, is_command},
    history::JobOutcome,
    items::{ItemIndexes, steering::list_cancelled},
    launcher::reports_checksum,
    sweep::{Continuation, SweepStatus},
    transfer::find_bucket,
};
use piecework_explain::startup::find_scheduling_holds;

use crate::object::access::{job_spec, job_status, main_container};

/// Returns the Job's outcome with its condition, or `None` if it has not finished.
pub fn determine_outcome(job: &Job) -> Option<(JobOutcome, &JobCondition)> {
    let conditions = job_status(job).conditions.iter().flatten();
    conditions.filter(|found| found.status == "True").find_map(|found| match found.type_.as_str() {
        "Complete" => Some((JobOutcome::Complete, found)),
        "Failed" => Some((JobOutcome::Failed, found)),
        _ => None,
    })
}

/// Formats the Job's counters, such as `1 active, 0/1 succeeded, 0 failed`.
pub fn format_summary(job: &Job) -> String {
    let spec = job_spec(job);
    let status = job_status(job);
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

/// Sums the items of the sweeps of `jobs`, or returns `None` if one has no fixed number.
pub fn count_items<'a>(jobs: impl Iterator<Item = &'a Job>) -> Option<ItemCounts> {
    let counts = jobs.map(|job| {
        let continuation = Continuation::from_job(job);
        let sweep = SweepStatus::from_job(job, JobOutcome::Active);
        let cancelled = list_cancelled(&job.metadata).intersection(&ItemIndexes::failed(job));
        Some(ItemCounts {
            total: sweep.items?,
            earlier: u64::from(continuation.succeeded)
                + u64::from(continuation.failed)
                + u64::from(cancelled.len()),
            active: to_count(job_status(job).active),
            running: to_count(job_status(job).ready),
            succeeded: sweep.succeeded,
            failed: sweep.failed,
        })
    });
    counts.sum()
}

/// Returns `true` if the Job runs several Pods, in which case log lines need a prefix.
pub fn is_parallel(job: &Job) -> bool {
    job_spec(job).parallelism > Some(1) || job_spec(job).completions > Some(1)
}

/// Returns the state of the container that runs a command Job's program.
pub fn find_main_state(pod: &Pod) -> Option<&ContainerState> {
    let main = find_main_container(pod)?;
    container_statuses(pod).find(|status| status.name == main.name)?.state.as_ref()
}

/// Returns whether a kubelet reports a command as successful although it was told to stop, and no
/// launcher or piecework node was there to fail it.
pub fn is_false_success(job: &Job, pod: &Pod) -> bool {
    // A Pod that has already ended is deleted without a grace period.
    pod.metadata.deletion_grace_period_seconds > Some(0)
        && phase(pod) == "Succeeded"
        && !is_command(&pod.metadata)
        && lacks_launcher(job)
}

/// Returns whether `job` is a command whose program a kubelet would start directly.
pub(crate) fn lacks_launcher(job: &Job) -> bool {
    is_command(&job.metadata)
        && find_bucket(job).is_none()
        && !reports_checksum(main_container(job))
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

/// Identifies a problem across the Pods of a Job, so that it is reported once.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKey {
    /// A failed pull or its backoff.
    Image {
        container: String,
    },
    Other(String),
}

/// Returns the problems that keep a Pod from running, with their messages.
pub fn find_startup_problems(pod: &Pod) -> Vec<(ProblemKey, String)> {
    describe_startup_problems(pod, &format!("pod/{}", pod.metadata.name.as_deref().unwrap_or("")))
}

/// Like [`find_startup_problems`], but the messages call the Pod `subject`.
pub fn describe_startup_problems(pod: &Pod, subject: &str) -> Vec<(ProblemKey, String)> {
    let mut problems = Vec::new();
    for container in container_statuses(pod) {
        let mut states = container.state.iter().chain(&container.last_state);
        // Report this immediately: there is no log, and the Job may retry for minutes.
        if let Some(exit) = states.find_map(|state| state.terminated.as_ref())
            && let Some(reason @ "StartError") = exit.reason.as_deref()
        {
            let cause = format_cause(reason, exit.message.as_deref().map(str::trim));
            problems.push((
                ProblemKey::Other(format!("{}/StartError", container.name)),
                format!("{subject}: container {} did not start: {cause}", container.name),
            ));
        }
        if let Some(waiting) = container.state.as_ref().and_then(|state| state.waiting.as_ref())
            && let Some(reason) = waiting.reason.as_deref()
            && BLOCKING_REASONS.contains(&reason)
        {
            let key = match reason.contains("Image") {
                true => ProblemKey::Image { container: container.name.clone() },
                false => ProblemKey::Other(format!("{}/{reason}", container.name)),
            };
            let cause = format_cause(reason, waiting.message.as_deref());
            problems.push((
                key,
                format!("{subject}: container {} cannot start yet: {cause}", container.name),
            ));
        }
    }
    if let Some(scheduled) = condition(pod, "PodScheduled")
        && scheduled.status == "False"
        && scheduled.reason.as_deref() == Some("Unschedulable")
    {
        let message = scheduled.message.as_deref().unwrap_or("no node has enough capacity");
        // The rest says why no other Pod makes way, which is the usual case.
        let message = message.split(" preemption: ").next().unwrap_or(message);
        // Counts of nodes and generated names do not make a new reason.
        let unquoted = message.split('"').step_by(2).flat_map(str::chars);
        problems.push((
            ProblemKey::Other(unquoted.filter(|c| !c.is_numeric()).collect()),
            format!("{subject} cannot be scheduled yet: {message}"),
        ));
    }
    for hold in find_scheduling_holds(pod) {
        problems.push((ProblemKey::Other(hold.field), format!("{subject}: {}", hold.message)));
    }
    problems
}

fn format_cause(reason: &str, message: Option<&str>) -> String {
    match message {
        None | Some("") => reason.to_owned(),
        Some(message) => format!("{reason}: {message}"),
    }
}

/// How many items are in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ItemCounts {
    pub total: u64,
    pub active: u64,
    /// The part of `active` that does not wait.
    pub running: u64,
    pub succeeded: u64,
    /// Items that will not be retried.
    pub failed: u64,
    /// The part of `succeeded` and `failed` that comes from earlier runs or was cancelled, and so
    /// says nothing about the pace.
    pub earlier: u64,
}

impl std::iter::Sum for ItemCounts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, next| Self {
            total: sum.total + next.total,
            active: sum.active + next.active,
            running: sum.running + next.running,
            succeeded: sum.succeeded + next.succeeded,
            failed: sum.failed + next.failed,
            earlier: sum.earlier + next.earlier,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::object::requests;

    fn find_problems(pod: &serde_json::Value) -> Vec<(ProblemKey, String)> {
        find_startup_problems(&requests::decode(pod).unwrap())
    }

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
            (with_condition("Failed", "True"), Some(JobOutcome::Failed)),
            (with_condition("Failed", "False"), None),
            // Interim conditions are not terminal.
            (with_condition("FailureTarget", "True"), None),
            (with_condition("SuccessCriteriaMet", "True"), None),
            (json!({}), None),
        ] {
            let decoded = requests::decode(&job).unwrap();
            let found = determine_outcome(&decoded).map(|(outcome, condition)| {
                (outcome, condition.reason.as_deref(), condition.message.as_deref())
            });
            assert_eq!(found, expected.map(|outcome| (outcome, Some("R"), Some("m"))), "{job}");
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
            assert_eq!(format_summary(&requests::decode(&job).unwrap()), expected);
        }
    }

    #[test]
    fn ordinary_states_are_not_startup_problems() {
        let exit = |code: i32| json!({"terminated": {"exitCode": code, "reason": "Error"}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        for state in [
            json!({"running": {}}),
            exit(0),
            exit(3),
            waiting("CrashLoopBackOff"),
            waiting("ContainerCreating"),
        ] {
            for last in [json!({}), exit(2)] {
                let statuses = json!([{"state": state, "lastState": last}]);
                let pod = json!({"status": {"containerStatuses": statuses}});
                assert!(find_problems(&pod).is_empty(), "{pod}");
            }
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
            find_problems(&pod)[0].1,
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
        let first = find_problems(&pod("ErrImagePull"));
        let second = find_problems(&pod("ImagePullBackOff"));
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
        assert_eq!(find_problems(&pending)[0].1, "pod/p cannot be scheduled yet: 0/1");
    }
}
