//! The output of a Job reconciliation.
//!
//! Stages are applied in order. The applier stops at the first failure, and the next reconciliation
//! resumes from there. `CreatePods` must not depend on `RemoveFinalizers` or a status write that
//! follows it, because it still runs if that is permanently rejected.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::JobStatus, core::v1::Pod};

use super::state::BackoffRecord;
use crate::ownership::ObjectRef;

/// The actions computed by one reconciliation.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub stages: Vec<Stage>,
    /// When to reconcile again. A time at or before `now` means that a batch limit was reached.
    pub requeue_at: Option<Timestamp>,
    /// Each Event is emitted once its stage has been applied, and after any Pods that the next
    /// stage creates.
    pub events: Vec<Event>,
    /// Reasons why the Job cannot be reconciled at all.
    pub problems: Vec<UnsupportedField>,
    /// The input chunk that must be loaded before more Pods can be created.
    pub needed_chunk: Option<usize>,
}

/// One step of a [`Plan`].
#[derive(Debug, Clone, PartialEq)]
pub enum Stage {
    /// Removes the Job's owner reference and the tracking finalizer from each Pod, conditional on
    /// its resourceVersion (spec/jobs.md 4.4).
    ReleasePods(Vec<ObjectRef>),
    /// Adds a controller reference and the tracking finalizer to each Pod, conditional on its
    /// resourceVersion. The applier first fetches the Job and stops if it was recreated or is being
    /// deleted.
    AdoptPods(Vec<ObjectRef>),
    /// Sets annotations of each Pod with a UID precondition, ignoring missing Pods.
    AnnotatePods(Vec<(ObjectRef, BTreeMap<&'static str, String>)>),
    /// Deletes Pods with a UID precondition, ignoring missing ones. Emits `SuccessfulDelete` or
    /// `FailedDelete` for each.
    ///
    /// With `uncounted`, the tracking finalizer is removed first so that the Pod does not count as
    /// failed (4.8). That patch is conditional on the resourceVersion, so a concurrent success is
    /// not lost. Otherwise the finalizer stays until the Pod is counted.
    DeletePods { pods: Vec<ObjectRef>, uncounted: bool },
    /// Updates `/status`, conditional on the resourceVersion of the cached Job or of the plan's
    /// previous write.
    WriteStatus(Box<StatusWrite>),
    /// Removes the tracking finalizer with a UID precondition, ignoring missing Pods.
    RemoveFinalizers(Vec<ObjectRef>),
    /// Creates Pods in batches of 1, 2, 4, ..., stopping after a batch with an error. Emits
    /// `SuccessfulCreate` or `FailedCreate` for each.
    CreatePods(Vec<Pod>),
}

/// A planned status update.
#[derive(Debug, Clone, PartialEq)]
pub struct StatusWrite {
    pub status: JobStatus,
    /// Replaces the in-memory back-off record once the write succeeds (4.7.1).
    pub backoff: BackoffRecord,
    /// The write adds `Complete` or `Failed`.
    pub terminal: bool,
}

/// An Event on the Job (5.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Index into [`Plan::stages`], or `None` to emit the Event immediately.
    pub after_stage: Option<usize>,
    pub warning: bool,
    pub reason: String,
    pub message: String,
}

/// An unsupported field that causes the Job to be skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsupportedField {
    pub field: String,
    pub message: String,
}

impl Plan {
    /// Returns whether the plan has no stages, Events or problems.
    pub fn is_empty(&self) -> bool {
        self.stages.is_empty() && self.events.is_empty() && self.problems.is_empty()
    }

    /// Adds an Event to emit after the stages planned so far.
    pub(super) fn push_event(&mut self, warning: bool, reason: &str, message: &str) {
        let after_stage = self.stages.len().checked_sub(1);
        self.events.push(Event {
            after_stage,
            warning,
            reason: reason.into(),
            message: message.into(),
        });
    }

    pub(super) fn push_status_write(
        &mut self,
        status: &JobStatus,
        backoff: &BackoffRecord,
        terminal: bool,
    ) {
        self.stages.push(Stage::WriteStatus(Box::new(StatusWrite {
            status: status.clone(),
            backoff: backoff.clone(),
            terminal,
        })));
    }

    /// Asks for another reconciliation no later than `at`.
    pub fn requeue(&mut self, at: Timestamp) {
        self.requeue_at = Some(self.requeue_at.map_or(at, |earlier| earlier.min(at)));
    }
}
