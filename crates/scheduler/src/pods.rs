//! The Pods that scheduling looks at: those that wait for a node, and those that take room on one.
//!
//! In: each Pod as it changes. Out: what looking at all Pods anew would give, without the work. Never: a Pod that has ended; an old
//! version.

use crate::{queue::Queue, requests::Demand, waits};
use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::{has_ended, node as node_of};
use std::{collections::BTreeMap, sync::Arc};

/// A Pod that takes room.
#[derive(Debug, Clone, PartialEq)]
pub struct Placed {
    /// The Pod need not name it yet.
    pub node: String,
    pub pod: Arc<Pod>,
    pub demand: Demand,
}

impl Placed {
    pub fn on(node: String, pod: Arc<Pod>) -> Self {
        Placed { demand: Demand::of(&pod), node, pod }
    }

    /// None: it takes no room.
    pub fn of(pod: &Arc<Pod>) -> Option<Self> {
        let node = node_of(pod).filter(|_| !has_ended(pod))?;
        Some(Placed::on(node.to_owned(), pod.clone()))
    }
}

/// By UID.
#[derive(Debug, Default, PartialEq)]
pub struct Pods {
    pub waiting: BTreeMap<String, Arc<Pod>>,
    pub placed: BTreeMap<String, Arc<Placed>>,
    /// Those that wait, once more.
    pub queue: Queue,
}

impl Pods {
    fn leave_queue(&mut self, pod: &Pod) {
        if let Some(known) = self.waiting.get(uid(pod)) {
            self.queue.remove(known);
        }
    }

    /// Takes in the newest version of a Pod. Out: whether decisions may be others now: it has begun or ceased to wait or to take room, asks
    /// for something else, or has other labels, by which Pods look for each other.
    pub fn update(&mut self, pod: &Arc<Pod>) -> bool {
        self.leave_queue(pod);
        if waits(pod) {
            self.queue.insert(pod);
        }
        let asks_the_same = |old: &Arc<Pod>, new: &Arc<Pod>| old.metadata.labels == new.metadata.labels && old.spec == new.spec;
        let waiting = set(&mut self.waiting, uid(pod), waits(pod).then(|| pod.clone()), asks_the_same);
        let counts_the_same =
            |old: &Arc<Placed>, new: &Arc<Placed>| counted_as(&old.pod) == counted_as(&new.pod) && old.demand == new.demand;
        let placed = set(&mut self.placed, uid(pod), Placed::of(pod).map(Arc::new), counts_the_same);
        waiting || placed
    }

    /// The Pod is gone. Out: whether it waited or took room.
    pub fn remove(&mut self, pod: &Pod) -> bool {
        self.leave_queue(pod);
        let waiting = self.waiting.remove(uid(pod)).is_some();
        let placed = self.placed.remove(uid(pod)).is_some();
        waiting || placed
    }
}

