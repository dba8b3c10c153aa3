//! Decides whether a Job has succeeded or failed (spec/jobs.md 4.6). The first matching rule wins.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::batch::v1::{JobCondition, JobSpec, JobStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::truncate_to_seconds;

use super::{
    conditions,
    failure_policy::{self, FailureAction},
    indexed::IndexProgress,
    pod_summary::{PodState, PodSummary},
    pods, success_policy, suspend,
};

/// A Job's result, with the reason and message for its conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOutcome {
    Success { reason: String, message: String },
    Failure { reason: String, message: String },
}

impl JobOutcome {
    /// Returns the outcome of a Job that reached its completion count.
    pub fn completions_reached() -> Self {
        JobOutcome::Success {
            reason: "CompletionsReached".into(),
            message: "Reached expected number of succeeded pods".into(),
        }
    }

    /// Returns whether a success policy completed the Job, possibly with Pods still running.
    pub fn is_early_success(&self) -> bool {
        matches!(self, JobOutcome::Success { reason, .. } if reason == SUCCESS_POLICY)
    }

    pub(crate) fn failure(reason: &str, message: &str) -> Self {
        JobOutcome::Failure { reason: reason.into(), message: message.into() }
    }

    /// Sets the interim condition.
    pub fn set_interim_condition(&self, status: &mut JobStatus, now: Timestamp) {
        let (interim, _, reason, message) = self.parts();
        conditions::set(status, interim, "True", reason, message, now);
    }

    /// Sets the terminal condition and its timestamps.
    pub fn finish(&self, status: &mut JobStatus, now: Timestamp) {
        let (_, terminal, reason, message) = self.parts();
        // A finished Job needs a start time, even if it was suspended (3.4).
        let started = status.start_time.get_or_insert(Time(truncate_to_seconds(now))).0;
        // The API server rejects a completion time before the start time, which a clock step could
        // cause.
        let finished_at = now.max(started);
        conditions::set(status, terminal, "True", reason, message, finished_at);
        if matches!(self, JobOutcome::Success { .. }) {
            status.completion_time = Some(Time(truncate_to_seconds(finished_at)));
        }
    }

    /// (interim condition, terminal condition, reason, message).
    fn parts(&self) -> (&'static str, &'static str, &str, &str) {
        match self {
            JobOutcome::Success { reason, message } => {
                (conditions::SUCCESS_CRITERIA_MET, conditions::COMPLETE, reason, message)
            }
            JobOutcome::Failure { reason, message } => {
                (conditions::FAILURE_TARGET, conditions::FAILED, reason, message)
            }
        }
    }
}

/// Returns when `activeDeadlineSeconds` expires, or `None` if it is unset or the Job is suspended.
pub fn compute_deadline(spec: &JobSpec, status: &JobStatus) -> Option<Timestamp> {
    let seconds = spec.active_deadline_seconds.filter(|_| !suspend::is_suspended(spec))?;
    let start = status.start_time.as_ref()?.0;
    Some(start.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX))
}

/// Returns the outcome recorded in an interim condition. Once recorded, it never changes.
pub fn from_conditions(status: &JobStatus) -> Option<JobOutcome> {
    let reason_and_message = |condition: &JobCondition| {
        (
            condition.reason.clone().unwrap_or_default(),
            condition.message.clone().unwrap_or_default(),
        )
    };
    if let Some(condition) = conditions::find_true(status, conditions::SUCCESS_CRITERIA_MET) {
        let (reason, message) = reason_and_message(condition);
        return Some(JobOutcome::Success { reason, message });
    }
    let (reason, message) =
        reason_and_message(conditions::find_true(status, conditions::FAILURE_TARGET)?);
    Some(JobOutcome::Failure { reason, message })
}

/// Returns the outcome, if one can be determined before scaling.
///
/// `failed` and `progress` include the Pods first seen in this sync.
pub fn decide(
    spec: &JobSpec,
    status: &JobStatus,
    owned: &[PodSummary<'_>],
    failed: i64,
    progress: Option<&IndexProgress>,
    now: Timestamp,
) -> Option<JobOutcome> {
    if let Some(outcome) = from_conditions(status) {
        return Some(outcome);
    }
    // Check counted Pods too, but skip those the controller deleted without counting (4.8). Their
    // exit code, reported just before they disappear, results from the deletion.
    let is_genuine_failure =
        |summary: &PodSummary<'_>| summary.is_tracked() || !pods::is_deleting(summary.pod);
    let fatal = owned.iter().filter(|summary| summary.failed).filter_map(|summary| {
        match failure_policy::evaluate(spec, summary.pod) {
            FailureAction::FailJob(message) if is_genuine_failure(summary) => {
                Some((summary.sort_key(), message))
            }
            _ => None,
        }
    });
    if let Some((_, message)) = fatal.min() {
        return Some(JobOutcome::failure("PodFailurePolicy", &message));
    }
    let default_limit =
        if spec.backoff_limit_per_index.is_some() { i32::MAX } else { DEFAULT_BACKOFF_LIMIT };
    let limit = i64::from(spec.backoff_limit.unwrap_or(default_limit));
    if failed > limit || is_restart_budget_exhausted(spec, limit, owned) {
        return Some(JobOutcome::failure(
            "BackoffLimitExceeded",
            "Job has reached the specified backoff limit",
        ));
    }
    if compute_deadline(spec, status).is_some_and(|deadline| deadline <= now) {
        return Some(JobOutcome::failure(
            "DeadlineExceeded",
            "Job was active longer than specified deadline",
        ));
    }
    let progress = progress?;
    if let Some(outcome) = check_failed_indexes(spec, progress) {
        return Some(outcome);
    }
    let rule = success_policy::find_matching_rule(spec, progress)?;
    Some(JobOutcome::Success {
        reason: SUCCESS_POLICY.into(),
        message: format!("Matched rules at index {rule}"),
    })
}

/// Fails the Job if too many indexes failed, or if all finished and any failed (step 6).
fn check_failed_indexes(spec: &JobSpec, progress: &IndexProgress) -> Option<JobOutcome> {
    let failed = progress.failed.len();
    if progress.exceeds_failure_limit(spec, 0) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(JobOutcome::failure("MaxFailedIndexesExceeded", message));
    }
    let finished_with_failures =
        failed > 0 && failed + progress.completed.len() >= i64::from(progress.limit);
    finished_with_failures.then(|| JobOutcome::failure("FailedIndexes", "Job has failed indexes"))
}

const SUCCESS_POLICY: &str = "SuccessPolicy";

/// The default `spec.backoffLimit` without `backoffLimitPerIndex`, per the Jobs page.
pub const DEFAULT_BACKOFF_LIMIT: i32 = 6;

/// Returns whether in-place restarts under `restartPolicy: OnFailure` have reached the limit
/// (4.7.3).
fn is_restart_budget_exhausted(spec: &JobSpec, limit: i64, owned: &[PodSummary<'_>]) -> bool {
    let policy = spec.template.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    if policy != Some("OnFailure") {
        return false;
    }
    let restarts: i64 = owned
        .iter()
        .filter(|summary| matches!(summary.state, PodState::Active | PodState::Terminating))
        .map(|summary| pods::count_restarts(summary.pod))
        .sum();
    if limit == 0 { restarts > 0 } else { restarts >= limit }
}
