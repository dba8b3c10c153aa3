//! Explains what holds up an unfinished Job.

use k8s_openapi::api::core::v1::{Event, Pod, ResourceQuota};
use piecework_api::{
    admission::quota::QuotaError,
    duration::format_human,
    messages::WebhookRejection,
    pod::{container_statuses, node, phase},
    status::Status,
};
use piecework_batch_api::{
    attempts::{PodItems, find_main_container, identify_pod},
    extensions::{RUN_DEADLINE_ANNOTATION, START_DEADLINE_ANNOTATION, read_priority},
    items::Parameters,
    sweep::Continuation,
};
use piecework_reconcile::{
    batch::{dependencies::find_unmet_dependencies, gang_quota::Shortage},
    job::{conditions::is_finished, pods},
};

use crate::{
    Explanation, FailedItem, JobSnapshot, JobState, describe_open_pod,
    failures::format_item,
    pace::{self, Pace},
    retry, scheduling, sharing, startup, suspension,
    text::{format_list, neutralize},
};

pub fn explain(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    if snapshot.is_archived {
        explanation.notes.push(
            "This is the last recorded state. The Job belongs to a stopped server or to a \
             `piecework run` in progress."
                .into(),
        );
        return;
    }
    if let Some(blocker) = startup::find_foreign_controller(&snapshot.job) {
        explanation.add_cause("ManagedBy", format!("{} ({})", blocker.message, blocker.field));
    }
    explain_dependencies(snapshot, explanation);
    if explanation.state == JobState::Suspended {
        return suspension::explain(snapshot, explanation);
    }
    explain_failed_creation(snapshot, explanation);
    let active = || snapshot.pods.iter().filter(|pod| pods::is_active(pod));
    if active().next().is_none() {
        explain_failed_counting(snapshot, explanation);
    }
    explain_outdated_status(snapshot, active().count(), explanation);
    // In a backlog, the scheduler may have reported on only some of the Pods.
    let unplaced = active().filter(|pod| node(pod).is_none());
    if let Some(pod) = unplaced.min_by_key(|pod| scheduling::find_scheduler_message(pod).is_none())
    {
        scheduling::explain(snapshot, pod, explanation);
        sharing::explain(snapshot, pod, explanation);
    }
    for pod in active().filter(|pod| node(pod).is_some()) {
        explain_startup(snapshot, pod, explanation);
    }
    if let Some(message) = active().find_map(|pod| describe_open_pod(&snapshot.job, pod)) {
        explanation.add_cause("ContainerStillRunning", message);
    }
    retry::explain(snapshot, explanation);
    if explanation.causes.is_empty() && explanation.state == JobState::Waiting {
        explain_idle(snapshot, explanation);
    }
    note_running_items(snapshot, explanation);
    if explanation.state == JobState::Running {
        explanation.notes.extend(describe_end(snapshot));
    }
    let priority = read_priority(&snapshot.job.metadata);
    if priority != 0 {
        explanation.notes.push(format!("Its priority is {priority}."));
    }
    note_deadlines(snapshot, explanation);
}

fn describe_end(snapshot: &JobSnapshot) -> Option<String> {
    let running = snapshot.pods.iter().filter(|pod| phase(pod) == "Running");
    let running = Vec::from_iter(running.flat_map(pace::list_item_starts));
    let start = pace::find_start(&snapshot.job, snapshot.record.as_ref())?;
    let seconds =
        Pace::measure(&snapshot.job, start, &running, snapshot.now)?.estimate_seconds()?;
    Some(format!(
        "At its pace so far, it ends in about {}.",
        format_human(seconds.try_into().ok()?)
    ))
}

fn note_running_items(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let parameters = Parameters::from_job(&snapshot.job);
    let running = snapshot.pods.iter().filter(|pod| phase(pod) == "Running");
    let attempts = running.flat_map(|pod| match PodItems::from_pod(pod) {
        Some(batch) => batch.build_current(&identify_pod(pod)),
        None => {
            let main = find_main_container(pod).map(|main| &main.name);
            let status = container_statuses(pod).find(|status| Some(&status.name) == main);
            let exit = status.and_then(|status| status.state.as_ref()?.terminated.as_ref());
            Vec::from_iter(exit.is_none().then(|| identify_pod(pod)))
        }
    });
    let mut items = Vec::from_iter(attempts.filter_map(|one| Some((one.index?, one.input))));
    items.sort();
    let labels = Vec::from_iter(items.into_iter().map(|(index, input)| {
        format_item(&FailedItem { index, input: input.map(|line| parameters.describe(&line)) })
    }));
    if snapshot.is_from_options() && !labels.is_empty() {
        let list = format_list(&labels, labels.len() as u64);
        explanation.notes.push(neutralize(&format!("Running items: {list}.")));
    }
}

