//! Interprets the assignment and progress of a batch's Pod.

use std::{collections::BTreeSet, time::Duration};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use piecework_api::pod::node;
use piecework_batch_api::{
    attempts::is_interrupted,
    extensions::{JobExtensions, reason},
    items::batch::{Assignment, BATCH_ANNOTATION, Progress},
};

use crate::job::{
    indexed::IndexProgress,
    outcome::JobOutcome,
    pod_summary::{PodState, PodSummary},
    pods, replacement, scaling,
};

/// How long after its grace period a deleted Pod may take to report its final progress.
const FINAL_REPORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// A Pod and the state of its items.
pub struct BatchPod<'a> {
    pub summary: PodSummary<'a>,
    pub succeeded: Vec<i32>,
    pub failed: Vec<i32>,
    /// The items without a result. No other Pod gets them until this one has ended.
    pub remaining: Vec<i32>,
    /// The total run time of the items with a result, or `None` if the node has reported nothing.
    pub elapsed: Option<Duration>,
    /// No further progress is expected.
    pub has_ended: bool,
    /// When to stop waiting for a deleted Pod.
    pub abandon_at: Option<Timestamp>,
}

impl<'a> BatchPod<'a> {
    /// Reads a Pod, ignoring results for items that it was not given or has released.
    pub fn read(
        summary: PodSummary<'a>,
        spec: &JobSpec,
        extensions: &JobExtensions,
        now: Timestamp,
    ) -> Self {
        let pod = summary.pod;
        let abandon_at = compute_abandon_time(spec, pod);
        let progress = Progress::from_pod(pod);
        let mut batch = BatchPod {
            summary,
            succeeded: Vec::new(),
            failed: Vec::new(),
            remaining: Vec::new(),
            elapsed: progress.as_ref().map(|progress| progress.elapsed),
            has_ended: pods::has_terminated(pod) || abandon_at.is_some_and(|at| at <= now),
            abandon_at,
        };
        let progress = progress.unwrap_or_default();
        let assigned = Assignment::read_indexes(pod).unwrap_or_default();
        let is_own_failure = batch.has_ended && !is_interrupted(pod);
        let blamed = progress.find_interrupted(&assigned);
        for item in assigned.difference(&progress.released).iter() {
            let list = if progress.succeeded.contains(item) {
                &mut batch.succeeded
            } else if progress.failed.contains(item) || (is_own_failure && blamed.contains(item)) {
                &mut batch.failed
            } else {
                &mut batch.remaining
            };
            list.extend(extensions.find_position(item).map(|position| position.0));
        }
        batch
    }

    /// Returns the number of items with a result.
    pub fn count_finished(&self) -> usize {
        self.succeeded.len() + self.failed.len()
    }

    /// Returns whether every item has a result, so that the Pod should end by itself.
    pub fn is_finishing(&self) -> bool {
        self.remaining.is_empty() && self.count_finished() > 0
    }

    /// Returns the Job's failure if the node ran this Pod as an ordinary one.
    pub fn check_node_support(&self) -> Option<JobOutcome> {
        let pod = self.summary.pod;
        (pods::has_succeeded(pod) && self.elapsed.is_none() && !self.failed.is_empty()).then(|| {
            let message = format!(
                "Node {} reported no items for Pod {}: run the Job on current piecework agents, or \
                 without {BATCH_ANNOTATION}",
                node(pod).unwrap_or_default(),
                pod.metadata.name.as_deref().unwrap_or_default(),
            );
            JobOutcome::failure(reason::BATCH_UNSUPPORTED, &message)
        })
    }
}

fn compute_abandon_time(spec: &JobSpec, pod: &Pod) -> Option<Timestamp> {
    let grace_period_end = pod.metadata.deletion_timestamp.as_ref()?.0;
    if node(pod).is_none() {
        // A deleted Pod cannot be bound any more.
        return Some(Timestamp::MIN);
    }
    let at = grace_period_end.checked_add(FINAL_REPORT_TIMEOUT).ok();
    at.filter(|_| !replacement::requires_terminal_phase(spec))
}

/// Returns the active Pods to delete: those that would repeat an item, have only cancelled ones
/// left or whose results could be missed, and then others until at most `limit` slots are left.
/// With `keep_finishing`, Pods whose items all have results are left to end by themselves.
pub fn select_surplus<'a>(
    batches: &[BatchPod<'a>],
    progress: &IndexProgress,
    limit: usize,
    keep_finishing: bool,
) -> Vec<PodSummary<'a>> {
    let is_needed = |index: &i32| *index < progress.limit && progress.is_unfinished(*index);
    let (mut valid, invalid): (Vec<&BatchPod<'a>>, Vec<_>) = batches
        .iter()
        .filter(|batch| batch.summary.state == PodState::Active)
        .filter(|batch| !(keep_finishing && batch.is_finishing()))
        .partition(|batch| {
            batch.summary.is_tracked()
                && batch.remaining.iter().any(|index| !progress.cancelled.contains(*index))
                && batch.remaining.iter().all(is_needed)
        });
    valid.sort_by_cached_key(|batch| scaling::rank_for_removal(&batch.summary));
    let mut claims = Vec::new();
    for (rank, batch) in valid.iter().enumerate() {
        claims.extend(batch.remaining.iter().map(|index| (*index, rank)));
    }
    claims.sort();
    let duplicates = claims.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    let mut ranks: BTreeSet<usize> = duplicates.map(|pair| pair[0].1).collect();
    let duplicated: usize = ranks.iter().map(|rank| valid[*rank].summary.slots).sum();
    let mut kept = valid.iter().map(|batch| batch.summary.slots).sum::<usize>() - duplicated;
    for (rank, batch) in valid.iter().enumerate() {
        if kept > limit && ranks.insert(rank) {
            kept -= batch.summary.slots;
        }
    }
    let surplus = invalid.into_iter().chain(ranks.into_iter().map(|rank| valid[rank]));
    surplus.map(|batch| batch.summary).take(scaling::MAX_PODS_PER_SYNC).collect()
}
