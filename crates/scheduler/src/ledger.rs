//! Tracks the shares of namespaces and Jobs while a round places Pods.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::share_weight;

use crate::{
    ClusterState, Snapshot,
    cluster::{NamespaceUsage, Usage},
    requests::{self, Amounts, Demand},
    shares,
};

/// A fraction of the cluster in fixed point, so that rounding errors do not decide ties.
pub(crate) type Share = u128;

const WHOLE_CLUSTER: f64 = 1e12;

/// The resources held by each namespace and Job.
pub(crate) struct Ledger<'a> {
    pub now: Timestamp,
    cluster: &'a ClusterState,
    weights: BTreeMap<&'a str, f64>,
    /// What this round has added to the cluster's usage.
    charged: Usage,
}

impl<'a> Ledger<'a> {
    pub fn new(snapshot: &Snapshot<'a>) -> Self {
        Ledger {
            now: snapshot.now,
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

    fn weigh_sum<'u>(&self, namespace: &str, parts: impl Iterator<Item = &'u Amounts>) -> Share {
        let mut sum = Amounts::new();
        parts.for_each(|part| requests::add(&mut sum, part));
        self.weigh(namespace, &sum)
    }

    /// Returns the dominant share of `usage`, divided by the namespace's weight.
    pub fn weigh(&self, namespace: &str, usage: &Amounts) -> Share {
        let weight = self.weights.get(namespace).copied().unwrap_or(share_weight::DEFAULT);
        let share =
            shares::find_dominant(usage, &self.cluster.capacity).map_or(0.0, |(_, share)| share);
        (share / weight * WHOLE_CLUSTER).round() as Share
    }

    pub fn namespace_share(&self, namespace: &str) -> Share {
        self.weigh_sum(namespace, self.iter_usage(namespace).map(|usage| &usage.total))
    }

    /// Returns whether one of the namespace's own Pods will free some of the resource.
    pub fn will_free(&self, namespace: &str, resource: &str) -> bool {
        self.iter_usage(namespace).any(|usage| usage.temporary.contains_key(resource))
    }

    pub fn job_share(&self, namespace: &str, job: &str) -> Share {
        let parts = self.iter_usage(namespace).filter_map(|usage| usage.jobs.get(job));
        self.weigh_sum(namespace, parts)
    }
}
