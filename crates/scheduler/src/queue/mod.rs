//! The scheduling queue, with Pods grouped by identical requirements.
//!
//! A round covers either the whole queue or a head whose size does not depend on the backlog. If
//! one Pod of a group fits nowhere, neither does the rest of the group, so thousands of
//! unschedulable Pods do not block other groups. If the last Pod taken from a group is bound, the
//! round ends, because an omitted Pod may be next.

mod keys;
mod lanes;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Pod;
pub(crate) use keys::{QueuePosition, RequirementsHash};
use lanes::{Lanes, OrderedPods};
use piecework_api::gang;

use crate::{
    Memory, SchedulingOrder, Snapshot,
    ledger::Ledger,
    preemption::nominated_node,
    unit::{job_key, namespace},
};

/// The minimum number of Pods that a group contributes to the head of the queue.
pub const MIN_PODS_PER_GROUP: usize = 2;
/// The minimum number of groups that a namespace contributes to the head of the queue.
const MIN_GROUPS_PER_NAMESPACE: usize = 8;

type PodsByJob = Lanes<Arc<str>, OrderedPods>;

/// Pending Pods by priority and age.
#[derive(Debug, Default, PartialEq)]
pub struct SchedulingQueue {
    pods: OrderedPods,
    groups: Lanes<RequirementsHash, OrderedPods>,
    namespaces: Lanes<Arc<str>, Lanes<RequirementsHash, PodsByJob>>,
    gangs: PodsByJob,
    nominated: OrderedPods,
}

/// The Pods to schedule in one round.
#[derive(Debug)]
pub struct SchedulingRound {
    pub pods: Vec<Arc<Pod>>,
    /// The Pods after which an omitted Pod may be next. Binding one of them ends the round.
    pub frontier: Vec<Arc<Pod>>,
}

impl SchedulingQueue {
    pub(crate) fn insert(&mut self, pod: &Arc<Pod>) {
        let position = QueuePosition::from_pod(pod);
        self.update(pod, |pods| drop(pods.insert(position.clone(), pod.clone())));
    }

    /// Removes a Pod. `pod` must be the version that was inserted.
    pub(crate) fn remove(&mut self, pod: &Pod) {
        let position = QueuePosition::from_pod(pod);
        self.update(pod, |pods| drop(pods.remove(&position)));
    }

    /// Applies `change` to every list to which the Pod belongs.
    fn update(&mut self, pod: &Pod, change: impl Fn(&mut OrderedPods) + Copy) {
        let requirements = RequirementsHash::from_pod(pod);
        change(&mut self.pods);
        self.groups.update(requirements, change);
        self.namespaces.update(namespace(pod).into(), |groups| {
            groups.update(requirements, |jobs| jobs.update(job_key(pod).into(), change));
        });
        if let Some(job) = gang::job_uid(pod) {
            self.gangs.update(job.into(), change);
        }
        if nominated_node(pod).is_some() {
            change(&mut self.nominated);
        }
    }

    /// Returns a round with every Pod. `is_pending` filters out Pods that have just been bound.
    pub fn select_all(&self, is_pending: impl Fn(&Pod) -> bool) -> SchedulingRound {
        let pods = self.pods.values().filter(|pod| is_pending(pod)).cloned().collect();
        SchedulingRound { pods, frontier: Vec::new() }
    }

    /// Returns a round with about the next `size` Pods, and a few of each namespace and group.
    /// Holders of reservations and partly bound gangs are always included, and no gang is split.
    ///
    /// Reads the time, order, nodes and placed Pods of `cluster`. See
    /// [`SchedulingQueue::select_all`] for `is_pending`.
    pub fn select_head(
        &self,
        size: usize,
        cluster: &Snapshot<'_>,
        memory: &Memory,
        is_pending: impl Fn(&Pod) -> bool,
    ) -> SchedulingRound {
        let Some((cutoff, _)) = self.pods.iter().filter(|(_, pod)| is_pending(pod)).nth(size)
        else {
            return self.select_all(is_pending);
        };
        let mut head =
            Head { pods: BTreeMap::new(), frontier: Vec::new(), is_pending: &is_pending };
        match cluster.order {
            SchedulingOrder::Age => self.select_by_age(&mut head, size, cutoff),
            SchedulingOrder::Fair => self.select_by_share(&mut head, size, cluster, memory),
        }
        let placed = cluster.placed.iter().map(|placed| &placed.pod);
        let members = head.pods.values().copied().chain(placed);
        let gangs: BTreeSet<&str> = members.filter_map(|pod| gang::job_uid(pod)).collect();
        head.pods.extend(gangs.into_iter().filter_map(|job| self.gangs.get(&job.into())).flatten());
        let pods = head.pods.into_values().filter(|pod| is_pending(pod)).cloned().collect();
        SchedulingRound { pods, frontier: head.frontier }
    }

