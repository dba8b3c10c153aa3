//! Exactly-once Pod counting with tracking finalizers (spec/jobs.md 4.10).
//!
//! A finished Pod's UID is first stored in the status, then its finalizer is removed, and only then
//! is it added to a counter.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{JobSpec, JobStatus, UncountedTerminatedPods};

use super::{
    failure_policy::{self, FailureAction},
    indexed::IndexProgress,
    outcome::JobOutcome,
    pod_summary::{PodState, PodSummary},
    pods,
};
use crate::ownership::ObjectRef;

/// Limit on the UIDs in `status.uncountedTerminatedPods` plus the indexes completed in one sync
/// (spec/jobs.md appendix B).
pub const UNCOUNTED_LIMIT: usize = 500;

/// `status.uncountedTerminatedPods` and the counters it feeds.
#[derive(Debug, Clone, Default)]
pub struct PodTally {
    pub succeeded: i64,
    pub failed: i64,
    pub uncounted_succeeded: Vec<String>,
    pub uncounted_failed: Vec<String>,
    /// Set for Indexed Jobs, whose `succeeded` is derived from it.
    pub progress: Option<IndexProgress>,
}

impl PodTally {
    /// Reads the counters from a stored status.
    pub fn from_status(spec: &JobSpec, status: &JobStatus) -> Self {
        let lists = status.uncounted_terminated_pods.clone().unwrap_or_default();
        PodTally {
            succeeded: i64::from(status.succeeded.unwrap_or(0)),
            failed: i64::from(status.failed.unwrap_or(0)),
            uncounted_succeeded: lists.succeeded.unwrap_or_default(),
            uncounted_failed: lists.failed.unwrap_or_default(),
            progress: IndexProgress::from_status(spec, status),
        }
    }

    /// Returns the UIDs in both uncounted lists.
    pub fn uncounted_uids(&self) -> BTreeSet<String> {
        self.uncounted_succeeded.iter().chain(&self.uncounted_failed).cloned().collect()
    }

    /// Returns the number of uncounted UIDs.
    pub fn uncounted_len(&self) -> usize {
        self.uncounted_succeeded.len() + self.uncounted_failed.len()
    }

    /// Moves Pods whose finalizer is gone from the uncounted lists into the counters (steps 1 and
    /// 6).
    pub fn flush(&mut self, has_finalizer: impl Fn(&str) -> bool) {
        let before = self.uncounted_succeeded.len();
        self.uncounted_succeeded.retain(|uid| has_finalizer(uid));
        self.succeeded += (before - self.uncounted_succeeded.len()) as i64;
        let before = self.uncounted_failed.len();
        self.uncounted_failed.retain(|uid| has_finalizer(uid));
        self.failed += (before - self.uncounted_failed.len()) as i64;
    }

    /// Writes the counters and lists to `status`.
    pub fn write(&self, status: &mut JobStatus) {
        if let Some(progress) = &self.progress {
            progress.write(status);
        }
        status.succeeded = to_status_counter(
            self.progress.as_ref().map_or(self.succeeded, |progress| progress.completed.len()),
        );
        status.failed = to_status_counter(self.failed);
        status.uncounted_terminated_pods = Some(UncountedTerminatedPods {
            succeeded: (!self.uncounted_succeeded.is_empty())
                .then(|| self.uncounted_succeeded.clone()),
            failed: (!self.uncounted_failed.is_empty()).then(|| self.uncounted_failed.clone()),
        });
    }
}

/// Converts a count to its API form, which omits zero.
pub fn to_status_counter(value: i64) -> Option<i32> {
    i32::try_from(value).ok().filter(|value| *value != 0)
}

/// The result of `record_pods`.
#[derive(Debug, Default)]
pub struct RecordedPods {
    /// Pods whose finalizer can be removed once the status is stored.
    pub untrack: Vec<ObjectRef>,
    /// The limit was reached; more are left for the next sync.
    pub limited: bool,
}

/// Records the UIDs and completed indexes of `candidates` in the tally (step 2).
///
/// `is_stopping` means that an earlier sync stored the outcome, and may have deleted Pods for it.
pub fn record_pods(
    tally: &mut PodTally,
    candidates: &[PodSummary<'_>],
    spec: &JobSpec,
    outcome: Option<&JobOutcome>,
    is_stopping: bool,
) -> RecordedPods {
    let failing = matches!(outcome, Some(JobOutcome::Failure { .. }));
    let is_early_success = outcome.is_some_and(JobOutcome::is_early_success);
    let uncounted_uids = tally.uncounted_uids();
    let mut completed = BTreeSet::new();
    let mut recorded = RecordedPods::default();
    for summary in candidates {
        let uid = summary.uid;
        let pod = summary.pod;
        let full = tally.uncounted_len() + completed.len() >= UNCOUNTED_LIMIT;
        let entry = if uncounted_uids.contains(uid) {
            None
        } else if summary.state == PodState::Succeeded {
            Some(TallyEntry::Succeeded)
        } else {
            // `Ignore` also applies to a disrupted Pod that is still running when its Job fails.
            let ignored = failure_policy::evaluate(spec, pod) == FailureAction::Ignore;
            // Pods stopped by an early success are not failures, even if first seen after a crash
            // (4.9.4).
            let stopped = is_early_success && is_stopping && pods::is_deleting(pod);
            ((summary.failed || failing) && !ignored && !stopped).then_some(TallyEntry::Failed)
        };
        // Indexed Jobs skip Pods without a valid index and count one success per index.
        let new_entry = match (entry, &tally.progress, summary.index) {
            (None, ..) | (_, Some(_), None) => None,
            (Some(TallyEntry::Succeeded), Some(progress), Some(index)) => {
                (progress.is_unfinished(index) && !completed.contains(&index))
                    .then_some(TallyEntry::Succeeded)
            }
            (entry, ..) => entry,
        };
        if new_entry.is_some() && full {
            recorded.limited = true;
            continue;
        }
        match (new_entry, summary.index) {
            (Some(TallyEntry::Succeeded), Some(index)) => {
                completed.insert(index);
            }
            (Some(TallyEntry::Succeeded), None) => tally.uncounted_succeeded.push(uid.to_owned()),
            (Some(TallyEntry::Failed), _) => tally.uncounted_failed.push(uid.to_owned()),
            (None, _) => {}
        }
        recorded.untrack.push(ObjectRef::from_meta(&pod.metadata));
    }
    if let Some(progress) = tally.progress.as_mut() {
        progress.completed = progress.completed.union(completed);
    }
    recorded
}

#[derive(Debug, Clone, Copy)]
enum TallyEntry {
    Succeeded,
    Failed,
}
