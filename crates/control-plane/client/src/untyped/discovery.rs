//! API discovery: resolves resource types on the command line to the server's resources.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{ApiClient, Failure};
use crate::path::escape;

/// Asks for the resources of all groups in one document. An older server lists only the groups.
const AGGREGATED: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// One resource as published by discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub namespaced: bool,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub verbs: Vec<String>,
}

impl Resource {
    /// Returns `group/version`, or only the version for the core group.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.clone()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// Returns the collection's URL path. `None` means all namespaces.
    pub fn collection_path(&self, namespace: Option<&str>) -> String {
        let root = if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        };
        match namespace {
            Some(namespace) if self.namespaced => {
                format!("{root}/namespaces/{}/{}", escape(namespace), self.plural)
            }
            _ => format!("{root}/{}", self.plural),
        }
    }

    /// Returns an object's URL path.
    pub fn object_path(&self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection_path(Some(namespace)), escape(name))
    }

    /// Returns the type as kubectl prints it before `/NAME`, such as `job.batch` or `pod`.
    pub fn full_singular(&self) -> String {
        if self.group.is_empty() {
            self.singular.clone()
        } else {
            format!("{}.{}", self.singular, self.group)
        }
    }

    /// Returns the group-qualified plural, such as `jobs.batch` or `pods`.
    #[cfg(test)]
    fn full_plural(&self) -> String {
        if self.group.is_empty() {
            self.plural.clone()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    fn has_name(&self, type_name: &str) -> bool {
        let type_name = type_name.to_ascii_lowercase();
        type_name == self.plural
            || type_name == self.singular
            || type_name == self.kind.to_ascii_lowercase()
            || self.short_names.contains(&type_name)
    }
}

/// All discovered resources: the core group first, then the others in the server's order. Within a
/// group, the preferred version comes first.
#[derive(Debug, Clone, Default)]
pub struct Resources(pub Vec<Resource>);

impl Resources {
    /// Fetches the discovery documents, skipping groups that cannot be read.
    pub async fn discover(client: &ApiClient) -> Result<Self, Failure> {
        let core = client.get_as("/api", AGGREGATED).await?;
        let mut resources = match core.pointer("/items/0/versions/0") {
            Some(version) => parse_resource_list("", "v1", version),
            None => parse_resource_list("", "v1", &client.get("/api/v1").await?),
        };
        let list = client.get_as("/apis", AGGREGATED).await?;
        let is_aggregated = list.get("items").is_some();
        for group in get_either(&list, "groups", "/items").as_array().into_iter().flatten() {
            let name = get_either(group, "name", "/metadata/name").as_str().unwrap_or_default();
            let mut versions = Vec::from_iter(group["versions"].as_array().into_iter().flatten());
            // An aggregated document is in this order already.
            versions.sort_by_key(|entry| entry["version"] != group["preferredVersion"]["version"]);
            // A custom kind need not exist in the preferred version of its group.
            for entry in versions.into_iter().take(if name.contains('.') { usize::MAX } else { 1 })
            {
                let version = entry["version"].as_str().unwrap_or_default();
                if is_aggregated {
                    resources.extend(parse_resource_list(name, version, entry));
                } else if let Ok(document) =
                    client.get(&format!("/apis/{}/{}", escape(name), escape(version))).await
                {
                    resources.extend(parse_resource_list(name, version, &document));
                }
            }
        }
        Ok(Self(resources))
    }

    /// Finds a resource by a name such as `jobs`, `job`, `po`, `jobs.batch` or `jobs.v1.batch`.
    ///
    /// # Errors
    ///
    /// Fails if the server has no such resource.
    pub fn find(&self, type_name: &str) -> Result<&Resource, Failure> {
        let (name, group) = type_name
            .split_once('.')
            .map_or((type_name, None), |(name, group)| (name, Some(group)));
        let in_group = |resource: &&Resource| match group {
            None => true,
            Some(group) => {
                resource.group == group
                    || format!("{}.{}", resource.version, resource.group).trim_end_matches('.')
                        == group
            }
        };
        self.0.iter().filter(in_group).find(|resource| resource.has_name(name)).ok_or_else(|| {
            Failure::usage(format!("the server doesn't have a resource type {type_name:?}"))
        })
    }

    /// Like [`Self::find`], but also expands a category such as `all`.
    ///
    /// # Errors
    ///
    /// Fails if the server has no such category or resource.
    pub fn find_all(&self, type_name: &str) -> Result<Vec<&Resource>, Failure> {
        let mut category: Vec<_> = self
            .0
            .iter()
            .filter(|r| {
                r.categories.iter().any(|c| c == type_name) && r.verbs.iter().any(|v| v == "list")
            })
            .collect();
        let mut seen = BTreeSet::new();
        category.retain(|&resource| seen.insert((&resource.group, &resource.plural)));
        if category.is_empty() { Ok(vec![self.find(type_name)?]) } else { Ok(category) }
    }

    /// Names the version to use if the kind of `object` is served only in others.
    pub fn explain_unserved_version(&self, object: &Value) -> Option<String> {
        let (group, version) = object["apiVersion"].as_str()?.split_once('/')?;
        let kind = object["kind"].as_str()?;
        let mut served = self.0.iter().filter(|each| each.group == group && each.kind == kind);
        let preferred = served.clone().next()?.api_version();
        served.all(|each| each.version != version).then(|| {
            format!("{kind} is not served in {group}/{version}; use apiVersion {preferred}")
        })
    }

    /// Finds the resource for an object's `apiVersion` and `kind`.
    ///
    /// # Errors
    ///
    /// Fails if the server does not serve that kind.
    pub fn find_for_object(&self, object: &Value) -> Result<&Resource, Failure> {
        let api_version = object["apiVersion"].as_str().unwrap_or_default();
        let kind = object["kind"].as_str().unwrap_or_default();
        self.0.iter().find(|r| r.api_version() == api_version && r.kind == kind).ok_or_else(|| {
            let reason = self
                .explain_unserved_version(object)
                .or_else(|| piecework_api::kinds::explain_unsupported(api_version, kind))
                .unwrap_or_else(|| "the server does not serve it".to_owned());
            Failure::usage(format!(
                "no matches for kind {kind:?} in version {api_version:?}: {reason}"
            ))
        })
    }
}

/// Returns the `field` of a plain document, or else what an aggregated one has at `pointer`.
fn get_either<'a>(object: &'a Value, field: &str, pointer: &str) -> &'a Value {
    object.get(field).or_else(|| object.pointer(pointer)).unwrap_or(&Value::Null)
}

