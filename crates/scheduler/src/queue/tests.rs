//! Tests grouping, and the head of the queue in the order of age.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{
    SchedulingDecision, schedule,
    tests::{describe, node, pod},
};

fn by_age() -> Snapshot<'static> {
    Snapshot { order: SchedulingOrder::Age, ..Snapshot::default() }
}

fn queue(pods: &[Arc<Pod>]) -> SchedulingQueue {
    let mut queue = SchedulingQueue::default();
    pods.iter().for_each(|pod| queue.insert(pod));
    queue
}

/// Schedules the round on a node with `cpu` CPUs.
fn bindings(round: &SchedulingRound, cpu: u8) -> Vec<String> {
    let nodes = &[node("n", &cpu.to_string(), "1Gi", 100, json!({}))];
    let snapshot = Snapshot { nodes, pending: &round.pods, frontier: &round.frontier, ..by_age() };
    let mut decisions = schedule(&snapshot, &mut Memory::default());
    decisions.retain(|decision| matches!(decision, SchedulingDecision::Bind { .. }));
    describe(&decisions)
}

fn pods_requesting(cpus: impl IntoIterator<Item = u8>) -> Vec<Arc<Pod>> {
    cpus.into_iter()
        .enumerate()
        .map(|(index, cpu)| pod(&index.to_string(), &cpu.to_string(), "0", json!({})))
        .collect()
}

#[test]
fn unschedulable_backlog_does_not_block_other_pods() {
    let head = queue(&pods_requesting([9; 500].into_iter().chain([8; 500]).chain([1])))
        .select_head(8, &by_age(), &Memory::default(), |_| true);
    assert_eq!((head.pods.len(), bindings(&head, 2)), (11, vec!["1000 on n".to_owned()]));
}

#[test]
fn schedulable_group_is_not_overtaken() {
    let queue = queue(&pods_requesting([2, 2, 2, 2, 2, 1]));
    assert_eq!(
        bindings(&queue.select_head(4, &by_age(), &Memory::default(), |_| true), 10),
        ["0 on n", "1 on n", "2 on n", "3 on n"]
    );
    let is_pending = |pod: &Pod| pod.metadata.name.as_deref() >= Some("4");
    assert_eq!(
        bindings(&queue.select_head(4, &by_age(), &Memory::default(), is_pending), 2),
        ["4 on n"]
    );
}

#[test]
fn groups_pods_by_requirements() {
    let count_groups = |patch: &Value| {
        queue(&[pod("a", "1", "1", json!({})), pod("b", "1", "1", patch.clone())]).groups.len()
    };
    let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    let spread = json!([{"maxSkew": 1, "topologyKey": "k", "whenUnsatisfiable": "DoNotSchedule"}]);
    for (patch, expected) in [
        (json!({"metadata": {"namespace": "other", "labels": {"job-name": "b"}}}), 1),
        (json!({"spec": {"hostname": "b", "volumes": [{"name": "v", "emptyDir": {}}]}}), 1),
        (json!({"spec": {"overhead": {"cpu": "1"}}}), 2),
        (json!({"spec": {"priority": 1}}), 2),
        (json!({"spec": {"nodeSelector": {"disk": "yes"}}}), 2),
        (json!({"spec": {"tolerations": [{"operator": "Exists"}]}}), 2),
        (json!({"spec": {"affinity": {"nodeAffinity": {}}}}), 2),
        (json!({"spec": {"topologySpreadConstraints": spread}}), 2),
        (json!({"spec": {"volumes": claim}}), 2),
        (json!({"status": {"nominatedNodeName": "n"}}), 2),
    ] {
        assert_eq!(count_groups(&patch), expected, "{patch}");
    }
}

proptest! {
    #[test]
    fn head_bindings_are_prefix_of_full_bindings(
        cpus in prop::collection::vec(1u8..7, 0..30), size in 1usize..16, capacity in 0u8..30,
    ) {
        let queue = queue(&pods_requesting(cpus));
        let head = queue.select_head(size, &by_age(), &Memory::default(), |_| true);
        let (head, all) = (
            bindings(&head, capacity),
            bindings(&queue.select_all(|_| true), capacity),
        );
        prop_assert!(all.starts_with(&head), "{head:?} {all:?}");
        if size >= MIN_PODS_PER_GROUP * queue.groups.len() {
            prop_assert_eq!(head.is_empty(), all.is_empty());
        }
    }
}
