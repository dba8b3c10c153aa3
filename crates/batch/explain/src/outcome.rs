//! Sums up a Job's progress, and explains how it ended.

use piecework_api::validation::MANY_COMPLETIONS_LIMIT;
use piecework_batch_api::{
    extensions::{
        is_cancelled_by_deadline,
        reason::{CANCELLED, DEPENDENCY_FAILED},
    },
    history::JobOutcome,
    items::{ItemIndexes, batch::BatchSize},
    sweep::{Continuation, SweepStatus},
};
use piecework_reconcile::{
    batch::{dependencies::find_unmet, notice},
    job::conditions::{COMPLETE, FAILED, is_finished},
};
use piecework_scheduler::diagnosis::Diagnosis;

use crate::{
    Explanation, JobSnapshot, JobState,
    failures::list_cancelled,
    scheduling,
    text::{count, format_interval},
    waiting,
};

/// Formats the sweep's counters, and the duration of its newest run.
pub fn summarize(snapshot: &JobSnapshot, state: JobState) -> String {
    let status = snapshot.job.status.clone().unwrap_or_default();
    let SweepStatus { items, succeeded, failed, .. } =
        SweepStatus::from_job(&snapshot.job, JobOutcome::Active);
    let mut parts = vec![match items {
        Some(completions) => format!("{succeeded} of {completions} succeeded"),
        None => format!("{succeeded} succeeded"),
    }];
    let mut failed_pods = u64::from(status.failed.unwrap_or(0).unsigned_abs());
    if let (Some(record), Some(_)) = (&snapshot.record, snapshot.find_failure()) {
        // The status also counts Pods that were only stopped, for example by a cancellation.
        failed_pods = failed_pods.min(record.totals.failed_attempts);
    }
    let cancelled = u64::from(list_cancelled(snapshot).len());
    match (failed.saturating_sub(cancelled), failed_pods) {
        (0, 0) => {}
        (0, attempts)
            if snapshot.is_from_options() || BatchSize::from_job(&snapshot.job).is_some() =>
        {
            parts.push(count(attempts, "failed attempt"))
        }
        (0, pods) => parts.push(count(pods, "failed Pod")),
        (items, _) => parts.push(format!("{items} failed")),
    }
    if cancelled > 0 {
        parts.push(format!("{cancelled} cancelled"));
    }
    // Kubernetes also counts Pods as active that have not started.
    if let Some(active @ 1..) = status.active
        && !snapshot.is_archived
        && state != JobState::Waiting
    {
        parts.push(format!("{active} active"));
    }
    let failed_at =
        snapshot.find_failure().and_then(|failure| failure.last_transition_time.clone());
    let start = match &snapshot.record {
        Some(record) => record.totals.started_at,
        // Resuming resets `startTime`.
        None => snapshot.job.metadata.creation_timestamp.as_ref().map(|time| time.0),
    };
    if let (Some(start), Some(end)) = (start, status.completion_time.or(failed_at)) {
        let is_rerun = Continuation::from_job(&snapshot.job).number > 0;
        let scope = if is_rerun { " in its last run" } else { "" };
        parts.push(format!("after {}{scope}", format_interval(start, end.0)));
    }
    parts.join(", ")
}

