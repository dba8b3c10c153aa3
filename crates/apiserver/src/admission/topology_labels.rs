//! Zone and region of a Pod's node, as labels of the Pod (upstream's plug-in PodTopologyLabels): so its containers can be told of them.
//!
//! In: the name of a node. Out: labels for a Pod that is new there or has just got it. Never: a refusal.

use piecework_api::kinds;
use piecework_json::Value;

use crate::{
    error::Outcome,
    storage::{Storage, lookup},
};

const COPIED: [&str; 2] = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

pub(crate) type Labels = Vec<(&'static str, Value)>;

/// `node`: "" for none. A node that does not exist has no labels.
pub(crate) async fn of(storage: &Storage, node: &str) -> Outcome<Labels> {
    let Some(nodes) = kinds::by_kind("v1", "Node").filter(|_| !node.is_empty()) else { return Ok(Labels::new()) };
    let Some(node) = lookup::find(storage, nodes, None, node).await? else { return Ok(Labels::new()) };
    Ok(COPIED.into_iter().filter_map(|key| Some((key, node.object["metadata"]["labels"].get(key)?.clone()))).collect())
}

/// They win over the Pod's own: they say where it runs, not where it was to run.
pub(crate) fn copy(labels: &Labels, pod: &mut Value) {
    for (key, value) in labels {
        pod["metadata"]["labels"][*key] = value.clone();
    }
}
