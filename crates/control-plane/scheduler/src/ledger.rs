//! Tracks the shares of namespaces and Jobs while a round places Pods.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::share_weight;

use crate::{
    ClusterState, FairPolicy, Snapshot,
    cluster::{NamespaceUsage, Usage},
    recent_usage::RecentUsage,
    requests::{self, Amounts, Demand, to_units},
    shares,
};

/// A fraction of the cluster in fixed point, so that rounding errors do not decide ties.
pub(crate) type Share = u128;

const WHOLE_CLUSTER: f64 = 1e12;
/// Running Pods count as if they ran for this many more half-lives. Otherwise the namespace with
/// the least usage would take all free capacity at once.
const LOOKAHEAD: f64 = 0.01;

/// The resources held by each namespace and Job.
pub(crate) struct Ledger<'a> {
    pub now: Timestamp,
    pub policy: FairPolicy,
    cluster: &'a ClusterState,
    weights: BTreeMap<&'a str, f64>,
    /// What this round has added to the cluster's usage.
    charged: Usage,
}

impl<'a> Ledger<'a> {
    pub fn new(snapshot: &Snapshot<'a>) -> Self {
        Ledger {
            now: snapshot.now,
            policy: snapshot.policy,
            cluster: snapshot.cluster,
            weights: shares::collect_weights(snapshot.namespaces),
            charged: Usage::default(),
        }
    }

    pub fn charge(&mut self, pod: &Pod, demand: &Demand) {
        self.charged.add(pod, demand);
    }

    fn iter_usage(&self, namespace: &str) -> impl Iterator<Item = &NamespaceUsage> {
        self.cluster.usage.get(namespace).into_iter().chain(self.charged.get(namespace))
    }

    /// Returns the dominant share of the sum of `parts`, divided by the namespace's weight.
    fn weigh_sum<'u>(&self, namespace: &str, parts: impl Iterator<Item = &'u Amounts>) -> Share {
        let mut sum = Amounts::new();
        parts.for_each(|part| requests::add(&mut sum, part));
        let dominant = shares::find_dominant(&sum, &self.cluster.capacity);
        self.divide_by_weight(namespace, dominant.map_or(0.0, |(_, share)| share))
    }

    fn divide_by_weight(&self, namespace: &str, share: f64) -> Share {
        let weight = self.weights.get(namespace).copied().unwrap_or(share_weight::DEFAULT);
        (share / weight * WHOLE_CLUSTER).round() as Share
    }

    pub fn namespace_share(&self, namespace: &str) -> Share {
        self.weigh_sum(namespace, self.iter_usage(namespace).map(|usage| &usage.total))
    }

    /// Returns the namespace's weighted share including its recent usage. The lowest goes first.
    pub fn rank_namespace(&self, namespace: &str, recent: &RecentUsage) -> Share {
        self.rank_by(namespace, recent, |_| true)
    }

    /// Like [`Ledger::rank_namespace`], for the resources that `counts` selects.
    pub fn rank_by(
        &self,
        namespace: &str,
        recent: &RecentUsage,
        counts: impl Fn(&str) -> bool,
    ) -> Share {
        let capacity = self.cluster.capacity.iter().filter(|(resource, _)| counts(resource));
        let half_life = self.policy.half_life;
        let fractions = capacity.map(|(resource, total)| {
            let held: f64 = (self.iter_usage(namespace))
                .map(|usage| to_units(requests::amount(&usage.total, resource)))
                .sum();
            let past = recent.get(namespace, resource, self.now, half_life);
            (held + past / (half_life.as_secs_f64() * LOOKAHEAD)) / to_units(*total)
        });
        self.divide_by_weight(namespace, fractions.fold(0.0, f64::max))
    }

    pub fn job_share(&self, namespace: &str, job: &str) -> Share {
        let parts = self.iter_usage(namespace).filter_map(|usage| usage.jobs.get(job));
        self.weigh_sum(namespace, parts)
    }
}
