//! The scheduling queue, with Pods grouped by identical requirements.
//!
//! A round covers either the whole queue or a head of bounded size. Scheduling a head never gives a
//! Pod capacity that an earlier, omitted Pod could have used.
//!
//! If one Pod of a group fits nowhere, neither does the rest of the group, so thousands of
//! unschedulable Pods do not block other groups.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Time};
use piecework_codec::Codec;

use crate::{SchedulingDecision, claims, preemption, requests::Demand};

/// The minimum number of Pods that a group contributes to the head of the queue.
pub const MIN_PODS_PER_GROUP: usize = 2;

/// A Pod's sort key in the queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePosition {
    priority: Reverse<i32>,
    created: Option<Time>,
    namespace: Option<String>,
    /// Length and name. Timestamps have one-second resolution, and sorting by length keeps an
    /// Indexed Job's Pods in index order.
    name: Option<(usize, String)>,
    uid: Option<String>,
}

impl QueuePosition {
    pub(crate) fn from_pod(pod: &Pod) -> Self {
        let meta = &pod.metadata;
        QueuePosition {
            priority: Reverse(preemption::priority(pod)),
            created: meta.creation_timestamp.clone(),
            namespace: meta.namespace.clone(),
            name: meta.name.clone().map(|name| (name.len(), name)),
            uid: meta.uid.clone(),
        }
    }
}

/// A hash of a Pod's scheduling requirements. Labels are excluded because they differ for every
/// Job, so a head may omit a Pod that fits only because of its labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RequirementsHash(u64);