/// What rules about neighbours see of a Pod: one that is being deleted does not count for a spread.
fn counted_as(pod: &Pod) -> (Option<&BTreeMap<String, String>>, bool) {
    (pod.metadata.labels.as_ref(), pod.metadata.deletion_timestamp.is_some())
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// Out: whether there is one now and was none before, or the other way round, or another one than before.
fn set<T>(all: &mut BTreeMap<String, T>, uid: &str, value: Option<T>, same: impl Fn(&T, &T) -> bool) -> bool {
    let Some(value) = value else { return all.remove(uid).is_some() };
    match all.get_mut(uid) {
        Some(old) => {
            let news = !same(old, &value);
            *old = value;
            news
        }
        None => all.insert(uid.to_owned(), value).is_none(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    /// What a Pod can be to the scheduler.
    fn states() -> Vec<(Value, &'static str)> {
        let ended = json!({"phase": "Succeeded"});
        vec![
            (json!({"spec": {}}), "waits"),
            (json!({"spec": {"schedulingGates": [{"name": "g"}]}}), "nothing"),
            (json!({"spec": {"schedulerName": "mine"}}), "nothing"),
            (json!({"spec": {}, "status": ended}), "nothing"),
            (json!({"spec": {"nodeName": "a"}}), "takes room"),
            (json!({"spec": {"nodeName": "b"}, "status": {"phase": "Running"}}), "takes room"),
            (json!({"spec": {"nodeName": "a"}, "status": ended}), "nothing"),
        ]
    }

    fn pod(uid: usize, state: &Value, cpu: u8) -> Arc<Pod> {
        let mut value = state.clone();
        value["metadata"] = json!({"uid": uid.to_string()});
        value["spec"]["containers"] = json!([{"name": "c", "resources": {"requests": {"cpu": cpu.to_string()}}}]);
        Arc::new(piecework_codec::from_value(value).unwrap())
    }

    #[test]
    fn who_waits_and_who_takes_room() {
        for (state, expected) in states() {
            let mut pods = Pods::default();
            let pod = pod(0, &state, 1);
            let (news, again) = (pods.update(&pod), pods.update(&pod));
            let found = match (pods.waiting.len(), pods.placed.len()) {
                (1, 0) => "waits",
                (0, 1) => "takes room",
                _ => "nothing",
            };
            assert_eq!((found, news, again, pods.remove(&pod)), (expected, expected != "nothing", false, expected != "nothing"), "{state}");
        }
    }

    #[test]
    fn changes_that_matter() {
        let waiting = json!({"metadata": {"uid": "1", "labels": {"app": "a"}}, "spec": {"containers": []}});
        let mut placed = waiting.clone();
        placed["spec"]["nodeName"] = json!("n");
        // (before, what changes, whether decisions may change)
        let rows = [
            (&waiting, "/spec/tolerations", json!([{"operator": "Exists"}]), true),
            (&waiting, "/spec/nodeSelector", json!({"disk": "yes"}), true),
            (&waiting, "/metadata/labels", json!({"app": "b"}), true),
            (&waiting, "/metadata/annotations", json!({"look": "now"}), false),
            (&waiting, "/status", json!({"conditions": [{"type": "PodScheduled", "status": "False"}]}), false),
            (&placed, "/metadata/labels", json!({"app": "b"}), true),
            (&placed, "/spec/containers", json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]), true),
            (&placed, "/spec/tolerations", json!([{"operator": "Exists"}]), false),
            (&placed, "/status", json!({"phase": "Running"}), false),
        ];
        for (before, path, value, expected) in rows {
            let typed = |pod: &Value| Arc::new(piecework_codec::from_value(pod.clone()).unwrap());
            let mut pods = Pods::default();
            pods.update(&typed(before));
            let mut after = before.clone();
            let (parent, field) = path.rsplit_once('/').unwrap();
            after.pointer_mut(parent).unwrap()[field] = value;
            assert_eq!(pods.update(&typed(&after)), expected, "{path}");
        }
    }

    proptest! {
        /// Whatever happened to the Pods, what was kept is what looking at those that are there now gives. None: the Pod is gone.
        #[test]
        fn nothing_is_left_of_earlier_versions(changes in prop::collection::vec((0usize..5, prop::option::of((0usize..7, 0u8..3))), 0..60)) {
            let (mut kept, mut there) = (Pods::default(), BTreeMap::new());
            for (uid, state) in changes {
                match state {
                    Some((state, cpu)) => {
                        let pod = pod(uid, &states()[state].0, cpu);
                        kept.update(&pod);
                        there.insert(uid, pod);
                    }
                    None => {
                        if let Some(pod) = there.remove(&uid) {
                            kept.remove(&pod);
                        }
                    }
                }
                let mut anew = Pods::default();
                for pod in there.values() {
                    anew.update(pod);
                }
                prop_assert_eq!(&kept, &anew);
            }
        }
    }
}
