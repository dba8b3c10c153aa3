//! Whether a Pod that was put on this node by name may be here at all: its own node selector and node affinity say where it wants to run
//! (spec/jobs.md 9.5).
//!
//! In: a Pod that has not begun. Out: a refusal or none. Never: a request for a Pod that does not care; a refusal on old labels: the Node
//! is read now.

use k8s_openapi::api::core::v1::{Node, Pod};
use piecework_api::affinity;
use piecework_client::Api;

use crate::context::Context;
use crate::pod::observed::Refused;

pub async fn refusal(context: &Context, pod: &Pod) -> Option<Refused> {
    let spec = pod.spec.as_ref()?;
    let choosy = spec.node_selector.as_ref().is_some_and(|selector| !selector.is_empty())
        || spec.affinity.as_ref().is_some_and(|affinity| affinity.node_affinity.is_some());
    if !choosy {
        return None;
    }
    // Who cannot be asked has no objection: the scheduler has looked already, if it was the one who chose.
    let node = Api::<Node>::all(context.client.clone()).get(&context.facts.node_name).await.ok()?;
    (!affinity::matches(spec, &node)).then(|| Refused {
        reason: "NodeAffinity".into(),
        message: "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector".into(),
    })
}
