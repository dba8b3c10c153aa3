//! The start deadline and the run deadline (spec/extensions.md).
//!
//! Each timer starts at a timestamp in a Pod or a Job condition, so a restart does not reset it.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    batch::v1::{Job, JobCondition},
    core::v1::{ContainerStatus, Pod},
};
use piecework_api::pod::condition;
use piecework_batch_api::{
    attempts::{FAILED_DEVICES_REASON, LastRetry},
    extensions::{JobExtensions, reason},
};

use crate::job::{
    conditions,
    outcome::JobOutcome,
    pod_summary::{PodState, PodSummary},
    pods, suspend,
    sync::JobSync,
};

/// The condition whose transition time starts the run deadline.
pub const STARTED: &str = "piecework.dev/Started";
/// The condition that is true while a Job with a start deadline cannot get any Pod created.
pub const CREATION_BLOCKED: &str = "piecework.dev/PodCreationBlocked";

/// API timestamps are rounded down by up to this much, which must not shorten a deadline.
const TIMESTAMP_RESOLUTION: SignedDuration = SignedDuration::from_secs(1);

/// The time at which a Job fails unless something changes.
pub(crate) struct Deadline {
    pub at: Timestamp,
    pub outcome: JobOutcome,
}

impl Deadline {
    fn new(since: Timestamp, limit: SignedDuration, reason: &str, message: String) -> Self {
        let at = since.saturating_add(limit.saturating_add(TIMESTAMP_RESOLUTION));
        Deadline {
            at: at.unwrap_or(Timestamp::MAX),
            outcome: JobOutcome::Failure { reason: reason.into(), message },
        }
    }
}

/// Starts and stops the timers in the desired status, and returns the earliest deadline.
pub(crate) fn update(sync: &mut JobSync<'_>) -> Option<Deadline> {
    if suspend::is_suspended(sync.spec) {
        stop_timer(sync, STARTED, "JobSuspended");
        stop_timer(sync, CREATION_BLOCKED, "JobSuspended");
        return None;
    }
    let start = sync.extensions.start_deadline;
    let run = sync.extensions.run_deadline;
    let deadlines = [
        start.and_then(|limit| find_pending_deadline(sync.owned, limit)),
        start.and_then(|limit| update_creation_timer(sync, limit)),
        run.and_then(|limit| update_run_timer(sync, limit)),
    ];
    deadlines.into_iter().flatten().min_by_key(|deadline| deadline.at)
}

/// Returns when `activeDeadlineSeconds` or the run deadline ends a Job that has started.
pub fn find_job_deadline(job: &Job) -> Option<Timestamp> {
    let status = job.status.as_ref()?;
    let active = job.spec.as_ref()?.active_deadline_seconds.and_then(|seconds| {
        status.start_time.as_ref()?.0.checked_add(SignedDuration::from_secs(seconds)).ok()
    });
    let run = conditions::find_true(status, STARTED).and_then(|started| {
        transition_time(started)?.checked_add(JobExtensions::from_job(job).run_deadline?).ok()
    });
    active.into_iter().chain(run).min()
}

fn transition_time(condition: &JobCondition) -> Option<Timestamp> {
    condition.last_transition_time.as_ref().map(|time| time.0)
}

fn read_timer(sync: &JobSync<'_>, type_: &str) -> Option<Timestamp> {
    conditions::find_true(&sync.status, type_).and_then(transition_time)
}

fn stop_timer(sync: &mut JobSync<'_>, type_: &str, reason: &str) {
    if read_timer(sync, type_).is_some() {
        conditions::set(&mut sync.status, type_, "False", reason, "", sync.now);
    }
}

/// Returns whether the Pod is active, or was created since `time` and has just finished.
fn is_recent(summary: &PodSummary<'_>, time: Timestamp) -> bool {
    summary.state == PodState::Active
        || (summary.is_tracked() && pods::creation_time(summary.pod) >= time)
}

