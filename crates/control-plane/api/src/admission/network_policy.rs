//! Decides whether a cluster can enforce NetworkPolicies (ADR 0045).

use piecework_json::Value;

use crate::meta;

/// The Node annotation in which an agent states why it cannot enforce NetworkPolicies.
pub const UNSUPPORTED_ANNOTATION: &str = "piecework.dev/network-policy-unsupported";

/// Returns the reason to reject a NetworkPolicy, if one of `nodes` cannot enforce it.
pub fn find_rejection<'a>(nodes: impl IntoIterator<Item = &'a Value>) -> Option<String> {
    nodes.into_iter().find_map(|node| {
        let reason = node["metadata"]["annotations"][UNSUPPORTED_ANNOTATION].as_str()?;
        Some(format!(
            "node {:?} cannot enforce NetworkPolicies: {reason}; fix or remove the node, or omit \
             the policy",
            meta::name(node)
        ))
    })
}