/// Explains a Job that will start no more Pods.
pub fn explain(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    if explanation.state != JobState::Complete && snapshot.find_condition(COMPLETE).is_some() {
        explanation.add_cause("ItemsLeft", "the last rerun left out items that have not succeeded");
    } else if explanation.state == JobState::Interrupted {
        let message = "the Job was deleted, or its `piecework run` exited, before it finished";
        explanation.add_cause("Interrupted", message);
    }
    let Some(failure) = snapshot.find_failure() else { return };
    let reason = failure.reason.as_deref().unwrap_or(FAILED);
    if is_cancelled_by_deadline(&snapshot.job) {
        explanation.add_cause(CANCELLED, "the Job was cancelled");
        return;
    }
    let cancelled = list_cancelled(snapshot);
    if reason == "FailedIndexes"
        && !cancelled.is_empty()
        && cancelled == ItemIndexes::failed(&snapshot.job)
    {
        return;
    }
    let missed_start = scheduling::find_missed_start(snapshot)
        .map(|message| Diagnosis::parse(message).summarize());
    let limit = describe_limit(snapshot, reason);
    let message = limit.as_deref().or(missed_start.as_deref()).or(failure.message.as_deref());
    explanation.add_cause(reason, message.unwrap_or_default());
    if reason == "MaxFailedIndexesExceeded" {
        let job = &snapshot.job;
        let all = ItemIndexes::from_job(job).unwrap_or_default();
        // An item that was awaiting a retry is among the listed failures, but not in the status.
        let listed =
            snapshot.failures.iter().flat_map(|group| ItemIndexes::parse(&group.all_indexes));
        let sets =
            Vec::from_iter(listed.chain([ItemIndexes::completed(job), ItemIndexes::failed(job)]));
        // Only the items that have run are visited, because the others can be billions.
        let counted = ItemIndexes::from_iter(sets.iter().flat_map(ItemIndexes::iter));
        if let rest @ 1.. = all.len() - counted.intersection(&all).len() {
            explanation
                .notes
                .push(format!("{} did not start or finish.", count(rest.into(), "item")));
        }
    }
    scheduling::explain_missed_start(snapshot, explanation);
    if reason.ends_with("DeadlineExceeded") {
        waiting::explain_failed_creation(snapshot, explanation);
    }
    if reason == DEPENDENCY_FAILED {
        let unmet = find_unmet(&snapshot.job);
        let finished = snapshot.dependencies.iter().filter(|job| is_finished(job));
        let mut names = finished.map(|job| Continuation::from_job(job).name);
        if let Some(name) = names.find(|name| unmet.iter().any(|each| each.name == *name)) {
            explanation.suggest(snapshot.format_command(&["why", &name]));
        }
    }
    if let Some(condition) = notice::find_condition(&snapshot.job) {
        explanation.notes.extend(condition.message.iter().map(|message| format!("{message}.")));
        if condition.reason.as_deref() == Some(notice::FAILED_REASON) {
            let name = notice::format_name(&snapshot.job);
            explanation.suggest(snapshot.format_command(&["why", &name]));
        }
    }
    if !is_finished(&snapshot.job) && !snapshot.is_archived {
        explanation
            .notes
            .push(format!("Its remaining {} are being stopped.", snapshot.name_units()));
    }
}

/// Describes the limit behind a standard reason, whose own message has no numbers.
fn describe_limit(snapshot: &JobSnapshot, reason: &str) -> Option<String> {
    let spec = snapshot.job.spec.as_ref()?;
    Some(match reason {
        "BackoffLimitExceeded" => {
            format!(
                "no retries are left ({})",
                snapshot.format_retries("backoffLimit", spec.backoff_limit?)
            )
        }
        "FailedIndexes" => format!(
            "the failed items will not be retried ({})",
            snapshot.format_retries("backoffLimitPerIndex", spec.backoff_limit_per_index?)
        ),
        "MaxFailedIndexesExceeded" if snapshot.is_from_options() => {
            match i64::from(spec.max_failed_indexes?) {
                // Large Jobs have this limit without the option.
                MANY_COMPLETIONS_LIMIT => {
                    format!("more than {MANY_COMPLETIONS_LIMIT} items failed")
                }
                limit => format!("too many items failed (--max-fails is {})", limit + 1),
            }
        }
        "MaxFailedIndexesExceeded" => {
            format!("too many items failed (maxFailedIndexes is {})", spec.max_failed_indexes?)
        }
        "DeadlineExceeded" => format!(
            "the Job did not finish within {}s (activeDeadlineSeconds)",
            spec.active_deadline_seconds?
        ),
        _ => return None,
    })
}
