//! Keeps an item's last retry off a node on all of whose devices it has failed, while waiting can
//! get it another (spec/extensions.md). Among the devices of one node, the agent chooses.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::quantity::Quantity;
use piecework_batch_api::attempts::{FailedPlacement, LastRetry};

use crate::{
    NodeView, Snapshot,
    filter::{self, NodeInfo},
    hold::is_device,
    requests::{Demand, amount},
};

/// Returns whether the node has a requested device on which the Pod's item has not failed.
pub(crate) fn has_untried_device(pod: &Pod, demand: &Demand, node_info: &NodeInfo) -> bool {
    let failed = FailedPlacement::list_devices(pod, filter::name(&node_info.node));
    let tried = Quantity::from_value(BTreeSet::from_iter(failed).len() as i64);
    (demand.requests.keys())
        .any(|resource| is_device(resource) && amount(&node_info.allocatable, resource) > tried)
}

/// Returns whether the Pod is a last retry that should wait for a node with an untried device.
pub(crate) fn has_alternative(
    pod: &Pod,
    demand: &Demand,
    node_infos: &NodeView<'_>,
    snapshot: &Snapshot<'_>,
) -> bool {
    let Some(retry) = LastRetry::from_pod(pod) else { return false };
    let drained = snapshot.cluster.view_drained();
    node_infos.values().any(|node_info| {
        let empty = drained.get(filter::name(&node_info.node));
        empty.is_some_and(|empty| filter::check_node(pod, demand, empty).is_none())
            && has_untried_device(pod, demand, node_info)
            && (retry.waits_for_other_jobs(snapshot.now)
                || node_info.placed.iter().any(|other| retry.is_sibling(other)))
    })
}
