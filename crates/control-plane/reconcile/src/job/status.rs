//! Normalizes and compares Job statuses to avoid no-op writes (spec/jobs.md 3.1, 4.10).

use k8s_openapi::api::batch::v1::{JobStatus, UncountedTerminatedPods};

use super::{plan::Plan, state::BackoffRecord};

/// The stored status after the stages planned so far.
pub struct PlannedStatus(pub JobStatus);

impl PlannedStatus {
    /// Plans a write if `status` differs from the planned status.
    pub fn write_if_changed(
        &mut self,
        plan: &mut Plan,
        status: &JobStatus,
        backoff: &BackoffRecord,
        terminal: bool,
    ) {
        if self.0 != *status {
            self.0 = status.clone();
            plan.push_status_write(status, backoff, terminal);
        }
    }
}

/// Returns the status without the fields that a later sync can recompute: live Pod counts and the
/// start time.
pub fn without_derived_fields(status: &JobStatus) -> JobStatus {
    let uncounted = status
        .uncounted_terminated_pods
        .clone()
        .filter(|lists| *lists != UncountedTerminatedPods::default());
    JobStatus {
        active: None,
        ready: None,
        terminating: None,
        start_time: None,
        uncounted_terminated_pods: uncounted,
        ..status.clone()
    }
}

/// Converts zero counters and empty lists to `None`.
pub fn normalize(mut status: JobStatus) -> JobStatus {
    let clear_zero = |value: &mut Option<i32>| *value = value.filter(|value| *value != 0);
    clear_zero(&mut status.active);
    clear_zero(&mut status.succeeded);
    clear_zero(&mut status.failed);
    if let Some(lists) = status.uncounted_terminated_pods.as_mut() {
        lists.succeeded = lists.succeeded.take().filter(|list| !list.is_empty());
        lists.failed = lists.failed.take().filter(|list| !list.is_empty());
    }
    status.completed_indexes = status.completed_indexes.filter(|text| !text.is_empty());
    status
}