fn parse_resource_list(group: &str, version: &str, document: &Value) -> Vec<Resource> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let strings =
        |value: &Value| value.as_array().into_iter().flatten().map(text).collect::<Vec<_>>();
    let mut resources = Vec::new();
    for entry in document["resources"].as_array().into_iter().flatten() {
        let plural = text(get_either(entry, "name", "/resource"));
        let kind = text(get_either(entry, "kind", "/responseKind/kind"));
        // Skip subresources, and an aggregated entry without a kind, which only holds some.
        if plural.is_empty() || plural.contains('/') || kind.is_empty() {
            continue;
        }
        let singular = Some(text(get_either(entry, "singularName", "/singularResource")))
            .filter(|s| !s.is_empty())
            .unwrap_or_else(|| kind.to_ascii_lowercase());
        resources.push(Resource {
            group: group.to_string(),
            version: version.to_string(),
            plural,
            singular,
            kind,
            namespaced: entry["namespaced"].as_bool().unwrap_or(entry["scope"] == "Namespaced"),
            short_names: strings(&entry["shortNames"]),
            categories: strings(&entry["categories"]),
            verbs: strings(&entry["verbs"]),
        });
    }
    resources
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    pub fn sample_resources() -> Resources {
        let core = json!({
            "resources": [
                {
                    "name": "pods",
                    "singularName": "pod",
                    "kind": "Pod",
                    "namespaced": true,
                    "shortNames": ["po"],
                    "categories": ["all"],
                    "verbs": ["list"],
                },
                {"name": "pods/log", "singularName": "", "kind": "Pod", "namespaced": true},
                {
                    "name": "events",
                    "singularName": "event",
                    "kind": "Event",
                    "namespaced": true,
                    "shortNames": ["ev"],
                },
                {
                    "name": "nodes",
                    "singularName": "",
                    "kind": "Node",
                    "namespaced": false,
                    "shortNames": ["no"],
                },
            ],
        });
        let batch = json!({
            "resources": [{
                "name": "jobs",
                "singularName": "job",
                "kind": "Job",
                "namespaced": true,
                "categories": ["all"],
                "verbs": ["list", "get"],
            }],
        });
        let mut all = parse_resource_list("", "v1", &core);
        all.extend(parse_resource_list("batch", "v1", &batch));
        Resources(all)
    }

    #[test]
    fn resolves_resource_names() {
        let resources = sample_resources();
        for (type_name, expected) in [
            ("jobs", Some("jobs.batch")),
            ("job", Some("jobs.batch")),
            ("Job", Some("jobs.batch")),
            ("jobs.batch", Some("jobs.batch")),
            ("job.v1.batch", Some("jobs.batch")),
            ("jobs.v2.batch", None),
            ("jobs.apps", None),
            ("po", Some("pods")),
            ("pods.v1", Some("pods")),
            ("node", Some("nodes")),
            ("pods/log", None),
            ("", None),
            ("nonsense", None),
        ] {
            assert_eq!(
                resources.find(type_name).ok().map(Resource::full_plural).as_deref(),
                expected,
                "{type_name}"
            );
        }
        let names: Vec<_> = resources
            .find_all("all")
            .ok()
            .into_iter()
            .flatten()
            .map(|r| r.plural.clone())
            .collect();
        assert_eq!(names, ["pods", "jobs"]);
    }

    #[test]
    fn builds_collection_paths() {
        let resources = sample_resources();
        for (type_name, namespace, expected) in [
            ("job", Some("a"), "/apis/batch/v1/namespaces/a/jobs"),
            ("job", None, "/apis/batch/v1/jobs"),
            ("pod", Some("a"), "/api/v1/namespaces/a/pods"),
            ("node", Some("a"), "/api/v1/nodes"),
        ] {
            assert_eq!(
                resources.find(type_name).map(|r| r.collection_path(namespace)).ok().as_deref(),
                Some(expected)
            );
        }
    }
}