fn explain_dependencies(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let Some(message) = find_unmet_dependencies(&snapshot.job) else { return };
    explanation.add_cause("Dependencies", message);
    let unfinished = snapshot.dependencies.iter().find(|job| !is_finished(job));
    if let Some(name) = unfinished.map(|job| Continuation::from_job(job).name) {
        explanation.suggest(snapshot.format_command(&["why", &name]));
    }
}

/// Returns the message of the Job's last Event with `reason`, unless it has created a Pod since.
fn find_current_warning<'a>(snapshot: &'a JobSnapshot, reason: &str) -> Option<&'a str> {
    let has_reason = |event: &Event, reason: &str| event.reason.as_deref() == Some(reason);
    let latest = snapshot
        .find_events(&snapshot.job.metadata.uid)
        .into_iter()
        .find(|event| has_reason(event, reason) || has_reason(event, "SuccessfulCreate"))?;
    has_reason(latest, reason).then(|| latest.message.as_deref().unwrap_or_default())
}

/// Reports a finished Pod whose tracking finalizer cannot be removed.
fn explain_failed_counting(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let Some(message) = find_current_warning(snapshot, "FailedRemoveFinalizer") else { return };
    let rejection = WebhookRejection::parse(message).map(|rejection| rejection.to_string());
    let cause = rejection.as_deref().unwrap_or(message);
    explanation
        .add_cause("FailedRemoveFinalizer", format!("finished Pods cannot be counted: {cause}"));
}

/// Reports a webhook that has rejected the Job's status, unless the status has caught up.
fn explain_outdated_status(
    snapshot: &JobSnapshot,
    active_pods: usize,
    explanation: &mut Explanation,
) {
    let is_current = snapshot.job.status.as_ref().is_some_and(|status| {
        status.start_time.is_some()
            && (snapshot.has_more_pods
                || usize::try_from(status.active.unwrap_or(0)) == Ok(active_pods))
    });
    let message = find_current_warning(snapshot, "FailedUpdateStatus");
    if !is_current && let Some(rejection) = message.and_then(WebhookRejection::parse) {
        let cause = format!("the Job's status cannot be updated: {rejection}");
        explanation.add_cause("FailedUpdateStatus", cause);
    }
}

/// Reports a rejected Pod, unless the Job has since got the Pods that it needs.
pub fn explain_failed_creation(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let Some(message) = find_current_warning(snapshot, "FailedCreate") else { return };
    if !retry::needs_pods(&snapshot.job) {
        return;
    }
    let rejection = WebhookRejection::parse(message).map(|rejection| rejection.to_string());
    let cause = rejection.as_deref().unwrap_or(Status::strip_forbidden_prefix(message));
    explanation.add_cause("FailedCreate", format!("Pods cannot be created: {cause}"));
    if Shortage::is_permanent(cause) {
        let note =
            "One Pod needs more than the whole quota; request less, or have the quota raised.";
        explanation.notes.push(note.into());
    }
    for quota in &snapshot.quotas {
        let name = quota.metadata.name.as_deref().unwrap_or_default();
        if QuotaError::parse_exceeded_quota(cause) == Some(name) {
            explanation.notes.push(format!("Quota {name} is at {}.", format_usage(quota)));
            explanation.suggest(snapshot.format_command(&["describe", "quota", name]));
        }
    }
}

fn format_usage(quota: &ResourceQuota) -> String {
    let status = quota.status.clone().unwrap_or_default();
    let used = status.used.unwrap_or_default();
    let usage = status.hard.iter().flatten().map(|(resource, hard)| {
        format!("{} of {} {resource}", used.get(resource).map_or("0", |used| &used.0), hard.0)
    });
    usage.collect::<Vec<_>>().join(", ")
}

