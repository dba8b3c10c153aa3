//! The Pods that wait for a node: in their order, and in lines of those that ask for the same.
//!
//! In: Pods that begin or cease to wait. Out: all of them, or a head whose size does not grow with them. Never: a head in which a Pod gets
//! room that one before it, which was left out, asks for and could have.
//!
//! Thousands may wait for what no node has. When one of a line fits nowhere, neither do those behind it, so the next line has its turn.

use crate::{Decision, claims, preemption, requests::Demand};
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Time};
use piecework_codec::Codec;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

/// Pods of one line that the head of the queue has at least, however many lines there are.
pub const LEAST_OF_A_LINE: usize = 2;

/// Where a Pod stands in the queue: the first field that differs decides.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    priority: Reverse<i32>,
    created: Option<Time>,
    namespace: Option<String>,
    /// Times have whole seconds. Of an Indexed Job's Pods that came together, the shorter names have the lower indexes.
    name: Option<(usize, String)>,
    uid: Option<String>,
}

impl Position {
    pub(crate) fn of(pod: &Pod) -> Self {
        let meta = &pod.metadata;
        Position {
            priority: Reverse(preemption::priority(pod)),
            created: meta.creation_timestamp.clone(),
            namespace: meta.namespace.clone(),
            name: meta.name.clone().map(|name| (name.len(), name)),
            uid: meta.uid.clone(),
        }
    }
}

/// What a Pod asks for. Not its labels, which differ for each Job: a Pod that fits only thanks to them may be missing in a head.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Signature(u64);

impl Signature {
    fn of(pod: &Pod) -> Self {
        let mut hasher = DefaultHasher::new();
        // Room that was promised to it is kept only while it is decided, so nobody stands for it.
        preemption::nominated(pod).map(|_| (&pod.metadata.namespace, &pod.metadata.name)).hash(&mut hasher);
        Demand::of(pod).hash(&mut hasher);
        claims::keys(pod).for_each(|claim| claim.hash(&mut hasher));
        if let Some(spec) = &pod.spec {
            (spec.priority, &spec.preemption_policy, &spec.node_selector, spec.resource_claims.is_some()).hash(&mut hasher);
            for toleration in spec.tolerations.iter().flatten() {
                (&toleration.key, &toleration.operator, &toleration.value, &toleration.effect).hash(&mut hasher);
            }
            if spec.affinity.is_some() || spec.topology_spread_constraints.is_some() {
                let affinity = spec.affinity.as_ref().map(|affinity| affinity.to_json().ok());
                let spread = spec.topology_spread_constraints.iter().flatten().map(|constraint| constraint.to_json().ok());
                (&pod.metadata.namespace, affinity, Vec::from_iter(spread)).hash(&mut hasher);
            }
        }
        Signature(hasher.finish())
    }
}

type Line = BTreeMap<Position, Arc<Pod>>;

#[derive(Debug, Default, PartialEq)]
pub struct Queue {
    all: Line,
    /// None of them is empty.
    lines: BTreeMap<Signature, Line>,
    /// Where each of them begins.
    firsts: BTreeMap<Position, Signature>,
}

/// The Pods that one round decides.
#[derive(Debug)]
pub struct Round {
    pub pods: Vec<Arc<Pod>>,
    /// For each line that goes on behind them: its last one here, and where the next one stands.
    followed: Vec<(Arc<Pod>, Position)>,
}

impl Queue {
    pub(crate) fn insert(&mut self, pod: &Arc<Pod>) {
        let position = Position::of(pod);
        self.all.insert(position.clone(), pod.clone());
        self.change(Signature::of(pod), |line| line.insert(position, pod.clone()));
    }

    /// `pod`: the version that was inserted.
    pub(crate) fn remove(&mut self, pod: &Pod) {
        let position = Position::of(pod);
        self.all.remove(&position);
        self.change(Signature::of(pod), |line| line.remove(&position));
    }

    fn change<T>(&mut self, signature: Signature, change: impl FnOnce(&mut Line) -> T) {
        let line = self.lines.entry(signature).or_default();
        if let Some(first) = line.keys().next() {
            self.firsts.remove(first);
        }
        change(line);
        match line.keys().next() {
            Some(first) => drop(self.firsts.insert(first.clone(), signature)),
            None => drop(self.lines.remove(&signature)),
        }
    }

    /// `waits`: false for a Pod that has just been bound.
    pub fn whole(&self, waits: impl Fn(&Pod) -> bool) -> Round {
        Round { pods: self.all.values().filter(|pod| waits(pod)).cloned().collect(), followed: Vec::new() }
    }

