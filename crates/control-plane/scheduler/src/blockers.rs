//! Finds the Pods that keep a Pod off a node through anti-affinity, a topology spread constraint
//! or a ReadWriteOncePod claim, so that preemption can evict them.
//!
//! As in kube-scheduler, only lower-priority Pods on the node itself are considered.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::{
    NodeView,
    claims::{self, Claims},
    filter::{self, NodeInfo},
    pod_affinity::{self, AffinityState, Namespaces},
    preemption::{contains, rank},
    spread::{self, SpreadState},
    unit::priority,
};

/// Returns a minimal set of Pods whose eviction lets `pod` satisfy all inter-Pod constraints on
/// `node`, sparing the most important ones. `None` if no such set exists.
pub fn find<'a>(
    pod: &Pod,
    node: &'a NodeInfo,
    nodes: &NodeView<'_>,
    namespaces: &Namespaces,
    claims: &Claims,
) -> Option<Vec<&'a Arc<Pod>>> {
    let shares_claim =
        |other: &Pod| claims::names(pod).any(|name| claims::names(other).any(|used| used == name));
    let may_block = |other: &Pod| {
        pod_affinity::conflicts(pod, other, namespaces)
            || spread::competes(pod, other)
            || shares_claim(other)
    };
    let mut candidates: Vec<_> = node
        .placed
        .iter()
        .filter(|other| priority(other) < priority(pod) && may_block(other))
        .collect();
    if candidates.is_empty() {
        return None;
    }
    candidates.sort_by(|first, other| rank(first).cmp(&rank(other)));
    let name = filter::name(&node.node);
    let mut trial = nodes.clone();
    let mut fits_without = |evicted: &[&'a Arc<Pod>]| {
        let Some(reduced) = trial.get_mut(name) else { return false };
        reduced.clone_from(node);
        reduced.placed.retain(|other| !contains(evicted, other));
        reduced.anti_affinity_pods.retain(|other| !contains(evicted, other));
        !claims.has_exclusive_conflict(pod, &trial)
            && SpreadState::new(pod, &trial).check_node(node).is_none()
            && AffinityState::new(pod, &trial, namespaces).check_node(node).is_none()
    };
    if !fits_without(&candidates) {
        return None;
    }
    let mut blockers = Vec::new();
    for (index, candidate) in candidates.iter().enumerate() {
        if !fits_without(&[&blockers[..], &candidates[index + 1..]].concat()) {
            blockers.push(*candidate);
        }
    }
    Some(blockers)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::tests::{describe, node, pod, schedule};

    /// Schedules a Pod of priority 5 beside Pods of the given priorities, which all match `app: a`.
    fn decide(mut incoming: Value, existing: &Value, priorities: &[i32]) -> String {
        let create = |name: &str, spec: Value| {
            pod(name, "1", "1", json!({"metadata": {"labels": {"app": "a"}}, "spec": spec}))
        };
        let mut placed = vec![pod("bystander", "1", "1", json!({"spec": {"nodeName": "n"}}))];
        for priority in priorities {
            let mut spec = existing.clone();
            (spec["nodeName"], spec["priority"]) = (json!("n"), json!(priority));
            placed.push(create(&format!("p{priority}"), spec));
        }
        incoming["priority"] = json!(5);
        describe(&schedule(
            &[node("n", "9", "9", 9, Value::Null)],
            &placed,
            &[create("new", incoming)],
            &[],
        ))
        .remove(0)
    }

    #[test]
    fn anti_affinity_preempts_in_both_directions() {
        let term = json!({
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": {"matchLabels": {"app": "a"}},
        });
        let anti_affinity = json!({
            "affinity": {
                "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]},
            },
        });
        assert_eq!(decide(anti_affinity.clone(), &json!({}), &[1, 2]), "new on n without p2,p1");
        assert_eq!(decide(json!({}), &anti_affinity, &[1]), "new on n without p1");
        assert!(decide(anti_affinity, &json!({}), &[1, 5]).starts_with("0/1 nodes"));
    }

    #[test]
    fn a_spread_constraint_preempts_only_the_excess() {
        let constraint = json!({
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": {"matchLabels": {"app": "a"}},
            "maxSkew": 2,
            "minDomains": 2,
            "whenUnsatisfiable": "DoNotSchedule",
        });
        assert_eq!(
            decide(json!({"topologySpreadConstraints": [constraint]}), &json!({}), &[1, 2, 3]),
            "new on n without p2,p1"
        );
    }
}