    /// Selects the Pods before `cutoff`, and the front of the earliest groups.
    fn select_by_age<'a>(&'a self, head: &mut Head<'a>, size: usize, cutoff: &QueuePosition) {
        let per_group = (size / self.groups.len()).max(MIN_PODS_PER_GROUP);
        for (index, (first, group)) in self.groups.iter().enumerate() {
            if first >= cutoff && index * per_group >= size {
                head.pods.retain(|position, _| *position < first);
                break;
            }
            head.take_front(group, per_group.max(group.range(..cutoff).count()));
        }
    }

    /// Selects the next Jobs in the earliest groups of every namespace.
    fn select_by_share<'a>(
        &'a self,
        head: &mut Head<'a>,
        size: usize,
        cluster: &Snapshot<'_>,
        memory: &Memory,
    ) {
        let ledger = Ledger::new(cluster);
        let per_namespace = size / self.namespaces.len();
        for (_, groups) in self.namespaces.iter() {
            let per_group = (per_namespace / groups.len()).max(MIN_PODS_PER_GROUP);
            for (_, jobs) in groups.iter().take(per_namespace.max(MIN_GROUPS_PER_NAMESPACE)) {
                head.take_next_jobs(jobs, per_group, &ledger, memory);
            }
        }
        head.pods.extend(&self.nominated);
        for reservation in &memory.reservations {
            head.pods
                .extend(self.pods.get_key_value(&QueuePosition::from_pod(&reservation.holder)));
        }
    }
}

/// The head of the queue while it is being selected.
struct Head<'a> {
    pods: BTreeMap<&'a QueuePosition, &'a Arc<Pod>>,
    frontier: Vec<Arc<Pod>>,
    is_pending: &'a dyn Fn(&Pod) -> bool,
}

impl<'a> Head<'a> {
    fn take_front(&mut self, pods: &'a OrderedPods, count: usize) {
        let is_pending = self.is_pending;
        let mut pending = pods.iter().filter(|(_, pod)| is_pending(pod));
        let front: Vec<_> = pending.by_ref().take(count).collect();
        if pending.next().is_some() {
            self.frontier.extend(front.last().map(|(_, pod)| Arc::clone(pod)));
        }
        self.pods.extend(front);
    }

    /// Takes the front of the `count` Jobs with the lowest rank.
    fn take_next_jobs(
        &mut self,
        jobs: &'a PodsByJob,
        count: usize,
        ledger: &Ledger<'_>,
        memory: &Memory,
    ) {
        let (mut candidates, mut unserved) = (Vec::new(), 0);
        for (_, pods) in jobs.iter() {
            let Some((position, first)) = pods.iter().find(|(_, pod)| (self.is_pending)(pod))
            else {
                continue;
            };
            let (share, turn) = ledger.rank_job(first, memory);
            candidates.push(((share, turn, position), first, pods));
            // A Job that has not run yet ranks before all younger ones.
            unserved += usize::from(share == 0 && turn.is_first());
            if unserved > count {
                break;
            }
        }
        candidates.sort_by_key(|(rank, ..)| *rank);
        if candidates.len() > count {
            candidates.truncate(count);
            self.frontier.extend(candidates.last().map(|(_, first, _)| Arc::clone(first)));
        }
        for &(.., pods) in &candidates {
            self.take_front(pods, (count / candidates.len()).max(MIN_PODS_PER_GROUP));
        }
    }
}