    /// The first `size` Pods, and at most about as many more: the first ones of the first lines. `waits`: as for [`Queue::whole`].
    pub fn head(&self, size: usize, waits: impl Fn(&Pod) -> bool) -> Round {
        let Some((behind, _)) = self.all.iter().filter(|(_, pod)| waits(pod)).nth(size) else { return self.whole(waits) };
        let share = (size / self.lines.len()).max(LEAST_OF_A_LINE);
        let (mut taken, mut followed) = (Vec::<(&Position, &Arc<Pod>)>::new(), Vec::new());
        for (number, (first, signature)) in self.firsts.iter().enumerate() {
            if first >= behind && number * share >= size {
                taken.retain(|(position, _)| *position < first);
                break;
            }
            for (place, (position, pod)) in self.lines[signature].iter().filter(|(_, pod)| waits(pod)).enumerate() {
                if position >= behind && place >= share {
                    followed.extend(taken.last().map(|(_, last)| (Arc::clone(last), position.clone())));
                    break;
                }
                taken.push((position, pod));
            }
        }
        Round { pods: taken.into_iter().map(|(_, pod)| pod.clone()).collect(), followed }
    }
}

impl Round {
    /// Of the decisions about its Pods, those that the Pods which were left out would not change. The others are for the next round.
    pub fn certain(&self, mut decisions: Vec<Decision>) -> Vec<Decision> {
        let fits_nowhere = |last: &Arc<Pod>| {
            decisions.iter().any(|decision| matches!(decision, Decision::Unschedulable { pod, .. } if Arc::ptr_eq(pod, last)))
        };
        if let Some(end) = self.followed.iter().filter(|(last, _)| !fits_nowhere(last)).map(|(_, next)| next).min() {
            decisions.retain(|decision| Position::of(decision.pod()) < *end);
        }
        decisions
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::{node, pod, schedule, told};

    fn queue(pods: &[Arc<Pod>]) -> Queue {
        let mut queue = Queue::default();
        pods.iter().for_each(|pod| queue.insert(pod));
        queue
    }

    /// On a node with so many processors.
    fn bound(round: &Round, cpu: u8) -> Vec<String> {
        let mut decisions = round.certain(schedule(&[node("n", &cpu.to_string(), "1Gi", 100, json!({}))], &[], &round.pods, &[]));
        decisions.retain(|decision| matches!(decision, Decision::Bind { .. }));
        told(&decisions)
    }

    fn asking(cpus: impl IntoIterator<Item = u8>) -> Vec<Arc<Pod>> {
        cpus.into_iter().enumerate().map(|(number, cpu)| pod(&number.to_string(), &cpu.to_string(), "0", json!({}))).collect()
    }

    #[test]
    fn a_crowd_that_fits_nowhere_is_not_in_the_way() {
        let head = queue(&asking([9; 500].into_iter().chain([8; 500]).chain([1]))).head(8, |_| true);
        assert_eq!((head.pods.len(), bound(&head, 2)), (11, vec!["1000 on n".to_owned()]));
    }

    #[test]
    fn a_line_that_moves_is_not_overtaken() {
        let queue = queue(&asking([2, 2, 2, 2, 2, 1]));
        assert_eq!(bound(&queue.head(4, |_| true), 10), ["0 on n", "1 on n", "2 on n", "3 on n"]);
        let is_left = |pod: &Pod| pod.metadata.name.as_deref() >= Some("4");
        assert_eq!(bound(&queue.head(4, is_left), 2), ["4 on n"]);
    }

    #[test]
    fn who_stands_in_one_line() {
        let lines = |more: &Value| queue(&[pod("a", "1", "1", json!({})), pod("b", "1", "1", more.clone())]).lines.len();
        let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        let spread = json!([{"maxSkew": 1, "topologyKey": "k", "whenUnsatisfiable": "DoNotSchedule"}]);
        for (more, expected) in [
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
            assert_eq!(lines(&more), expected, "{more}");
        }
    }

    proptest! {
        #[test]
        fn a_head_binds_the_first_of_what_the_whole_queue_binds(
            cpus in prop::collection::vec(1u8..7, 0..30), size in 1usize..16, room in 0u8..30,
        ) {
            let queue = queue(&asking(cpus));
            let (head, whole) = (bound(&queue.head(size, |_| true), room), bound(&queue.whole(|_| true), room));
            prop_assert!(whole.starts_with(&head), "{head:?} {whole:?}");
            if size >= LEAST_OF_A_LINE * queue.lines.len() {
                prop_assert_eq!(head.is_empty(), whole.is_empty());
            }
        }
    }
}
