//! Indexes the Pods bound to each node and the Secrets, ConfigMaps, claims, ServiceAccounts and Jobs
//! they reference.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use piecework_api::{kinds, owner::GroupKind};
use piecework_json::Value;
use piecework_store::Entry;

use super::follower::View;
use crate::storage::Storage;

/// The kind of object that a Pod references.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReferenceKind {
    ConfigMap,
    Secret,
    Claim,
    ServiceAccount,
    /// The Job that owns the Pod.
    Job,
    /// The blobs and tags of the Pod's namespace. The name is empty.
    Content,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct IndexedPod {
    node: Arc<str>,
    /// Empty for a terminated Pod, which still belongs to its node.
    references: BTreeSet<(ReferenceKind, String)>,
}

/// Namespace and name.
type PodKey = (String, String);

#[derive(Debug, Default)]
pub(crate) struct NodeIndex {
    pods: BTreeMap<PodKey, IndexedPod>,
    /// Reference counts by (node, kind, namespace, name).
    counts: BTreeMap<(Arc<str>, ReferenceKind, String, String), usize>,
}

impl View for NodeIndex {
    fn clear(&mut self) {
        *self = NodeIndex::default();
    }

    fn set(&mut self, storage: &Storage, key: &str, entry: Option<&Entry>) {
        let Some((rest, name)) = key.rsplit_once('/') else { return };
        let namespace = rest.rsplit('/').next().unwrap_or_default();
        let kind = kinds::by_kind("v1", "Pod");
        let decoded = entry.zip(kind).and_then(|(entry, kind)| storage.cache.get(kind, entry).ok());
        self.put(namespace, name, decoded.as_ref().map(|decoded| &decoded.object));
    }
}

impl NodeIndex {
    pub(super) fn put(&mut self, namespace: &str, name: &str, pod: Option<&Value>) {
        let id = (namespace.to_owned(), name.to_owned());
        let new = pod.and_then(index_pod);
        if self.pods.get(&id) == new.as_ref() {
            return;
        }
        if let Some(old) = self.pods.remove(&id) {
            for (kind, name) in old.references {
                let key = (old.node.clone(), kind, namespace.to_owned(), name);
                if let Some(count) = self.counts.get_mut(&key) {
                    *count -= 1;
                    if *count == 0 {
                        self.counts.remove(&key);
                    }
                }
            }
        }
        if let Some(new) = new {
            for (kind, name) in &new.references {
                *self
                    .counts
                    .entry((new.node.clone(), *kind, namespace.to_owned(), name.clone()))
                    .or_default() += 1;
            }
            self.pods.insert(id, new);
        }
    }

    /// Returns whether the Pod is bound to `node`.
    pub(super) fn has_pod(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.pods
            .get(&(namespace.to_owned(), name.to_owned()))
            .is_some_and(|pod| &*pod.node == node)
    }

    /// Returns whether a non-terminated Pod on `node` references the object.
    pub(super) fn is_referenced(
        &self,
        node: &str,
        kind: ReferenceKind,
        namespace: &str,
        name: &str,
    ) -> bool {
        self.counts.contains_key(&(node.into(), kind, namespace.to_owned(), name.to_owned()))
    }
}

fn index_pod(pod: &Value) -> Option<IndexedPod> {
    let node = pod["spec"]["nodeName"].as_str().filter(|node| !node.is_empty())?;
    let is_terminated = piecework_api::pod::is_terminal_json(pod);
    let references = if is_terminated { BTreeSet::new() } else { collect_references(pod) };
    Some(IndexedPod { node: node.into(), references })
}

fn list<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    value[field].as_array().into_iter().flatten()
}

