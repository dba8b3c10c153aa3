//! Compact per-sync summaries of a Job's Pods (spec/jobs.md, terminology and 4.5).
//!
//! A sync makes several passes over as many as 100,000 mostly unchanged Pods. It scans these
//! summaries and only reads the Pods it acts on.

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use piecework_api::pod::node;
use piecework_batch_api::{attempts::is_command, items::batch::slots};

use super::{pods, replacement, state::TrackedState};
use crate::ownership::{self, ObjectRef, TRACKING_FINALIZER};

/// The lifecycle state of a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodState {
    Active,
    /// Being deleted but not yet in a terminal phase.
    Terminating,
    Succeeded,
    Failed,
}

/// The properties of a Pod that a sync needs.
#[derive(Debug, Clone, Copy)]
pub struct PodSummary<'a> {
    pub pod: &'a Pod,
    pub uid: &'a str,
    pub state: PodState,
    /// Active, and its Ready condition is True.
    pub ready: bool,
    /// Counts as failed according to 4.5.
    pub failed: bool,
    /// This sync adopts the Pod and adds the finalizer.
    adopted: bool,
    /// The finalizer was removed, although the cache may still show it.
    finalizer_removed: bool,
    /// The completion index, if the Job is Indexed and the index is valid.
    pub index: Option<i32>,
    /// How much of the Job's parallelism it takes until it ends.
    pub slots: usize,
}

impl<'a> PodSummary<'a> {
    /// Summarizes `pod`. `adopted` is true if this sync adopts it.
    pub fn new(pod: &'a Pod, adopted: bool, spec: &JobSpec, tracked_state: &TrackedState) -> Self {
        let state = match pods::phase(pod) {
            "Succeeded" if has_failed_by_deletion(pod, spec, tracked_state) => PodState::Failed,
            "Succeeded" => PodState::Succeeded,
            "Failed" => PodState::Failed,
            // It cannot be bound any more, so its item need not wait for the garbage collector.
            _ if pods::is_deleting(pod) && node(pod).is_none() && is_command(&pod.metadata) => {
                PodState::Failed
            }
            _ if pods::is_deleting(pod) => PodState::Terminating,
            _ => PodState::Active,
        };
        let uid = ownership::uid(&pod.metadata);
        PodSummary {
            pod,
            uid,
            state,
            ready: state == PodState::Active && pods::is_ready(pod),
            failed: state == PodState::Failed
                || (state == PodState::Terminating && !replacement::requires_terminal_phase(spec)),
            adopted,
            finalizer_removed: tracked_state.finalizers_removed.contains(uid),
            index: pods::index_limit(spec).and_then(|limit| pods::parse_pod_index(pod, limit)),
            slots: match state {
                PodState::Active | PodState::Terminating => slots::count_occupied(pod),
                PodState::Succeeded | PodState::Failed => 1,
            },
        }
    }

    /// Returns whether the Pod has the tracking finalizer, allowing for cache lag. Computed on
    /// demand because most Pods never need it.
    pub fn is_tracked(&self) -> bool {
        !self.finalizer_removed
            && (self.adopted || ownership::has_finalizer(&self.pod.metadata, TRACKING_FINALIZER))
    }

    /// Returns whether the Pod has finished but still has the tracking finalizer.
    pub fn is_uncounted(&self) -> bool {
        (self.failed || self.state == PodState::Succeeded) && self.is_tracked()
    }

    /// Returns a key that makes plans independent of cache order.
    pub fn sort_key(&self) -> (Timestamp, &'a str) {
        sort_key(self.pod)
    }
}

/// Returns whether the Pod was considered failed while it was terminating, which its exit code
/// cannot undo (4.9.5). The outcome of a command is its node's decision.
fn has_failed_by_deletion(pod: &Pod, spec: &JobSpec, state: &TrackedState) -> bool {
    if !pods::is_deleting(pod) || replacement::requires_terminal_phase(spec) {
        return false;
    }
    // A Pod that is deleted after it has finished gets no grace period.
    let has_grace_period = pod.metadata.deletion_grace_period_seconds.unwrap_or(0) > 0;
    let was_seen = state.seen_terminating.contains(ownership::uid(&pod.metadata));
    (has_grace_period || was_seen) && !is_command(&pod.metadata)
}

/// Returns a key that sorts Pods by creation time, then UID.
pub fn sort_key(pod: &Pod) -> (Timestamp, &str) {
    (pods::creation_time(pod), ownership::uid(&pod.metadata))
}

/// Returns how much of their Job's parallelism the Pods take.
pub fn count_slots<'a>(summaries: impl Iterator<Item = PodSummary<'a>>) -> usize {
    summaries.map(|summary| summary.slots).sum()
}

/// Collects summaries in `sort_key` order.
pub fn collect_sorted<'a>(summaries: impl Iterator<Item = PodSummary<'a>>) -> Vec<PodSummary<'a>> {
    let mut summaries: Vec<PodSummary<'a>> = summaries.collect();
    summaries.sort_unstable_by_key(PodSummary::sort_key);
    summaries
}

/// Returns an object reference for each Pod.
pub fn to_references(summaries: &[PodSummary<'_>]) -> Vec<ObjectRef> {
    summaries.iter().map(|summary| ObjectRef::from_meta(&summary.pod.metadata)).collect()
}
