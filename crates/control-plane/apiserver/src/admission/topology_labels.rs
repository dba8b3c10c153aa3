//! Copies a node's zone and region labels to its Pods, like upstream's PodTopologyLabels plugin, so
//! that containers can read them through the downward API.

use piecework_api::kinds;
use piecework_json::Value;

use crate::{
    error::ApiResult,
    storage::{Storage, lookup},
};

const TOPOLOGY_KEYS: [&str; 2] = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

pub(crate) type Labels = Vec<(&'static str, Value)>;

/// Returns the topology labels of `node`. The result is empty if `node` is empty or does not exist.
pub(crate) async fn read_from_node(storage: &Storage, node: &str) -> ApiResult<Labels> {
    let Some(nodes) = kinds::by_kind("v1", "Node").filter(|_| !node.is_empty()) else {
        return Ok(Labels::new());
    };
    let Some(node) = lookup::find(storage, nodes, None, node).await? else {
        return Ok(Labels::new());
    };
    Ok(TOPOLOGY_KEYS
        .into_iter()
        .filter_map(|key| Some((key, node.object["metadata"]["labels"].get(key)?.clone())))
        .collect())
}

/// Copies `labels` to the Pod, overwriting its own, because they describe where it actually runs.
pub(crate) fn copy(labels: &Labels, pod: &mut Value) {
    for (key, value) in labels {
        pod["metadata"]["labels"][*key] = value.clone();
    }
}
