//! Tracks the shares of namespaces and Jobs while a round places Pods.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::share_weight;

use crate::{
    Memory, Snapshot, lifetime,
    memory::JobTurn,
    requests::{Amounts, Demand},
    shares,
    unit::{job_key, namespace},
};

/// A fraction of the cluster in fixed point, so that rounding errors do not decide ties.
pub(crate) type Share = u128;

const WHOLE_CLUSTER: f64 = 1e12;

/// A Job's place among those of its namespace. The lowest goes first.
pub(crate) type JobRank = (Share, JobTurn);

/// The resources held by each namespace and Job.
pub(crate) struct Ledger<'a> {
    now: Timestamp,
    capacity: Amounts,
    weights: BTreeMap<&'a str, f64>,
    namespaces: BTreeMap<&'a str, Amounts>,
    /// The part of `namespaces` that is held by Pods that will end.
    temporary: BTreeMap<&'a str, Amounts>,
    jobs: BTreeMap<(&'a str, &'a str), Amounts>,
}

impl<'a> Ledger<'a> {
    pub fn new(snapshot: &Snapshot<'a>) -> Self {
        let mut ledger = Ledger {
            now: snapshot.now,
            capacity: shares::sum_capacity(snapshot.nodes),
            weights: shares::collect_weights(snapshot.namespaces),
            namespaces: BTreeMap::new(),
            temporary: BTreeMap::new(),
            jobs: BTreeMap::new(),
        };
        for placed in snapshot.placed {
            ledger.charge(&placed.pod, &placed.demand);
        }
        ledger
    }

    pub fn charge(&mut self, pod: &'a Pod, demand: &Demand) {
        demand.add_to(self.namespaces.entry(namespace(pod)).or_default());
        demand.add_to(self.jobs.entry((namespace(pod), job_key(pod))).or_default());
        if !lifetime::is_service(pod) {
            demand.add_to(self.temporary.entry(namespace(pod)).or_default());
        }
    }

    /// Returns the dominant share of `usage`, divided by the namespace's weight.
    pub fn weigh(&self, namespace: &str, usage: &Amounts) -> Share {
        let weight = self.weights.get(namespace).copied().unwrap_or(share_weight::DEFAULT);
        let share = shares::find_dominant(usage, &self.capacity).map_or(0.0, |(_, share)| share);
        (share / weight * WHOLE_CLUSTER).round() as Share
    }

    pub fn namespace_share(&self, namespace: &str) -> Share {
        self.namespaces.get(namespace).map_or(0, |usage| self.weigh(namespace, usage))
    }

    /// Returns whether one of the namespace's own Pods will free some of the resource.
    pub fn will_free(&self, namespace: &str, resource: &str) -> bool {
        self.temporary.get(namespace).is_some_and(|usage| usage.contains_key(resource))
    }

    /// Ranks the Job whose first waiting Pod is `pod`.
    pub fn rank_job(&self, pod: &Pod, memory: &Memory) -> JobRank {
        let usage = self.jobs.get(&(namespace(pod), job_key(pod)));
        (usage.map_or(0, |usage| self.weigh(namespace(pod), usage)), memory.job_turn(pod, self.now))
    }
}
