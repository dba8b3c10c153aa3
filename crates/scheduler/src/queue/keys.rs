//! The keys by which the queue sorts and groups Pods.

use std::{
    cmp::Reverse,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Time};
use piecework_api::gang;
use piecework_codec::Codec;

use crate::{claims, lifetime, preemption, requests::Demand};

/// A Pod's sort key in the queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePosition {
    priority: Reverse<i32>,
    created: Option<Time>,
    namespace: Option<Arc<str>>,
    /// Length and name. Timestamps have one-second resolution, and sorting by length keeps an
    /// Indexed Job's Pods in index order.
    name: Option<(usize, Arc<str>)>,
    uid: Option<Arc<str>>,
}

impl QueuePosition {
    pub(crate) fn from_pod(pod: &Pod) -> Self {
        let meta = &pod.metadata;
        QueuePosition {
            priority: Reverse(preemption::priority(pod)),
            created: meta.creation_timestamp.clone(),
            namespace: meta.namespace.as_deref().map(Arc::from),
            name: meta.name.as_deref().map(|name| (name.len(), name.into())),
            uid: meta.uid.as_deref().map(Arc::from),
        }
    }
}

/// A hash of a Pod's scheduling requirements. Labels are excluded because they differ for every
/// Job, so a head may omit a Pod that fits only because of its labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequirementsHash(u64);

impl RequirementsHash {
    pub(crate) fn from_pod(pod: &Pod) -> Self {
        let mut hasher = DefaultHasher::new();
        // A nominated Pod gets its own group, because its reservation only applies in rounds that
        // include it.
        preemption::nominated_node(pod)
            .map(|_| (&pod.metadata.namespace, &pod.metadata.name))
            .hash(&mut hasher);
        Demand::from_pod(pod).hash(&mut hasher);
        (lifetime::time_limit(pod), gang::annotated_min_count(pod)).hash(&mut hasher);
        claims::keys(pod).for_each(|claim| claim.hash(&mut hasher));
        if let Some(spec) = &pod.spec {
            (
                spec.priority,
                &spec.preemption_policy,
                &spec.node_selector,
                spec.resource_claims.is_some(),
            )
                .hash(&mut hasher);
            for toleration in spec.tolerations.iter().flatten() {
                (&toleration.key, &toleration.operator, &toleration.value, &toleration.effect)
                    .hash(&mut hasher);
            }
            if spec.affinity.is_some() || spec.topology_spread_constraints.is_some() {
                let affinity = spec.affinity.as_ref().map(|affinity| affinity.to_json().ok());
                let spread = spec
                    .topology_spread_constraints
                    .iter()
                    .flatten()
                    .map(|constraint| constraint.to_json().ok());
                (&pod.metadata.namespace, affinity, Vec::from_iter(spread)).hash(&mut hasher);
            }
        }
        RequirementsHash(hasher.finish())
    }
}
