//! Tests grouping, the selection of rounds, and reviews.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{selection::MIN_PODS_PER_GROUP, *};
use crate::{
    ClusterState, Memory, SchedulingDecision, SchedulingOrder, Snapshot, schedule,
    tests::{describe, node, pod},
};

/// A queue with the Pods that it summarizes. A Pod's UID is its `namespace/name`.
#[derive(Default)]
pub(crate) struct TestQueue {
    queue: SchedulingQueue,
    pods: BTreeMap<String, Arc<Pod>>,
}

/// The Pods of a [`Selection`].
pub(crate) struct TestRound {
    pub pods: Vec<Arc<Pod>>,
    pub frontier: Vec<Arc<Pod>>,
    order: SchedulingOrder,
}

impl TestQueue {
    pub fn insert(&mut self, pod: &Pod) {
        let key = QueuedPod::new(pod).format_key();
        let mut pod = pod.clone();
        pod.metadata.uid = Some(key.clone());
        self.queue.insert(&pod);
        self.pods.insert(key, Arc::new(pod));
    }

    pub fn remove(&mut self, pod: &Pod) {
        self.queue.remove(&QueuedPod::new(pod).format_key());
    }

    pub fn select(
        &self,
        size: usize,
        scope: Scope,
        snapshot: &Snapshot<'_>,
        memory: &Memory,
        is_pending: impl Fn(&str) -> bool,
    ) -> TestRound {
        let selection = self.queue.select(size, scope, snapshot, memory, is_pending);
        let load = |pod: &Arc<QueuedPod>| self.pods[pod.uid()].clone();
        TestRound {
            pods: selection.iter().map(load).collect(),
            frontier: selection.frontier.iter().map(load).collect(),
            order: snapshot.order,
        }
    }

    fn select_head(&self, size: usize, is_pending: impl Fn(&str) -> bool) -> TestRound {
        let snapshot = Snapshot { order: SchedulingOrder::Age, ..Snapshot::default() };
        self.select(size, Scope::Head, &snapshot, &Memory::default(), is_pending)
    }
}

fn queue(pods: &[Arc<Pod>]) -> TestQueue {
    let mut queue = TestQueue::default();
    pods.iter().for_each(|pod| queue.insert(pod));
    queue
}

/// Schedules the round on a node with `cpu` CPUs.
fn bindings(round: &TestRound, cpu: u8) -> Vec<String> {
    let cluster = &ClusterState::new(&[node("n", &cpu.to_string(), "1Gi", 100, json!({}))], &[]);
    let TestRound { pods: pending, frontier, order } = round;
    let snapshot = Snapshot { cluster, pending, frontier, order: *order, ..Snapshot::default() };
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
        .select_head(8, |_| true);
    assert_eq!((head.pods.len(), bindings(&head, 2)), (11, vec!["1000 on n".to_owned()]));
}

#[test]
fn schedulable_group_is_not_overtaken() {
    let queue = queue(&pods_requesting([2, 2, 2, 2, 2, 1]));
    assert_eq!(
        bindings(&queue.select_head(4, |_| true), 10),
        ["0 on n", "1 on n", "2 on n", "3 on n"]
    );
    let is_pending = |uid: &str| uid >= "default/4";
    assert_eq!(bindings(&queue.select_head(4, is_pending), 2), ["4 on n"]);
}

#[test]
fn unsupported_pod_does_not_block_similar_pods() {
    let pods = [("a", json!([{"name": "gpu"}])), ("b", json!([]))]
        .map(|(name, claims)| pod(name, "1", "0", json!({"spec": {"resourceClaims": claims}})));
    assert_eq!(bindings(&queue(&pods).select_head(8, |_| true), 2), ["b on n"]);
}

#[test]
fn groups_pods_by_requirements() {
    let count_groups = |patch: &Value| {
        queue(&[pod("a", "1", "1", json!({})), pod("b", "1", "1", patch.clone())])
            .queue
            .groups
            .len()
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

#[test]
fn rounds_stay_small_and_review_each_pod_once() {
    let mut queue = queue(&pods_requesting([1; 308])).queue;
    let review = |queue: &mut SchedulingQueue| {
        let scope = Scope::AllGroups { reviews: 100 };
        let round = queue.select(8, scope, &Snapshot::default(), &Memory::default(), |_| true);
        queue.mark_reviewed(&round);
        assert_eq!(round.front.len(), 8);
        (round.reviews.len(), round.has_more_reviews)
    };
    for expected in [(100, true), (100, true), (100, false), (0, false)] {
        assert_eq!(review(&mut queue), expected);
    }
    // The first and the last batch include the front.
    for expected in [92, 100, 100, 92] {
        queue.request_reviews(100);
        assert_eq!(review(&mut queue), (expected, false));
    }
}

proptest! {
    #[test]
    fn reviewed_pods_overtake_nobody(
        cpus in prop::collection::vec(1u8..5, 0..30), due in any::<u32>(), capacity in 0u8..30,
        order in prop::sample::select(&[SchedulingOrder::Age, SchedulingOrder::Fair][..]),
    ) {
        let mut queue = queue(&pods_requesting(cpus));
        let mut bits = (0..).map(|bit| (due >> bit) & 1 == 1);
        queue.queue.unreviewed.retain(|_| bits.next() == Some(true));
        let snapshot = Snapshot { order, ..Snapshot::default() };
        let memory = Memory::default();
        let [some, all] = [2, usize::MAX].map(|size| {
            let scope = Scope::AllGroups { reviews: 8 };
            bindings(&queue.select(size, scope, &snapshot, &memory, |_| true), capacity)
        });
        prop_assert!(all.starts_with(&some), "{some:?} {all:?}");
        prop_assert_eq!(some.is_empty(), all.is_empty());
    }

    #[test]
    fn head_bindings_are_prefix_of_full_bindings(
        cpus in prop::collection::vec(1u8..7, 0..30), size in 1usize..16, capacity in 0u8..30,
    ) {
        let queue = queue(&pods_requesting(cpus));
        let head = queue.select_head(size, |_| true);
        let head = bindings(&head, capacity);
        let all = bindings(&queue.select_head(usize::MAX, |_| true), capacity);
        prop_assert!(all.starts_with(&head), "{head:?} {all:?}");
        if size >= MIN_PODS_PER_GROUP * queue.queue.groups.len() {
            prop_assert_eq!(head.is_empty(), all.is_empty());
        }
    }
}
