//! Finds out how the objects of a manifest use a Secret or ConfigMap.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    adapt::objects::find_pod_spec,
    document::Document,
    fields::{get_namespace, items},
};

/// A kind that holds keys and values for Pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataKind {
    Secret,
    ConfigMap,
}

impl DataKind {
    /// Returns `None` for any other kind.
    pub fn parse(kind: &str) -> Option<Self> {
        [Self::Secret, Self::ConfigMap].into_iter().find(|each| each.as_str() == kind)
    }

    /// Returns the name of the kind.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Secret => "Secret",
            Self::ConfigMap => "ConfigMap",
        }
    }

    /// Returns the option that supplies such an object.
    pub fn option(self) -> &'static str {
        match self {
            Self::Secret => "--secret",
            Self::ConfigMap => "--configmap",
        }
    }
}

/// All references to one name.
#[derive(Debug, Default)]
pub struct DataUsage {
    /// The namespaces of the referrers.
    pub namespaces: BTreeSet<String>,
    /// The keys that references or `subPath` mounts name, including the optional ones.
    pub keys: BTreeSet<String>,
    pub required_keys: BTreeSet<String>,
    /// Where all keys appear as files.
    pub directories: BTreeSet<String>,
    pub is_environment: bool,
    pub is_mounted: bool,
    pub is_pull_secret: bool,
}

impl DataUsage {
    /// Collects the references to `name`. `namespace` is that of objects which specify none.
    pub fn find(documents: &[Document], kind: DataKind, name: &str, namespace: &str) -> Self {
        let mut usage = Self::default();
        let word = kind.as_str().to_ascii_lowercase();
        for Document { object, .. } in documents {
            if refers_to(object, &word, name, false) {
                usage.namespaces.insert(get_namespace(object, namespace).to_owned());
                // A ServiceAccount has `imagePullSecrets` at its root.
                usage.add_pod(find_pod_spec(object).unwrap_or(object), kind, name);
            }
        }
        usage
    }

    fn add_pod(&mut self, pod: &Value, kind: DataKind, name: &str) {
        let [volume_field, all_field, key_field] = match kind {
            DataKind::Secret => ["secret", "secretRef", "secretKeyRef"],
            DataKind::ConfigMap => ["configMap", "configMapRef", "configMapKeyRef"],
        };
        let is_named = |source: &Value| source["name"] == name || source["secretName"] == name;
        let list = |field: &'static str| {
            let containers = items(&pod["initContainers"]).chain(items(&pod["containers"]));
            containers.flat_map(move |container| items(&container[field]))
        };
        self.is_pull_secret |=
            kind == DataKind::Secret && items(&pod["imagePullSecrets"]).any(is_named);
        self.is_environment |= list("envFrom").any(|source| is_named(&source[all_field]));
        for source in list("env").map(|variable| &variable["valueFrom"][key_field]) {
            if is_named(source) {
                self.is_environment = true;
                self.add_key(&source["key"], source);
            }
        }
        for volume in items(&pod["volumes"]) {
            let parts = items(&volume["projected"]["sources"]).chain([volume]);
            for source in parts.map(|part| &part[volume_field]).filter(|source| is_named(source)) {
                self.is_mounted = true;
                if items(&source["items"]).next().is_some() {
                    items(&source["items"]).for_each(|item| self.add_key(&item["key"], source));
                    continue;
                }
                for mount in list("volumeMounts").filter(|mount| mount["name"] == volume["name"]) {
                    if mount["subPath"].as_str().is_none_or(str::is_empty) {
                        self.directories.extend(mount["mountPath"].as_str().map(str::to_owned));
                    } else if volume["projected"].is_null() {
                        self.add_key(&mount["subPath"], source);
                    }
                }
            }
        }
    }

    fn add_key(&mut self, key: &Value, source: &Value) {
        let key = key.as_str().map(str::to_owned);
        self.required_keys.extend(key.clone().filter(|_| source["optional"] != true));
        self.keys.extend(key);
    }
}

/// Looks for `name` below any field that contains `word`, as `secretKeyRef` contains `secret`.
fn refers_to(value: &Value, word: &str, name: &str, is_in_reference: bool) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(key, field)| {
            let is_reference = key.to_ascii_lowercase().contains(word);
            refers_to(field, word, name, is_reference || (is_in_reference && key == "name"))
        }),
        Value::Array(items) => {
            items.iter().any(|item| refers_to(item, word, name, is_in_reference))
        }
        _ => is_in_reference && value == name,
    }
}
