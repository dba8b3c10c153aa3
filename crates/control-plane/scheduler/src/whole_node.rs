//! Empties fewer nodes for Pods that need all devices of one (ADR 0049).
//!
//! Devices idle while a node drains, and work without a timeout cannot fill the gap. An empty node
//! therefore passes from one such Pod to the next, and only some nodes drain at a time.

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::quantity::Quantity;

use crate::{
    filter::{self, NodeInfo},
    hold::is_device,
    placer::Placer,
    requests::{Demand, amount},
};

/// How far a namespace's rank may be above the lowest when it takes an empty node out of turn.
pub(crate) const MAX_LEAD_PERCENT: u128 = 15;
/// How long a Pod waits for the nodes that others are draining, which may never become empty.
const MAX_DEFERRAL: SignedDuration = SignedDuration::from_hours(48);

/// The nodes, at least two, of which a Pod would take all devices.
pub(crate) struct WholeNodes<'a> {
    pub device: String,
    count: Quantity,
    nodes: Vec<&'a NodeInfo>,
}

impl<'a> WholeNodes<'a> {
    /// Returns `None` unless the Pod needs several devices, and none of its nodes has more.
    pub fn find(pod: &Pod, placer: &'a Placer<'_>) -> Option<Self> {
        let demand = Demand::from_pod(pod);
        let (device, count) = (demand.usage())
            .find(|(resource, count)| is_device(resource) && *count > Quantity::from_value(1))?;
        let mut nodes = Vec::new();
        for (name, drained) in placer.snapshot.cluster.view_drained().iter() {
            if filter::check_node(pod, &demand, drained).is_none() {
                nodes.push(placer.node_infos.get(name).filter(|_| drained.free(device) == count)?);
            }
        }
        (nodes.len() > 1).then(|| WholeNodes { device: device.to_owned(), count, nodes })
    }

    pub fn has_empty_node(&self) -> bool {
        self.nodes.iter().any(|node| node.free(&self.device) == self.count)
    }

    /// Returns whether half of the nodes already run such a Pod.
    pub fn is_half_taken(&self) -> bool {
        let fills = |pod: &Pod| amount(&Demand::from_pod(pod).requests, &self.device) == self.count;
        self.is_half(|node| node.placed.iter().any(|pod| fills(pod)))
    }

    /// Returns whether at least half of the nodes, rounded down, match.
    pub fn is_half(&self, matches: impl Fn(&NodeInfo) -> bool) -> bool {
        self.nodes.iter().filter(|node| matches(node)).count() >= self.nodes.len() / 2
    }
}

/// Returns whether the Pod's reservation may still be put off.
pub(crate) fn is_deferrable(pod: &Pod, placer: &Placer<'_>) -> bool {
    let created = pod.metadata.creation_timestamp.as_ref();
    created.is_some_and(|time| placer.snapshot.now.duration_since(time.0) < MAX_DEFERRAL)
}
