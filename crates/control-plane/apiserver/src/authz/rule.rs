//! Matches requests against a `rbac.authorization.k8s.io/v1` PolicyRule.

use piecework_json::{ToValue, Value};
use serde::{Deserialize, Serialize};

use super::{Attributes, ResourceAttributes};

/// The verbs that only read.
pub(super) const READ: &[&str] = &["get", "list", "watch"];
const WILDCARD: &str = "*";

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Rule {
    pub(crate) verbs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) api_groups: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) resources: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) resource_names: Vec<String>,
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub(crate) non_resource_urls: Vec<String>,
}

fn to_strings(list: &[&str]) -> Vec<String> {
    list.iter().map(|text| (*text).to_owned()).collect()
}

impl ToValue for Rule {
    fn to_value(&self) -> Value {
        piecework_json::to_value(self).expect("string lists serialize to JSON")
    }
}

impl Rule {
    pub(crate) fn new(verbs: &[&str], groups: &[&str], resources: &[&str]) -> Self {
        Rule {
            verbs: to_strings(verbs),
            api_groups: to_strings(groups),
            resources: to_strings(resources),
            ..Rule::default()
        }
    }

    pub(crate) fn for_paths(verbs: &[&str], urls: &[&str]) -> Self {
        Rule { verbs: to_strings(verbs), non_resource_urls: to_strings(urls), ..Rule::default() }
    }

    /// Every verb on every resource.
    pub(crate) fn all_resources() -> Self {
        Rule::new(&[WILDCARD], &[WILDCARD], &[WILDCARD])
    }

    /// Every verb on every path.
    pub(crate) fn all_paths() -> Self {
        Rule::for_paths(&[WILDCARD], &[WILDCARD])
    }

    /// Returns the rules of a Role or ClusterRole.
    pub(crate) fn from_role(role: &Value) -> Vec<Rule> {
        role["rules"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|rule| piecework_json::from_value(&rule.clone()).ok())
            .collect()
    }

    pub(crate) fn allows(&self, attributes: &Attributes) -> bool {
        match attributes {
            Attributes::Resource(attributes) => self.allows_resource(attributes),
            Attributes::Path { verb, path } => {
                matches_any(&self.verbs, verb)
                    && self.non_resource_urls.iter().any(|url| covers_path(url, path))
            }
        }
    }

    fn allows_resource(&self, attributes: &ResourceAttributes) -> bool {
        matches_any(&self.verbs, &attributes.verb)
            && matches_any(&self.api_groups, &attributes.group)
            && self.resources.iter().any(|pattern| {
                covers_resource(pattern, &attributes.resource, &attributes.subresource)
            })
            && (self.resource_names.is_empty() || self.resource_names.contains(&attributes.name))
    }
}

/// Returns whether `list` contains `value` or the wildcard.
pub(super) fn matches_any(list: &[String], value: &str) -> bool {
    list.iter().any(|pattern| pattern == WILDCARD || pattern == value)
}

/// Matches a resource pattern such as `*`, `pods`, `pods/log` or `*/scale`.
pub(super) fn covers_resource(pattern: &str, resource: &str, subresource: &str) -> bool {
    if pattern == WILDCARD {
        return true;
    }
    match pattern.split_once('/') {
        None => subresource.is_empty() && pattern == resource,
        Some((parent, sub)) => {
            !subresource.is_empty()
                && sub == subresource
                && (parent == WILDCARD || parent == resource)
        }
    }
}

/// Matches a path pattern such as `*`, `/version` or `/apis/*`.
pub(super) fn covers_path(pattern: &str, path: &str) -> bool {
    pattern == WILDCARD
        || pattern == path
        || pattern.strip_suffix('*').is_some_and(|prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_resources() {
        let names = |rule: Rule, names: &[&str]| Rule { resource_names: to_strings(names), ..rule };
        let read = || Rule::new(&["get", "list"], &["batch"], &["jobs", "jobs/status"]);
        // rule, verb, group, resource[/sub], name, allowed
        let cases = [
            (read(), "get", "batch", "jobs", "pi", true),
            (read(), "list", "batch", "jobs", "", true),
            (read(), "delete", "batch", "jobs", "pi", false),
            (read(), "get", "", "jobs", "pi", false),
            (read(), "get", "batch", "jobs/status", "pi", true),
            (read(), "get", "batch", "cronjobs", "pi", false),
            (Rule::all_resources(), "anything", "any", "thing/sub", "x", true),
            (Rule::new(&["*"], &[""], &["pods"]), "get", "", "pods/log", "p", false),
            (Rule::new(&["get"], &["*"], &["*/log"]), "get", "", "pods/log", "p", true),
            (Rule::new(&["get"], &["*"], &["*/log"]), "get", "", "pods", "p", false),
            (Rule::new(&["get"], &["*"], &["pods/*"]), "get", "", "pods/log", "p", false),
            (names(read(), &["pi"]), "get", "batch", "jobs", "pi", true),
            (names(read(), &["pi"]), "get", "batch", "jobs", "other", false),
            (names(read(), &["pi"]), "list", "batch", "jobs", "", false),
            // A wildcard request needs a wildcard rule.
            (read(), "*", "*", "*", "", false),
            (Rule::all_resources(), "*", "*", "*", "", true),
            (Rule::all_paths(), "get", "batch", "jobs", "", false),
        ];
        for (rule, verb, group, resource, name, allowed) in cases {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let attributes = ResourceAttributes {
                verb: verb.into(),
                group: group.into(),
                resource: resource.into(),
                subresource: subresource.into(),
                name: name.into(),
                ..ResourceAttributes::default()
            };
            assert_eq!(
                rule.allows(&Attributes::Resource(attributes)),
                allowed,
                "{rule:?} {verb} {group} {resource}/{subresource} {name}"
            );
        }
    }

    #[test]
    fn matches_paths() {
        let rule = Rule::for_paths(&["get"], &["/version", "/apis/*"]);
        let cases = [
            ("get", "/version", true),
            ("get", "/version/", false),
            ("get", "/versions", false),
            ("get", "/apis/batch/v1", true),
            ("get", "/apis", false),
            ("post", "/version", false),
            ("get", "/metrics", false),
        ];
        for (verb, path, allowed) in cases {
            let attributes = Attributes::Path { verb: verb.into(), path: path.into() };
            assert_eq!(rule.allows(&attributes), allowed, "{verb} {path}");
            assert!(
                Rule::all_paths().allows(&attributes) && !Rule::all_resources().allows(&attributes)
            );
        }
    }
}
