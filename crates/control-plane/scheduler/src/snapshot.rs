//! The input of a scheduling round.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::api::{core::v1::Pod, policy::v1::PodDisruptionBudget};

use crate::{ClusterState, claims::Claims, pod_affinity::Namespaces};

/// The order in which Pods of equal priority get capacity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SchedulingOrder {
    /// The lowest share first, with reservations for large Pods.
    #[default]
    Fair,
    /// The oldest Pod that fits first, as upstream.
    Age,
}

/// The parameters of [`SchedulingOrder::Fair`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FairPolicy {
    /// The time after which usage counts half. Must not be zero.
    pub half_life: Duration,
    /// How long Pods that use reserved capacity may delay its holder.
    pub max_backfill_delay: Duration,
}

impl Default for FairPolicy {
    fn default() -> Self {
        FairPolicy {
            half_life: Duration::from_secs(7 * 24 * 3600),
            max_backfill_delay: Duration::from_secs(2 * 3600),
        }
    }
}

/// The number of Pods that each gang needs on nodes together, by Job UID.
pub type GangQuorums = BTreeMap<String, usize>;

/// The state of the cluster. The default is an empty cluster at the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    pub now: Timestamp,
    pub order: SchedulingOrder,
    pub policy: FairPolicy,
    pub cluster: &'a ClusterState,
    /// The Pods to schedule, in any order. A gang is either complete or absent.
    pub pending: &'a [Arc<Pod>],
    /// If `pending` is only the head of the queue, its [`crate::queue::Selection::frontier`].
    pub frontier: &'a [Arc<Pod>],
    pub namespaces: &'a Namespaces,
    pub claims: &'a Claims,
    pub budgets: &'a [Arc<PodDisruptionBudget>],
    pub quorums: &'a GangQuorums,
    /// By Job UID, how many Pods have yet to succeed in a gang's wave of which some already have.
    pub wave_remainders: &'a BTreeMap<String, usize>,
}

impl Default for Snapshot<'_> {
    fn default() -> Self {
        static NO_NODES: LazyLock<ClusterState> = LazyLock::new(ClusterState::default);
        static NO_CLAIMS: LazyLock<Claims> = LazyLock::new(Claims::default);
        static NO_QUORUMS: GangQuorums = GangQuorums::new();
        static NO_WAVES: BTreeMap<String, usize> = BTreeMap::new();
        Snapshot {
            now: Timestamp::UNIX_EPOCH,
            order: SchedulingOrder::default(),
            policy: FairPolicy::default(),
            cluster: &NO_NODES,
            pending: &[],
            frontier: &[],
            namespaces: &[],
            claims: &NO_CLAIMS,
            budgets: &[],
            quorums: &NO_QUORUMS,
            wave_remainders: &NO_WAVES,
        }
    }
}
