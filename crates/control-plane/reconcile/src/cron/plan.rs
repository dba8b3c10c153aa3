//! The output of a CronJob reconciliation.
//!
//! Stages are applied in order. The applier stops at the first failure, except in
//! [`Stage::DeleteHistory`], and the next reconciliation resumes from there.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJobStatus, Job};

use super::daylight_saving::{ADJUSTED, REPEATED, SKIPPED};
use crate::ownership::ObjectRef;

/// The actions computed by one reconciliation.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// Events to emit immediately.
    pub events: Vec<Event>,
    pub stages: Vec<Stage>,
    /// When to reconcile again. `None` waits for a change.
    pub requeue_at: Option<Timestamp>,
}

/// One step of a [`Plan`].
#[derive(Debug, Clone, PartialEq)]
pub enum Stage {
    /// Updates `/status`, conditional on the CronJob's resourceVersion, then emits `events`.
    WriteStatus { status: CronJobStatus, events: Vec<Event> },
    /// Deletes Jobs with background propagation and a UID precondition, ignoring missing ones.
    /// Emits `SuccessfulDelete` or `FailedDelete` for each.
    DeleteJobs(Vec<ObjectRef>),
    /// Like `DeleteJobs`, for finished Jobs. Runs before `Start` because it may free quota. Later
    /// stages run even if it fails, so an undeletable Job cannot block the schedule.
    DeleteHistory(Vec<ObjectRef>),
    /// Creates the Job, then records it in the status. Emits `SuccessfulCreate` or `FailedCreate`.
    Start(Box<ScheduledRun>),
}

/// A Job to create for a scheduled time.
#[derive(Debug, Clone, PartialEq)]
pub struct ScheduledRun {
    pub job: Job,
    /// The time for which the run was scheduled.
    pub planned: Timestamp,
    /// The CronJob's status before the Job is created.
    pub status: CronJobStatus,
}

/// An Event on the CronJob (spec/jobs.md 7.7).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub warning: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Event {
    /// Returns whether the Event concerns a single scheduled time. Every sync produces such an
    /// Event again, but it should be published once.
    pub fn is_about_one_run(&self) -> bool {
        matches!(self.reason, "MissSchedule" | SKIPPED | REPEATED | ADJUSTED)
    }

    /// Creates an Event of type `Normal`.
    pub fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Event { warning: false, reason, message: message.into() }
    }

    /// Creates an Event of type `Warning`.
    pub fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Event { warning: true, reason, message: message.into() }
    }
}