/// Returns the objects that a Pod references by name.
fn collect_references(pod: &Value) -> BTreeSet<(ReferenceKind, String)> {
    let spec = &pod["spec"];
    let mut references = BTreeSet::from([(ReferenceKind::Content, String::new())]);
    let mut add = |kind: ReferenceKind, name: &Value| {
        if let Some(name) = name.as_str().filter(|name| !name.is_empty()) {
            references.insert((kind, name.to_owned()));
        }
    };
    add(ReferenceKind::ServiceAccount, &spec["serviceAccountName"]);
    for owner in list(&pod["metadata"], "ownerReferences") {
        if GroupKind::JOB.matches_json(owner) {
            add(ReferenceKind::Job, &owner["name"]);
        }
    }
    for secret in list(spec, "imagePullSecrets") {
        add(ReferenceKind::Secret, &secret["name"]);
    }
    for volume in list(spec, "volumes") {
        add(ReferenceKind::ConfigMap, &volume["configMap"]["name"]);
        add(ReferenceKind::Secret, &volume["secret"]["secretName"]);
        add(ReferenceKind::Claim, &volume["persistentVolumeClaim"]["claimName"]);
        if !volume["ephemeral"].is_null() {
            let pod = piecework_api::meta::name(pod);
            let volume = volume["name"].as_str().unwrap_or_default();
            add(
                ReferenceKind::Claim,
                &piecework_api::volume_binding::ephemeral_claim_name(pod, volume).into(),
            );
        }
        for source in list(&volume["projected"], "sources") {
            add(ReferenceKind::ConfigMap, &source["configMap"]["name"]);
            add(ReferenceKind::Secret, &source["secret"]["name"]);
        }
    }
    for container in ["initContainers", "containers", "ephemeralContainers"]
        .iter()
        .flat_map(|field| list(spec, field))
    {
        for source in list(container, "envFrom") {
            add(ReferenceKind::ConfigMap, &source["configMapRef"]["name"]);
            add(ReferenceKind::Secret, &source["secretRef"]["name"]);
        }
        for variable in list(container, "env") {
            add(ReferenceKind::ConfigMap, &variable["valueFrom"]["configMapKeyRef"]["name"]);
            add(ReferenceKind::Secret, &variable["valueFrom"]["secretKeyRef"]["name"]);
        }
    }
    references
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn tracks_references_through_pod_lifecycle() {
        let mut index = NodeIndex::default();
        let pod = |node: &str, phase: &str| {
            json!({
                "metadata": {
                    "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": "j"}],
                },
                "spec": {
                    "nodeName": node,
                    "serviceAccountName": "robot",
                    "imagePullSecrets": [{"name": "pull"}],
                    "volumes": [
                        {"configMap": {"name": "m"}},
                        {"secret": {"secretName": "s"}},
                        {"persistentVolumeClaim": {"claimName": "c"}},
                        {
                            "projected": {
                                "sources": [
                                    {"configMap": {"name": "pm"}},
                                    {"secret": {"name": "ps"}}
                                ],
                            },
                        }
                    ],
                    "initContainers": [{"envFrom": [{"secretRef": {"name": "es"}}]}],
                    "containers": [{"env": [{"valueFrom": {"configMapKeyRef": {"name": "em"}}}]}],
                },
                "status": {"phase": phase},
            })
        };
        index.put("n", "a", Some(&pod("one", "Pending")));
        index.put("n", "b", Some(&pod("one", "Running")));
        index.put("n", "c", Some(&pod("", "Pending")));
        for (kind, name) in [
            (ReferenceKind::Job, "j"),
            (ReferenceKind::ServiceAccount, "robot"),
            (ReferenceKind::Secret, "pull"),
            (ReferenceKind::Secret, "s"),
            (ReferenceKind::Secret, "ps"),
            (ReferenceKind::Secret, "es"),
            (ReferenceKind::ConfigMap, "m"),
            (ReferenceKind::ConfigMap, "pm"),
            (ReferenceKind::ConfigMap, "em"),
            (ReferenceKind::Claim, "c"),
        ] {
            assert!(index.is_referenced("one", kind, "n", name), "{kind:?} {name}");
            assert!(
                !index.is_referenced("two", kind, "n", name)
                    && !index.is_referenced("one", kind, "other", name)
            );
        }
        assert!(
            index.has_pod("one", "n", "a")
                && !index.has_pod("one", "n", "c")
                && !index.has_pod("two", "n", "a")
        );
        index.put("n", "a", Some(&pod("one", "Succeeded")));
        assert!(
            index.has_pod("one", "n", "a")
                && index.is_referenced("one", ReferenceKind::Secret, "n", "s"),
            "the other Pod still uses it"
        );
        index.put("n", "b", None);
        assert!(
            !index.is_referenced("one", ReferenceKind::Secret, "n", "s") && index.counts.is_empty()
        );
    }
}
