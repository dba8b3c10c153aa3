//! Passes on what nodes say about why they take no Pods.

use k8s_openapi::api::core::v1::Node;
use piecework_scheduler::filter;

use crate::text::neutralize;

const MAX_NODES: usize = 5;

/// Returns a sentence for each of the first few nodes that report that they are not ready.
pub fn describe_unready_nodes<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    let describe = |node: &Node| {
        let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
        let ready = conditions.find(|found| found.type_ == "Ready" && found.status == "False")?;
        let reason = ready.message.as_deref()?;
        Some(neutralize(&format!("Node {} takes no Pods: {reason}.", filter::name(node))))
    };
    nodes.into_iter().filter_map(describe).take(MAX_NODES).collect()
}
