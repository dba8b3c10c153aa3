//! An incrementally maintained index of pending and placed Pods.
//!
//! It always equals an index rebuilt from the latest version of every Pod. Terminal Pods are left
//! out.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::{has_terminated, node as node_of};

use crate::{needs_scheduling, queue::SchedulingQueue, requests::Demand};

/// A Pod that uses a node's capacity.
#[derive(Debug, Clone, PartialEq)]
pub struct PlacedPod {
    /// The node name, which may not be in the Pod's spec yet.
    pub node: String,
    pub pod: Arc<Pod>,
    pub demand: Demand,
}

impl PlacedPod {
    /// Places `pod` on `node` and computes its resource requests.
    pub fn new(node: String, pod: Arc<Pod>) -> Self {
        PlacedPod { demand: Demand::from_pod(&pod), node, pod }
    }

    /// Places a Pod on its `spec.nodeName`. Returns `None` if the Pod is unbound or terminal.
    pub fn from_pod(pod: &Arc<Pod>) -> Option<Self> {
        let node = node_of(pod).filter(|_| !has_terminated(pod))?;
        Some(PlacedPod::new(node.to_owned(), pod.clone()))
    }
}

/// Pending and placed Pods, keyed by UID.
#[derive(Debug, Default, PartialEq)]
pub struct PodIndex {
    /// Pods for which [`needs_scheduling`] is true.
    pub queue: SchedulingQueue,
    /// Non-terminal Pods that are bound to a node.
    pub placed: BTreeMap<String, Arc<PlacedPod>>,
    changed: BTreeSet<String>,
}

impl PodIndex {
    /// Records the latest version of a Pod.
    ///
    /// Returns whether the change can affect scheduling: the Pod entered or left the pending or
    /// placed set, or its requirements or labels changed.
    pub fn update(&mut self, pod: &Arc<Pod>) -> bool {
        if needs_scheduling(pod) {
            // Restoring a backup can undo a binding.
            if self.placed.contains_key(uid(pod)) {
                self.remove(pod);
            }
            return self.queue.insert(pod);
        }
        let Some(new) = PlacedPod::from_pod(pod).map(Arc::new) else { return self.remove(pod) };
        self.queue.remove(uid(pod));
        self.changed.insert(uid(pod).to_owned());
        self.placed.insert(uid(pod).to_owned(), new.clone()).is_none_or(|old| {
            topology_inputs(&old.pod) != topology_inputs(pod) || old.demand != new.demand
        })
    }

    /// Removes a deleted Pod. Returns whether it was pending or placed.
    pub fn remove(&mut self, pod: &Pod) -> bool {
        let was_known = self.queue.remove(uid(pod)) || self.placed.remove(uid(pod)).is_some();
        if was_known {
            self.changed.insert(uid(pod).to_owned());
        }
        was_known
    }

    /// Returns the UIDs of the Pods that left `queue` or changed in `placed` since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed)
    }
}

