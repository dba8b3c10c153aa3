//! What the Pods of each node refer to.
//!
//! In: entries of Pods. Out: whether a node has a Pod, or a Pod that uses a Secret, ConfigMap, claim or account. Never: I/O; a Pod that has
//! ended counted as a user of anything.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use piecework_api::kinds;
use piecework_json::Value;
use piecework_store::Entry;

use super::follower::View;
use crate::storage::Storage;

/// What a Pod may refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Used {
    ConfigMap,
    Secret,
    Claim,
    ServiceAccount,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Pod {
    node: Arc<str>,
    /// Ended ones still belong to their node, but use nothing.
    uses: BTreeSet<(Used, String)>,
}

/// Namespace and name.
type Id = (String, String);

#[derive(Debug, Default)]
pub(crate) struct NodeIndex {
    pods: BTreeMap<Id, Pod>,
    /// How many Pods of a node use something: node, what, namespace, name.
    counts: BTreeMap<(Arc<str>, Used, String, String), usize>,
}

impl View for NodeIndex {
    fn clear(&mut self) {
        *self = NodeIndex::default();
    }

    fn set(&mut self, storage: &Storage, key: &str, entry: Option<&Entry>) {
        let Some((rest, name)) = key.rsplit_once('/') else { return };
        let namespace = rest.rsplit('/').next().unwrap_or_default();
        let kind = kinds::by_kind("v1", "Pod");
        let decoded = entry.zip(kind).and_then(|(entry, kind)| storage.decoded.get(kind, entry).ok());
        self.put(namespace, name, decoded.as_ref().map(|decoded| &decoded.object));
    }
}

impl NodeIndex {
    pub(super) fn put(&mut self, namespace: &str, name: &str, pod: Option<&Value>) {
        let id = (namespace.to_owned(), name.to_owned());
        let new = pod.and_then(read);
        if self.pods.get(&id) == new.as_ref() {
            return;
        }
        if let Some(old) = self.pods.remove(&id) {
            for (used, name) in old.uses {
                let key = (old.node.clone(), used, namespace.to_owned(), name);
                if let Some(count) = self.counts.get_mut(&key) {
                    *count -= 1;
                    if *count == 0 {
                        self.counts.remove(&key);
                    }
                }
            }
        }
        if let Some(new) = new {
            for (used, name) in &new.uses {
                *self.counts.entry((new.node.clone(), *used, namespace.to_owned(), name.clone())).or_default() += 1;
            }
            self.pods.insert(id, new);
        }
    }

    /// Whether the Pod is bound to the node.
    pub(super) fn has_pod(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.pods.get(&(namespace.to_owned(), name.to_owned())).is_some_and(|pod| &*pod.node == node)
    }

    /// Whether a Pod of the node, not ended yet, uses this.
    pub(super) fn uses(&self, node: &str, used: Used, namespace: &str, name: &str) -> bool {
        self.counts.contains_key(&(node.into(), used, namespace.to_owned(), name.to_owned()))
    }
}

fn read(pod: &Value) -> Option<Pod> {
    let node = pod["spec"]["nodeName"].as_str().filter(|node| !node.is_empty())?;
    let ended = piecework_api::pod::says_ended(pod);
    let uses = if ended { BTreeSet::new() } else { references(pod) };
    Some(Pod { node: node.into(), uses })
}

fn list<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    value[field].as_array().into_iter().flatten()
}

/// Everything by name in a Pod's spec.
fn references(pod: &Value) -> BTreeSet<(Used, String)> {
    let spec = &pod["spec"];
    let mut uses = BTreeSet::new();
    let mut add = |used: Used, name: &Value| {
        if let Some(name) = name.as_str().filter(|name| !name.is_empty()) {
            uses.insert((used, name.to_owned()));
        }
    };
    add(Used::ServiceAccount, &spec["serviceAccountName"]);
    for secret in list(spec, "imagePullSecrets") {
        add(Used::Secret, &secret["name"]);
    }
    for volume in list(spec, "volumes") {
        add(Used::ConfigMap, &volume["configMap"]["name"]);
        add(Used::Secret, &volume["secret"]["secretName"]);
        add(Used::Claim, &volume["persistentVolumeClaim"]["claimName"]);
        if !volume["ephemeral"].is_null() {
            let (pod, volume) = (piecework_api::meta::name(pod), volume["name"].as_str().unwrap_or_default());
            add(Used::Claim, &piecework_api::volume_binding::own_claim_name(pod, volume).into());
        }
        for source in list(&volume["projected"], "sources") {
            add(Used::ConfigMap, &source["configMap"]["name"]);
            add(Used::Secret, &source["secret"]["name"]);
        }
    }
    for container in ["initContainers", "containers", "ephemeralContainers"].iter().flat_map(|field| list(spec, field)) {
        for source in list(container, "envFrom") {
            add(Used::ConfigMap, &source["configMapRef"]["name"]);
            add(Used::Secret, &source["secretRef"]["name"]);
        }
        for variable in list(container, "env") {
            add(Used::ConfigMap, &variable["valueFrom"]["configMapKeyRef"]["name"]);
            add(Used::Secret, &variable["valueFrom"]["secretKeyRef"]["name"]);
        }
    }
    uses
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn pods_come_change_end_and_go() {
        let mut index = NodeIndex::default();
        let pod = |node: &str, phase: &str| {
            json!({"spec": {"nodeName": node, "serviceAccountName": "robot", "imagePullSecrets": [{"name": "pull"}],
                "volumes": [{"configMap": {"name": "m"}}, {"secret": {"secretName": "s"}}, {"persistentVolumeClaim": {"claimName": "c"}},
                    {"projected": {"sources": [{"configMap": {"name": "pm"}}, {"secret": {"name": "ps"}}]}}],
                "initContainers": [{"envFrom": [{"secretRef": {"name": "es"}}]}],
                "containers": [{"env": [{"valueFrom": {"configMapKeyRef": {"name": "em"}}}]}]},
                "status": {"phase": phase}})
        };
        index.put("n", "a", Some(&pod("one", "Pending")));
        index.put("n", "b", Some(&pod("one", "Running")));
        index.put("n", "c", Some(&pod("", "Pending")));
        for (used, name) in [
            (Used::ServiceAccount, "robot"),
            (Used::Secret, "pull"),
            (Used::Secret, "s"),
            (Used::Secret, "ps"),
            (Used::Secret, "es"),
            (Used::ConfigMap, "m"),
            (Used::ConfigMap, "pm"),
            (Used::ConfigMap, "em"),
            (Used::Claim, "c"),
        ] {
            assert!(index.uses("one", used, "n", name), "{used:?} {name}");
            assert!(!index.uses("two", used, "n", name) && !index.uses("one", used, "other", name));
        }
        assert!(index.has_pod("one", "n", "a") && !index.has_pod("one", "n", "c") && !index.has_pod("two", "n", "a"));
        index.put("n", "a", Some(&pod("one", "Succeeded")));
        assert!(index.has_pod("one", "n", "a") && index.uses("one", Used::Secret, "n", "s"), "the other Pod still uses it");
        index.put("n", "b", None);
        assert!(!index.uses("one", Used::Secret, "n", "s") && index.counts.is_empty());
    }
}
