//! Takes the Pods for a round from the queue, and decides when the others need one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::Cache;
use piecework_reconcile::ownership::uid;
use piecework_scheduler::{
    SchedulingDecision, Snapshot, needs_scheduling,
    preemption::nominated_node,
    queue::{Scope, Selection},
};
use tokio::time::Instant;

use super::{Scheduler, cluster::ClusterTracker};
use crate::limits;

/// A selection from the queue with its decoded Pods.
pub(super) struct Round {
    pub pods: Vec<Arc<Pod>>,
    pub frontier: Vec<Arc<Pod>>,
    /// Its `front` is sorted by UID.
    selection: Selection,
    scope: Scope,
    /// The number of Pods in the queue that are neither assumed nor paused.
    waiting: usize,
}

impl Round {
    /// Reads the Pods from the cache, and skips those that have stopped waiting. Returns `None` if
    /// one of them belongs to the frontier. Its removal from the queue triggers another round.
    fn load(
        mut selection: Selection,
        scope: Scope,
        waiting: usize,
        cache: &Cache<Pod>,
    ) -> Option<Self> {
        selection.front.sort_unstable_by(|one, other| one.uid().cmp(other.uid()));
        let pods = BTreeMap::from_iter(selection.iter().filter_map(|queued| {
            let pod = cache.get(&queued.format_key())?;
            let is_waiting = uid(&pod.metadata) == queued.uid() && needs_scheduling(&pod);
            is_waiting.then_some((queued.uid(), pod))
        }));
        let frontier = selection.frontier.iter().map(|queued| pods.get(queued.uid()).cloned());
        let frontier = frontier.collect::<Option<_>>()?;
        Some(Round { pods: pods.into_values().collect(), frontier, selection, scope, waiting })
    }

    /// Returns whether the Pod gets `FailedScheduling` Events in addition to its condition.
    pub fn gets_events(&self, pod: &Pod) -> bool {
        self.waiting <= limits::MAX_QUEUE_WITH_EVENTS || self.is_in_front(pod)
    }

    fn is_in_front(&self, pod: &Pod) -> bool {
        self.selection
            .front
            .binary_search_by_key(&uid(&pod.metadata), |queued| queued.uid())
            .is_ok()
    }
}

impl Scheduler {
    /// Charges the placed Pods for the time until now. Call it before any of them is removed.
    pub(super) fn record_usage(&mut self, cluster: &ClusterTracker) {
        let now = self.clock.now();
        let policy = self.policy;
        let before = Snapshot { now, policy, cluster: &cluster.state, ..Snapshot::default() };
        self.memory.record_usage(&before);
    }

    /// Updates `cluster` and selects Pods from the same state of the watch. Returns `None` if there
    /// is nothing to do until the next change.
    pub(super) fn prepare_round(&mut self, cluster: &mut ClusterTracker) -> Option<Round> {
        let now = self.clock.now();
        let order = self.order;
        self.record_usage(cluster);
        // A round that starts for another reason also retries the failed writes.
        self.record_outcomes(cluster);
        self.paused.retain(|_, until| *until > Instant::now());
        cluster.update_nodes();
        let mut index = self.pods.lock();
        for uid in index.take_changed() {
            self.assumed.remove(&uid);
            self.unconfirmed.remove(&uid);
            self.first_rejections.remove(&uid);
            self.paused.remove(&uid);
            self.unwritten_reports.remove(&uid);
            self.reported.remove(&uid);
            let placed = index.placed.get(&uid);
            if let (Some(ended), None) = (cluster.set_pod(&uid, placed), placed) {
                self.memory.record_end(ended, now);
            }
        }
        let queue = &mut index.queue;
        // While writes hang, the periodic reviews plan dropped reports again at a slower pace.
        if self.pool.is_idle() {
            for uid in std::mem::take(&mut self.unwritten_reports) {
                queue.request_review(&uid);
            }
        }
        let waiting = queue.len().saturating_sub(self.assumed.len() + self.paused.len());
        if waiting == 0 {
            (self.reported, self.deferred_reports) = Default::default();
            self.gangs.clear_timers();
            return None;
        }
        let scope = self.pacing.choose_scope(queue, !self.deferred_reports.is_empty());
        let snapshot = Snapshot { now, order, cluster: &cluster.state, ..Snapshot::default() };
        let is_pending =
            |uid: &str| !self.assumed.contains_key(uid) && !self.paused.contains_key(uid);
        let selection =
            queue.select(limits::QUEUE_HEAD, scope, &snapshot, &self.memory, is_pending);
        drop(index);
        Round::load(selection, scope, waiting, &self.pod_cache)
    }

    /// Leaves the front of a backlog with its earlier reasons until the next review. Otherwise
    /// every Pod could be rewritten just before it is bound.
    pub(super) fn postpone_rewrites(&self, round: &Round, decisions: &mut Vec<SchedulingDecision>) {
        if self.pacing.is_reviewing || round.pods.len() == round.waiting {
            return;
        }
        decisions.retain(|decision| {
            let SchedulingDecision::Unschedulable { pod, .. } = decision else { return true };
            nominated_node(pod).is_some()
                || !round.is_in_front(pod)
                || !self.reported.contains_key(uid(&pod.metadata))
        });
    }

    /// Records which Pods were tried, and returns when the others need a round if nothing changes.
    pub(super) fn finish_round(
        &mut self,
        round: &Round,
        decisions: &[SchedulingDecision],
    ) -> Option<Instant> {
        let bound = decisions.iter().filter_map(|decision| match decision {
            SchedulingDecision::Bind { pod, .. } => Some(Arc::as_ptr(pod)),
            _ => None,
        });
        let bound = BTreeSet::from_iter(bound);
        self.pacing.bindings += bound.len();
        if round.scope != Scope::Head {
            self.pacing.record_all_groups(round.selection.front.len().saturating_sub(bound.len()));
        }
        if round.frontier.iter().any(|pod| bound.contains(&Arc::as_ptr(pod))) {
            // The round ended early. Normally the watch reports its bindings long before this.
            return Some(Instant::now() + limits::SCHEDULING_RETRY_BASE);
        }
        let queue = &mut self.pods.lock().queue;
        queue.mark_reviewed(&round.selection);
        if round.pods.len() == round.waiting {
            None
        } else if round.scope == Scope::Head || round.selection.has_more_reviews {
            Some(self.pacing.all_groups_at)
        } else {
            self.pacing.find_next_review(queue.len())
        }
    }
}