/// Explains why the containers of a scheduled Pod do not run.
fn explain_startup(snapshot: &JobSnapshot, pod: &Pod, explanation: &mut Explanation) {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let mut is_explained = false;
    for container in container_statuses(pod) {
        let Some(waiting) = container.state.as_ref().and_then(|state| state.waiting.as_ref())
        else {
            continue;
        };
        let reason = waiting.reason.as_deref().unwrap_or_default();
        let message = waiting.message.as_deref().unwrap_or(reason);
        let subject = format!("container {} of pod/{name}", container.name);
        match reason {
            "" | "ContainerCreating" | "PodInitializing" => continue,
            "CrashLoopBackOff" => {
                retry::explain_restart(snapshot, &subject, container, explanation)
            }
            _ if reason.contains("Image") => {
                let image = &container.image;
                let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
                let node = node.unwrap_or_default();
                explanation.add_cause(
                    "ImagePull",
                    format!(
                        "image {image} is not available on node {node}; check its name, or load \
                         it with `piecework image import`: {message}"
                    ),
                );
            }
            _ => explanation.add_cause(reason, format!("{subject} cannot start: {message}")),
        }
        is_explained = true;
    }
    // Volume and sandbox errors appear only in Events. The scheduler may record its own after them.
    let is_relevant = |event: &&Event| event.reason.as_deref() != Some("Scheduled");
    if !is_explained
        && phase(pod) == "Pending"
        && let Some(event) = snapshot.find_events(&pod.metadata.uid).into_iter().find(is_relevant)
        && event.type_.as_deref() == Some("Warning")
        && let (Some(reason), Some(message)) = (&event.reason, &event.message)
        && reason != "FailedScheduling"
    {
        explanation.add_cause(reason, format!("pod/{name} cannot start: {message}"));
    }
}

/// Explains a Job that shows neither a running container nor an error.
fn explain_idle(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let job = &snapshot.job;
    let unfinished = snapshot.pods.iter().find(|pod| !pods::has_terminated(pod));
    if let Some(pod) = unfinished {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let reason = if pods::is_deleting(pod) { "Terminating" } else { "Starting" };
        let verb = reason.to_lowercase();
        let node = node(pod).unwrap_or("<none>");
        explanation.add_cause(reason, format!("pod/{name} is {verb} on node {node}"));
    } else if job.spec.as_ref().is_some_and(|spec| spec.parallelism == Some(0)) {
        explanation.add_cause("ZeroParallelism", "no Pods run while spec.parallelism is 0");
    } else if let Some(event) = snapshot.find_events(&job.metadata.uid).first()
        && event.type_.as_deref() == Some("Warning")
        && let (Some(reason), Some(message)) = (&event.reason, &event.message)
    {
        explanation.add_cause(reason, message);
    } else if let Some(cause) = find_interruption(snapshot) {
        explanation.add_cause("Interrupted", format!("an item will run again: {cause}"));
    } else if job.status.as_ref().is_none_or(|status| status.start_time.is_none()) {
        explanation.add_cause("NotStarted", "the Job controller has not started the Job yet");
    } else if job.status.as_ref().is_some_and(|status| status.succeeded > Some(0)) {
        // Short Pods come and go between the reads of a snapshot.
        explanation.state = JobState::Running;
    } else {
        explanation.add_cause("NoRunningPod", "no Pod was seen running, but none reports an error");
    }
}

/// Returns the node fault that ended the Job's newest Pod, after which the Job pauses.
fn find_interruption(snapshot: &JobSnapshot) -> Option<&str> {
    let newest = snapshot.pods.iter().max_by_key(|pod| pods::creation_time(pod))?;
    let fault = piecework_api::pod::condition(newest, "DisruptionTarget")?;
    fault.message.as_deref().filter(|_| snapshot.is_from_options())
}

fn note_deadlines(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let limit = snapshot.job.spec.as_ref().and_then(|spec| spec.active_deadline_seconds);
    let start = snapshot.job.status.as_ref().and_then(|status| status.start_time.as_ref());
    if let (Some(limit), Some(start)) = (limit, start) {
        let left = limit.saturating_sub(snapshot.now.as_second() - start.0.as_second()).max(0);
        explanation.notes.push(format!("{left}s of {limit}s are left (activeDeadlineSeconds)."));
    }
    for (kind, key) in [("start", START_DEADLINE_ANNOTATION), ("run", RUN_DEADLINE_ANNOTATION)] {
        let note = snapshot.annotation(key).map(|limit| format!("The {kind} deadline is {limit}."));
        explanation.notes.extend(note);
    }
}