fn update_run_timer(sync: &mut JobSync<'_>, limit: SignedDuration) -> Option<Deadline> {
    if read_timer(sync, STARTED).is_none() {
        let mut all = sync.status.conditions.iter().flatten();
        let resumed = match all.find(|condition| condition.type_ == conditions::SUSPENDED) {
            Some(suspended) if suspended.status == "True" => return None,
            suspended => suspended.and_then(transition_time).unwrap_or(Timestamp::MIN),
        };
        let recent = sync.owned.iter().filter(|summary| is_recent(summary, resumed));
        let first = recent.filter_map(|summary| find_first_start(summary.pod)).min()?;
        let at = first.max(resumed).min(sync.now);
        let message = "The first container started";
        conditions::set(&mut sync.status, STARTED, "True", "ContainerStarted", message, at);
    }
    let message = format!("Job ran longer than its run deadline of {limit:#}");
    Some(Deadline::new(read_timer(sync, STARTED)?, limit, reason::RUN_DEADLINE_EXCEEDED, message))
}

/// Returns when the Pod's first container started. A slow node clock cannot move that before the
/// Pod's creation.
pub fn find_first_start(pod: &Pod) -> Option<Timestamp> {
    let states = pods::iter_container_statuses(pod)
        .flat_map(|status| status.state.iter().chain(&status.last_state));
    let starts = states.filter_map(|state| match &state.running {
        Some(running) => running.started_at.as_ref(),
        None => state.terminated.as_ref()?.started_at.as_ref(),
    });
    // A container that could not be started reports the epoch.
    let first = starts.map(|time| time.0).filter(|time| *time > Timestamp::UNIX_EPOCH).min()?;
    Some(first.max(pods::creation_time(pod)))
}

fn update_creation_timer(sync: &mut JobSync<'_>, limit: SignedDuration) -> Option<Deadline> {
    if sync.spec.parallelism == Some(0) {
        stop_timer(sync, CREATION_BLOCKED, "NoPodsNeeded");
        return None;
    }
    let since = read_timer(sync, CREATION_BLOCKED);
    let hold = sync.state.quota_hold.as_ref().map(|hold| &hold.message);
    let hold = hold.filter(|_| sync.status.active.unwrap_or(0) == 0);
    let Some(error) = hold.or(sync.state.creation_blocker.as_ref()) else {
        // After a restart the timer keeps running, but only a new rejection fails the Job.
        if since.is_some_and(|since| sync.owned.iter().any(|summary| is_recent(summary, since))) {
            stop_timer(sync, CREATION_BLOCKED, "PodCreated");
        }
        return None;
    };
    if since.is_none() {
        conditions::set(
            &mut sync.status,
            CREATION_BLOCKED,
            "True",
            "FailedCreate",
            error,
            sync.now,
        );
    }
    let message = format!("No Pod could be created within {limit:#}: {error}");
    let since = read_timer(sync, CREATION_BLOCKED)?;
    Some(Deadline::new(since, limit, reason::START_DEADLINE_EXCEEDED, message))
}

fn find_pending_deadline(owned: &[PodSummary<'_>], limit: SignedDuration) -> Option<Deadline> {
    let (since, summary) = owned
        .iter()
        .filter(|summary| summary.state == PodState::Active)
        .filter_map(|summary| Some((find_wait_start(summary.pod)?, summary)))
        .min_by_key(|(since, summary)| (*since, summary.uid))?;
    let message = describe_missed_start(summary.pod, limit);
    Some(Deadline::new(since, limit, reason::START_DEADLINE_EXCEEDED, message))
}

/// Returns since when a pending Pod has made no progress, or `None` if it is not waiting.
fn find_wait_start(pod: &Pod) -> Option<Timestamp> {
    if pods::phase(pod) != "Pending" || waits_for_other_device(pod) {
        return None;
    }
    let mut since = pods::creation_time(pod);
    for status in pod.status.iter().flat_map(|status| &status.init_container_statuses).flatten() {
        if is_initializing(pod, status) {
            return None;
        }
        let finished =
            status.state.as_ref().and_then(|state| state.terminated.as_ref()?.finished_at.as_ref());
        since = finished.map_or(since, |time| since.max(time.0));
    }
    let initialized = condition(pod, "Initialized")
        .filter(|initialized| initialized.status == "True" && has_init_containers(pod))
        .and_then(|initialized| initialized.last_transition_time.as_ref());
    Some(initialized.map_or(since, |time| since.max(time.0)))
}

/// Returns whether the Pod is a last retry that may be passing over a device on purpose. Its status
/// does not show such a wait on a node, so there only a reported problem counts.
fn waits_for_other_device(pod: &Pod) -> bool {
    if LastRetry::from_pod(pod).is_none() {
        return false;
    }
    if piecework_api::pod::node(pod).is_none() {
        return describe_wait(pod).contains(FAILED_DEVICES_REASON);
    }
    pods::iter_container_statuses(pod)
        .filter_map(|status| status.state.as_ref()?.waiting.as_ref())
        .all(|waiting| waiting.message.is_none())
}

fn has_init_containers(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| &spec.init_containers).any(|list| !list.is_empty())
}