impl RequirementsHash {
    fn from_pod(pod: &Pod) -> Self {
        let mut hasher = DefaultHasher::new();
        // A nominated Pod gets its own group, because its reservation only applies in rounds that
        // include it.
        preemption::nominated_node(pod)
            .map(|_| (&pod.metadata.namespace, &pod.metadata.name))
            .hash(&mut hasher);
        Demand::from_pod(pod).hash(&mut hasher);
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

type OrderedPods = BTreeMap<QueuePosition, Arc<Pod>>;

/// Pending Pods in scheduling order.
#[derive(Debug, Default, PartialEq)]
pub struct SchedulingQueue {
    pods: OrderedPods,
    /// Empty groups are removed.
    groups: BTreeMap<RequirementsHash, OrderedPods>,
    /// The position of each group's first Pod.
    group_heads: BTreeMap<QueuePosition, RequirementsHash>,
}

/// The Pods to schedule in one round.
#[derive(Debug)]
pub struct SchedulingRound {
    pub pods: Vec<Arc<Pod>>,
    /// For each truncated group, the last included Pod and the position of the first omitted one.
    truncated_groups: Vec<(Arc<Pod>, QueuePosition)>,
}

impl SchedulingQueue {
    pub(crate) fn insert(&mut self, pod: &Arc<Pod>) {
        let position = QueuePosition::from_pod(pod);
        self.pods.insert(position.clone(), pod.clone());
        self.update_group(RequirementsHash::from_pod(pod), |group| {
            group.insert(position, pod.clone())
        });
    }

    /// Removes a Pod. `pod` must be the version that was inserted.
    pub(crate) fn remove(&mut self, pod: &Pod) {
        let position = QueuePosition::from_pod(pod);
        self.pods.remove(&position);
        self.update_group(RequirementsHash::from_pod(pod), |group| group.remove(&position));
    }

    fn update_group<T>(
        &mut self,
        group_key: RequirementsHash,
        change: impl FnOnce(&mut OrderedPods) -> T,
    ) {
        let group = self.groups.entry(group_key).or_default();
        if let Some(first) = group.keys().next() {
            self.group_heads.remove(first);
        }
        change(group);
        match group.keys().next() {
            Some(first) => drop(self.group_heads.insert(first.clone(), group_key)),
            None => drop(self.groups.remove(&group_key)),
        }
    }

    /// Returns a round with every Pod. `is_pending` filters out Pods that have just been bound.
    pub fn select_all(&self, is_pending: impl Fn(&Pod) -> bool) -> SchedulingRound {
        SchedulingRound {
            pods: self.pods.values().filter(|pod| is_pending(pod)).cloned().collect(),
            truncated_groups: Vec::new(),
        }
    }

    /// Returns a round with the first `size` Pods, plus up to about `size` more from the front of
    /// the earliest groups. See [`SchedulingQueue::select_all`] for `is_pending`.
    pub fn select_head(&self, size: usize, is_pending: impl Fn(&Pod) -> bool) -> SchedulingRound {
        let Some((cutoff, _)) = self.pods.iter().filter(|(_, pod)| is_pending(pod)).nth(size)
        else {
            return self.select_all(is_pending);
        };
        let share = (size / self.groups.len()).max(MIN_PODS_PER_GROUP);
        let (mut selected, mut truncated_groups) =
            (Vec::<(&QueuePosition, &Arc<Pod>)>::new(), Vec::new());
        for (index, (first, group_key)) in self.group_heads.iter().enumerate() {
            if first >= cutoff && index * share >= size {
                selected.retain(|(position, _)| *position < first);
                break;
            }
            for (index_in_group, (position, pod)) in
                self.groups[group_key].iter().filter(|(_, pod)| is_pending(pod)).enumerate()
            {
                if position >= cutoff && index_in_group >= share {
                    truncated_groups.extend(
                        selected.last().map(|(_, last)| (Arc::clone(last), position.clone())),
                    );
                    break;
                }
                selected.push((position, pod));
            }
        }
        SchedulingRound {
            pods: selected.into_iter().map(|(_, pod)| pod.clone()).collect(),
            truncated_groups,
        }
    }
}

impl SchedulingRound {
    /// Keeps the decisions that omitted Pods could not have affected. The other Pods wait for the
    /// next round.
    pub fn retain_conclusive(
        &self,
        mut decisions: Vec<SchedulingDecision>,
    ) -> Vec<SchedulingDecision> {
        let fits_nowhere = |last: &Arc<Pod>| {
            decisions.iter().any(|decision| {
                matches!(
                    decision,
                    SchedulingDecision::Unschedulable { pod, .. } if Arc::ptr_eq(pod, last)
                )
            })
        };
        if let Some(end) = self
            .truncated_groups
            .iter()
            .filter(|(last, _)| !fits_nowhere(last))
            .map(|(_, next)| next)
            .min()
        {
            decisions.retain(|decision| QueuePosition::from_pod(decision.pod()) < *end);
        }
        decisions
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::{describe, node, pod, schedule};

    fn queue(pods: &[Arc<Pod>]) -> SchedulingQueue {
        let mut queue = SchedulingQueue::default();
        pods.iter().for_each(|pod| queue.insert(pod));
        queue
    }

    /// Schedules the round on a node with `cpu` CPUs.
    fn bindings(round: &SchedulingRound, cpu: u8) -> Vec<String> {
        let mut decisions = round.retain_conclusive(schedule(
            &[node("n", &cpu.to_string(), "1Gi", 100, json!({}))],
            &[],
            &round.pods,
            &[],
        ));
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
        let is_pending = |pod: &Pod| pod.metadata.name.as_deref() >= Some("4");
        assert_eq!(bindings(&queue.select_head(4, is_pending), 2), ["4 on n"]);
    }

    #[test]
    fn groups_pods_by_requirements() {
        let count_groups = |patch: &Value| {
            queue(&[pod("a", "1", "1", json!({})), pod("b", "1", "1", patch.clone())]).groups.len()
        };
        let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        let spread =
            json!([{"maxSkew": 1, "topologyKey": "k", "whenUnsatisfiable": "DoNotSchedule"}]);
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
            let (head, all) = (
                bindings(&queue.select_head(size, |_| true), capacity),
                bindings(&queue.select_all(|_| true), capacity),
            );
            prop_assert!(all.starts_with(&head), "{head:?} {all:?}");
            if size >= MIN_PODS_PER_GROUP * queue.groups.len() {
                prop_assert_eq!(head.is_empty(), all.is_empty());
            }
        }
    }
}