/// Returns the fields that affinity and spread rules read. Terminating Pods do not count towards
/// topology spread.
fn topology_inputs(pod: &Pod) -> (Option<&BTreeMap<String, String>>, bool) {
    (pod.metadata.labels.as_ref(), pod.metadata.deletion_timestamp.is_some())
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    /// Returns Pod states with their expected classification.
    fn states() -> Vec<(Value, &'static str)> {
        let succeeded = json!({"phase": "Succeeded"});
        vec![
            (json!({"spec": {}}), "pending"),
            (json!({"spec": {"schedulingGates": [{"name": "g"}]}}), "nothing"),
            (json!({"spec": {"schedulerName": "mine"}}), "nothing"),
            (json!({"spec": {}, "status": succeeded}), "nothing"),
            (json!({"spec": {"nodeName": "a"}}), "placed"),
            (json!({"spec": {"nodeName": "b"}, "status": {"phase": "Running"}}), "placed"),
            (json!({"spec": {"nodeName": "a"}, "status": succeeded}), "nothing"),
        ]
    }

    fn pod(uid: usize, state: &Value, cpu: u8) -> Arc<Pod> {
        let mut value = state.clone();
        value["metadata"] = json!({"uid": uid.to_string()});
        value["spec"]["containers"] =
            json!([{"name": "c", "resources": {"requests": {"cpu": cpu.to_string()}}}]);
        Arc::new(piecework_codec::from_value(value).unwrap())
    }

    #[test]
    fn classifies_pending_and_placed_pods() {
        for (state, expected) in states() {
            let mut pods = PodIndex::default();
            let pod = pod(0, &state, 1);
            let changed = pods.update(&pod);
            let changed_again = pods.update(&pod);
            let actual = match (pods.queue.len(), pods.placed.len()) {
                (1, 0) => "pending",
                (0, 1) => "placed",
                _ => "nothing",
            };
            assert_eq!(
                (actual, changed, changed_again, pods.remove(&pod)),
                (expected, expected != "nothing", false, expected != "nothing"),
                "{state}"
            );
        }
    }

    #[test]
    fn update_reports_only_relevant_changes() {
        let waiting =
            json!({"metadata": {"uid": "1", "labels": {"app": "a"}}, "spec": {"containers": []}});
        let mut placed = waiting.clone();
        placed["spec"]["nodeName"] = json!("n");
        // (Pod, changed field, new value, affects scheduling)
        let rows = [
            (&waiting, "/spec/tolerations", json!([{"operator": "Exists"}]), true),
            (&waiting, "/spec/nodeSelector", json!({"disk": "yes"}), true),
            (&waiting, "/metadata/labels", json!({"app": "b"}), true),
            (&waiting, "/metadata/annotations", json!({"look": "now"}), false),
            (
                &waiting,
                "/status",
                json!({"conditions": [{"type": "PodScheduled", "status": "False"}]}),
                false,
            ),
            (&placed, "/metadata/labels", json!({"app": "b"}), true),
            (
                &placed,
                "/spec/containers",
                json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]),
                true,
            ),
            (&placed, "/spec/tolerations", json!([{"operator": "Exists"}]), false),
            (&placed, "/status", json!({"phase": "Running"}), false),
        ];
        for (before, path, value, expected) in rows {
            let typed = |pod: &Value| Arc::new(piecework_codec::from_value(pod.clone()).unwrap());
            let mut pods = PodIndex::default();
            pods.update(&typed(before));
            let mut after = before.clone();
            let (parent, field) = path.rsplit_once('/').unwrap();
            after.pointer_mut(parent).unwrap()[field] = value;
            assert_eq!(pods.update(&typed(&after)), expected, "{path}");
        }
    }

    proptest! {
        /// A state of `None` deletes the Pod.
        #[test]
        fn incremental_index_matches_rebuilt_index(
            changes in prop::collection::vec(
                (0usize..5, prop::option::of((0usize..7, 0u8..3))),
                0..60
            )
        ) {
            let mut incremental = PodIndex::default();
            let mut live = BTreeMap::new();
            let mut mirror = BTreeMap::new();
            for (uid, state) in changes {
                match state {
                    Some((state, cpu)) => {
                        let pod = pod(uid, &states()[state].0, cpu);
                        incremental.update(&pod);
                        live.insert(uid, pod);
                    }
                    None => {
                        if let Some(pod) = live.remove(&uid) {
                            incremental.remove(&pod);
                        }
                    }
                }
                let mut rebuilt = PodIndex::default();
                for pod in live.values() {
                    rebuilt.update(pod);
                }
                prop_assert_eq!(&incremental.queue, &rebuilt.queue);
                prop_assert_eq!(&incremental.placed, &rebuilt.placed);
                for uid in incremental.take_changed() {
                    mirror.remove(&uid);
                    mirror.extend(incremental.placed.get(&uid).map(|pod| (uid, pod.clone())));
                }
                prop_assert_eq!(&mirror, &rebuilt.placed);
            }
        }
    }
}