/// Returns whether the Pod is waiting for the program of this init container. Its restarts are
/// limited by `backoffLimit`, unless it is a sidecar.
fn is_initializing(pod: &Pod, status: &ContainerStatus) -> bool {
    let Some(state) = &status.state else { return false };
    if pods::is_sidecar(pod, &status.name) {
        return state.running.is_some() && status.started != Some(true);
    }
    let reason = state.waiting.as_ref().and_then(|waiting| waiting.reason.as_deref());
    state.running.is_some() || reason == Some("CrashLoopBackOff")
}

fn describe_missed_start(pod: &Pod, limit: SignedDuration) -> String {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    format!("Pod {name} did not start within {limit:#}: {}", describe_wait(pod))
}

/// Returns the scheduler's part of a `StartDeadlineExceeded` message, if the Pod was unschedulable.
pub fn parse_scheduler_message(message: &str) -> Option<&str> {
    Some(message.split_once(": Unschedulable")?.1.trim_start_matches(": "))
}

fn describe_wait(pod: &Pod) -> String {
    let join = |reason: &Option<String>, message: &Option<String>| {
        reason.iter().chain(message).map(String::as_str).collect::<Vec<_>>().join(": ")
    };
    let Some(node) = piecework_api::pod::node(pod) else {
        return condition(pod, "PodScheduled").map_or_else(
            || "no scheduler has handled it".into(),
            |scheduled| join(&scheduled.reason, &scheduled.message),
        );
    };
    // A container that only waits for another one has no message.
    let waiting = pods::iter_container_statuses(pod)
        .filter_map(|status| Some((&status.name, status.state.as_ref()?.waiting.as_ref()?)))
        .min_by_key(|(_, waiting)| waiting.message.is_none());
    match waiting {
        Some((name, state)) => format!("container {name}: {}", join(&state.reason, &state.message)),
        None => format!("node {node} has not reported its containers"),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodCondition;
    use piecework_batch_api::attempts::LAST_RETRY_ANNOTATION;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_wait_of_a_last_retry_for_another_device_does_not_count() {
        let unschedulable = |message: &str| {
            let condition = json!({"type": "PodScheduled", "status": "False", "message": message});
            json!({"phase": "Pending", "conditions": [condition]})
        };
        let waiting = |message: Option<&str>| {
            let container = json!({"name": "c", "state": {"waiting": {"message": message}}});
            json!({"phase": "Pending", "containerStatuses": [container]})
        };
        for (is_last, node, status, counts) in [
            ("true", None, unschedulable(FAILED_DEVICES_REASON), false),
            ("true", None, unschedulable("Insufficient cpu"), true),
            ("true", Some("n"), waiting(None), false),
            ("true", Some("n"), waiting(Some("no such image")), true),
            ("false", Some("n"), waiting(None), true),
        ] {
            let metadata = json!({"annotations": {LAST_RETRY_ANNOTATION: is_last}});
            let pod = json!({"metadata": metadata, "spec": {"nodeName": node}, "status": status});
            let pod: Pod = piecework_codec::from_value(pod).unwrap();
            assert_eq!(find_wait_start(&pod).is_some(), counts, "{pod:?}");
        }
    }

    #[test]
    fn scheduler_message_round_trips_through_a_missed_start() {
        for (reason, expected) in [("Unschedulable", Some("a: b.")), ("SchedulingGated", None)] {
            let mut pod = Pod::default();
            pod.status.get_or_insert_default().conditions = Some(vec![PodCondition {
                type_: "PodScheduled".into(),
                reason: Some(reason.into()),
                message: Some("a: b.".into()),
                ..PodCondition::default()
            }]);
            let message = describe_missed_start(&pod, SignedDuration::from_secs(5));
            assert_eq!(parse_scheduler_message(&message), expected);
        }
    }
}
