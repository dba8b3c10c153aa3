//! Checks a new Pod's node selector, node affinity and manually advertised resources, which a Pod
//! that sets `nodeName` may violate (spec/jobs.md 9.5).

use k8s_openapi::api::core::v1::{Node, Pod};
use piecework_api::affinity;
use piecework_client::Api;

use crate::{
    context::Context,
    node_status::node::get_capacity,
    pod::{devices, observed::Rejection},
};

/// Returns a rejection if the Pod does not match this node. The Node is fetched fresh, and only for
/// Pods with constraints.
pub async fn check(context: &Context, pod: &Pod) -> Option<Rejection> {
    let spec = pod.spec.as_ref()?;
    let mut requests = devices::compute_requests(spec);
    requests.retain(|resource, _| !context.devices.manages(resource));
    let has_constraints = spec.node_selector.as_ref().is_some_and(|selector| !selector.is_empty())
        || spec.affinity.as_ref().is_some_and(|affinity| affinity.node_affinity.is_some());
    if !has_constraints && requests.is_empty() {
        return None;
    }
    // Admit the Pod if the Node cannot be read. Scheduled Pods have already been checked.
    let node = Api::<Node>::all(context.client.clone()).get(&context.facts.node_name).await.ok()?;
    for (resource, requested) in requests {
        let capacity = get_capacity(&node, &resource).unwrap_or(0);
        if requested > capacity {
            return Some(Rejection {
                reason: format!("OutOf{resource}"),
                message: format!(
                    "Node didn't have enough resource: {resource}, requested: {requested}, \
                     capacity: {capacity}"
                ),
            });
        }
    }
    (!affinity::matches(spec, &node)).then(|| Rejection {
        reason: "NodeAffinity".into(),
        message: "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector"
            .into(),
    })
}
