//! The words for the state of a Job, which all commands and the dashboard share.

use std::fmt;

use k8s_openapi::api::batch::v1::Job;
use piecework_api::pod::container_statuses;
use piecework_batch_api::{
    extensions::{is_cancelled_by_deadline, reason::CANCELLED},
    history::{JobOutcome, JobRecord},
    sweep::Continuation,
};
use piecework_reconcile::job::conditions::{self, COMPLETE, FAILED, FAILURE_TARGET};
use serde::{Deserialize, Serialize};

use crate::JobSnapshot;

/// The state of a Job from a user's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub enum JobState {
    Suspended,
    /// No container is running.
    Waiting,
    Running,
    Complete,
    Failed,
    Cancelled,
    /// The Job was removed before it finished.
    Interrupted,
}

impl JobState {
    /// Refines the `outcome` of a Job or of the sweep that it continues. Only ready Pods count as
    /// running.
    pub fn from_job(job: &Job, outcome: JobOutcome) -> Self {
        let status = job.status.as_ref();
        let is_suspended = job.spec.as_ref().is_some_and(|spec| spec.suspend == Some(true));
        let is_waiting = status.and_then(|status| status.ready).unwrap_or(0) == 0;
        let find = |type_| conditions::find_true(status?, type_);
        let reason =
            find(FAILED).or(find(FAILURE_TARGET)).and_then(|found| found.reason.as_deref());
        let is_cancelled = reason == Some(CANCELLED) || is_cancelled_by_deadline(job);
        match outcome {
            JobOutcome::Active if is_suspended => Self::Suspended,
            JobOutcome::Active if is_waiting => Self::Waiting,
            JobOutcome::Failed if is_cancelled => Self::Cancelled,
            _ => outcome.into(),
        }
    }

    /// Like [`Self::from_job`], for a record.
    pub fn from_record(record: &JobRecord, outcome: JobOutcome) -> Self {
        let is_cancelled = record.failure_reason.as_deref() == Some(CANCELLED);
        match outcome {
            JobOutcome::Active if record.is_suspended => Self::Suspended,
            JobOutcome::Active if record.is_waiting => Self::Waiting,
            JobOutcome::Failed if is_cancelled => Self::Cancelled,
            _ => outcome.into(),
        }
    }
}

impl From<JobOutcome> for JobState {
    fn from(outcome: JobOutcome) -> Self {
        match outcome {
            JobOutcome::Active => Self::Running,
            JobOutcome::Complete => Self::Complete,
            JobOutcome::Failed => Self::Failed,
            JobOutcome::Interrupted => Self::Interrupted,
        }
    }
}

impl fmt::Display for JobState {
    /// Writes the same word as in JSON.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// Returns the state of a sweep. Without Pods in the snapshot, only ready Pods count as running.
pub fn determine_state(snapshot: &JobSnapshot) -> JobState {
    let job = &snapshot.job;
    if snapshot.find_failure().is_some() {
        return JobState::from_job(job, JobOutcome::Failed);
    }
    if snapshot.find_condition(COMPLETE).is_some() {
        return Continuation::from_job(job).combine_outcome(JobOutcome::Complete).into();
    }
    if snapshot.is_archived {
        let active = snapshot.record.as_ref().filter(|record| record.outcome == JobOutcome::Active);
        return active
            .map_or(JobState::Interrupted, |record| JobState::from_record(record, record.outcome));
    }
    let mut containers = snapshot.pods.iter().flat_map(container_statuses);
    let is_running = containers
        .any(|container| container.state.as_ref().is_some_and(|state| state.running.is_some()));
    match JobState::from_job(job, JobOutcome::Active) {
        JobState::Waiting if is_running => JobState::Running,
        state => state,
    }
}
