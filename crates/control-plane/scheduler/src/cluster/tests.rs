//! Tests incremental updates, and the choice among more nodes than are scored.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{
    placer::SCORED_NODES,
    tests::{describe, node, pod, schedule},
};

const NODES: usize = 3 * SCORED_NODES;

fn build_pod(host: u8, shape: u8) -> Arc<PlacedPod> {
    let term = json!({"topologyKey": "zone", "labelSelector": {}});
    let anti_affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    let ports = json!([{"containerPort": 1, "hostPort": 1}]);
    let mut spec = match shape % 5 {
        0 => json!({"affinity": {"podAntiAffinity": anti_affinity}}),
        1 => json!({"containers": [{"name": "c", "ports": ports}]}),
        2 => json!({"overhead": {"example.com/gpu": "1"}}),
        3 => json!({"overhead": {"memory": "9e99"}}),
        _ => json!({}),
    };
    spec["priority"] = json!(shape % 3);
    spec["restartPolicy"] = json!(if shape < 30 { "Never" } else { "Always" });
    let patch = json!({"metadata": {"namespace": (shape % 2).to_string()}, "spec": spec});
    let pod = pod(&(shape % 7).to_string(), &(shape % 4).to_string(), "1", patch);
    Arc::new(PlacedPod::new(host.to_string(), pod))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn incremental_state_matches_rebuilt_state(
        changes in prop::collection::vec((0u8..6, 0u8..3, 0u8..60), 0..40)
    ) {
        let mut cluster = ClusterState::default();
        let mut nodes = BTreeMap::new();
        let mut pods = Vec::new();
        for (action, host, shape) in changes {
            let name = host.to_string();
            match action {
                0 => {
                    nodes.insert(host, node(&name, &(shape % 9).to_string(), "1Gi", 9, json!({})));
                    cluster.set_node(&nodes[&host]);
                }
                1 => {
                    nodes.remove(&host);
                    cluster.remove_node(&name);
                }
                2 if !pods.is_empty() => {
                    cluster.remove_pod(&pods.remove(usize::from(shape) % pods.len()));
                }
                _ => {
                    let placed = build_pod(host, shape);
                    cluster.add_pod(&placed);
                    pods.push(placed);
                }
            }
            let rebuilt = ClusterState::new(&Vec::from_iter(nodes.values().cloned()), &pods);
            prop_assert!(cluster == rebuilt);
        }
    }
}

fn build_nodes(patch: &Value) -> Vec<Arc<Node>> {
    (0..NODES).map(|index| node(&format!("n{index:03}"), "8", "8Gi", 9, patch.clone())).collect()
}

#[test]
fn one_round_spreads_pods_over_all_nodes() {
    let pods = (0..2 * NODES).map(|index| pod(&index.to_string(), "1", "1", json!({})));
    let decisions = schedule(&build_nodes(&json!({})), &[], &Vec::from_iter(pods), &[]);
    let expected = (0..2 * NODES).map(|index| format!("{index} on n{:03}", index % NODES));
    assert_eq!(describe(&decisions), Vec::from_iter(expected));
}

#[test]
fn constraints_and_preferences_reach_the_fullest_node() {
    let by_name = json!([{"key": "metadata.name", "operator": "In", "values": ["z"]}]);
    let near = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {}});
    let prefer = |kind: &str, field: &str, term: Value| {
        let terms = json!([{"weight": 1, field: term}]);
        json!({"affinity": {kind: {"preferredDuringSchedulingIgnoredDuringExecution": terms}}})
    };
    let spread = json!({"maxSkew": 1, "topologyKey": "k", "whenUnsatisfiable": "ScheduleAnyway"});
    // (spec of the other nodes, spec of the Pod)
    for (others, spec) in [
        (json!({"taints": [{"key": "k", "effect": "PreferNoSchedule"}]}), json!({})),
        (json!({}), json!({"nodeSelector": {"k": "v"}})),
        (json!({}), json!({"topologySpreadConstraints": [spread]})),
        (json!({}), prefer("nodeAffinity", "preference", json!({"matchFields": by_name}))),
        (json!({}), prefer("podAffinity", "podAffinityTerm", near)),
    ] {
        let mut nodes = build_nodes(&json!({"spec": others}));
        nodes.push(node("z", "8", "8Gi", 9, json!({"metadata": {"labels": {"k": "v"}}})));
        let running = [pod("running", "6", "1", json!({"spec": {"nodeName": "z"}}))];
        let pending = [pod("new", "1", "1", json!({"spec": spec}))];
        assert_eq!(describe(&schedule(&nodes, &running, &pending, &[])), ["new on z"], "{spec}");
    }
}
