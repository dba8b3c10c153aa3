//! One rule of a role (`rbac.authorization.k8s.io/v1` PolicyRule).
//!
//! In: a rule as stored, a question. Out: whether the rule allows it. Never: a meaning for "everything" other than `*`.

use piecework_json::{ToValue, Value};
use serde::{Deserialize, Serialize};

use super::{Attributes, ResourceAttributes};

const ALL: &str = "*";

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

fn texts(list: &[&str]) -> Vec<String> {
    list.iter().map(|text| (*text).to_owned()).collect()
}

impl ToValue for Rule {
    fn to_value(&self) -> Value {
        piecework_json::to_value(self).expect("lists of texts are JSON")
    }
}

impl Rule {
    pub(crate) fn of(verbs: &[&str], groups: &[&str], resources: &[&str]) -> Self {
        Rule { verbs: texts(verbs), api_groups: texts(groups), resources: texts(resources), ..Rule::default() }
    }

    pub(crate) fn of_paths(verbs: &[&str], urls: &[&str]) -> Self {
        Rule { verbs: texts(verbs), non_resource_urls: texts(urls), ..Rule::default() }
    }

    /// Every verb on every resource.
    pub(crate) fn everything() -> Self {
        Rule::of(&[ALL], &[ALL], &[ALL])
    }

    /// Every verb on every path.
    pub(crate) fn every_path() -> Self {
        Rule::of_paths(&[ALL], &[ALL])
    }

    /// The rules of a role or ClusterRole.
    pub(crate) fn all_of(role: &Value) -> Vec<Rule> {
        role["rules"].as_array().into_iter().flatten().filter_map(|rule| piecework_json::from_value(&rule.clone()).ok()).collect()
    }

    pub(crate) fn allows(&self, asked: &Attributes) -> bool {
        match asked {
            Attributes::Resource(asked) => self.allows_resource(asked),
            Attributes::Path { verb, path } => has(&self.verbs, verb) && self.non_resource_urls.iter().any(|url| covers_path(url, path)),
        }
    }

    fn allows_resource(&self, asked: &ResourceAttributes) -> bool {
        has(&self.verbs, &asked.verb)
            && has(&self.api_groups, &asked.group)
            && self.resources.iter().any(|own| covers_resource(own, &asked.resource, &asked.subresource))
            && (self.resource_names.is_empty() || self.resource_names.contains(&asked.name))
    }
}

/// Whether a list holds the text, or everything.
pub(super) fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|own| own == ALL || own == wanted)
}

/// `*`, `pods`, `pods/log`, `*/scale`.
pub(super) fn covers_resource(own: &str, resource: &str, subresource: &str) -> bool {
    if own == ALL {
        return true;
    }
    match own.split_once('/') {
        None => subresource.is_empty() && own == resource,
        Some((parent, sub)) => !subresource.is_empty() && sub == subresource && (parent == ALL || parent == resource),
    }
}

/// `*`, `/version`, `/apis/*`.
pub(super) fn covers_path(own: &str, path: &str) -> bool {
    own == ALL || own == path || own.strip_suffix('*').is_some_and(|prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_of_rules() {
        let names = |rule: Rule, names: &[&str]| Rule { resource_names: texts(names), ..rule };
        let read = || Rule::of(&["get", "list"], &["batch"], &["jobs", "jobs/status"]);
        // rule, verb, group, resource[/sub], name, allowed
        let cases = [
            (read(), "get", "batch", "jobs", "pi", true),
            (read(), "list", "batch", "jobs", "", true),
            (read(), "delete", "batch", "jobs", "pi", false),
            (read(), "get", "", "jobs", "pi", false),
            (read(), "get", "batch", "jobs/status", "pi", true),
            (read(), "get", "batch", "cronjobs", "pi", false),
            (Rule::everything(), "anything", "any", "thing/sub", "x", true),
            (Rule::of(&["*"], &[""], &["pods"]), "get", "", "pods/log", "p", false),
            (Rule::of(&["get"], &["*"], &["*/log"]), "get", "", "pods/log", "p", true),
            (Rule::of(&["get"], &["*"], &["*/log"]), "get", "", "pods", "p", false),
            (Rule::of(&["get"], &["*"], &["pods/*"]), "get", "", "pods/log", "p", false),
            (names(read(), &["pi"]), "get", "batch", "jobs", "pi", true),
            (names(read(), &["pi"]), "get", "batch", "jobs", "other", false),
            (names(read(), &["pi"]), "list", "batch", "jobs", "", false),
            // Asking for everything needs a rule that says so.
            (read(), "*", "*", "*", "", false),
            (Rule::everything(), "*", "*", "*", "", true),
            (Rule::every_path(), "get", "batch", "jobs", "", false),
        ];
        for (rule, verb, group, resource, name, allowed) in cases {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let asked = ResourceAttributes {
                verb: verb.into(),
                group: group.into(),
                resource: resource.into(),
                subresource: subresource.into(),
                name: name.into(),
                ..ResourceAttributes::default()
            };
            assert_eq!(rule.allows(&Attributes::Resource(asked)), allowed, "{rule:?} {verb} {group} {resource}/{subresource} {name}");
        }
    }

    #[test]
    fn table_of_paths() {
        let rule = Rule::of_paths(&["get"], &["/version", "/apis/*"]);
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
            let asked = Attributes::Path { verb: verb.into(), path: path.into() };
            assert_eq!(rule.allows(&asked), allowed, "{verb} {path}");
            assert!(Rule::every_path().allows(&asked) && !Rule::everything().allows(&asked));
        }
    }
}
