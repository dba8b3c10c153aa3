//! An in-memory index of RBAC roles and bindings by subject.
//!
//! A binding grants nothing if its role is missing or its `roleRef` has an unexpected kind or
//! group.

use std::collections::{BTreeMap, BTreeSet};

use piecework_json::Value;
use piecework_store::Entry;

use super::{Attributes, Rule, follower::View};
use crate::{authn::tokens, identity::Identity, storage::Storage};

/// The store prefix of the four RBAC kinds.
pub(crate) const PREFIX: &str = "/rbac.authorization.k8s.io/";

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

/// Namespace ("" for cluster-wide ones) and name.
type ObjectKey = (String, String);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// A user, or a ServiceAccount under its user name.
    User(String),
    Group(String),
}

#[derive(Debug, Clone)]
struct Binding {
    role_kind: String,
    role_name: String,
    subjects: Vec<Subject>,
}

#[derive(Debug, Default)]
pub(crate) struct Rbac {
    /// Roles, and ClusterRoles under the namespace "".
    roles: BTreeMap<ObjectKey, Vec<Rule>>,
    bindings: BTreeMap<ObjectKey, Binding>,
    by_subject: BTreeMap<Subject, BTreeSet<ObjectKey>>,
}

impl View for Rbac {
    fn clear(&mut self) {
        *self = Rbac::default();
    }

    fn set(&mut self, _: &Storage, key: &str, entry: Option<&Entry>) {
        // An object that cannot be parsed grants nothing.
        let object = entry.and_then(|entry| serde_json::from_slice(&entry.value).ok());
        self.put(key, object.as_ref());
    }
}

impl Rbac {
    /// `key` is a store key below `PREFIX`.
    pub(super) fn put(&mut self, key: &str, object: Option<&Value>) {
        let parts: Vec<&str> = key.strip_prefix(PREFIX).unwrap_or_default().split('/').collect();
        match parts.as_slice() {
            ["clusterroles", name] => self.put_role((String::new(), (*name).to_owned()), object),
            ["roles", namespace, name] => {
                self.put_role(((*namespace).to_owned(), (*name).to_owned()), object)
            }
            ["clusterrolebindings", name] => {
                self.put_binding((String::new(), (*name).to_owned()), object)
            }
            ["rolebindings", namespace, name] => {
                self.put_binding(((*namespace).to_owned(), (*name).to_owned()), object)
            }
            _ => {}
        }
    }

    fn put_role(&mut self, id: ObjectKey, object: Option<&Value>) {
        match object {
            Some(object) => self.roles.insert(id, Rule::from_role(object)),
            None => self.roles.remove(&id),
        };
    }

    fn put_binding(&mut self, id: ObjectKey, object: Option<&Value>) {
        if let Some(old) = self.bindings.remove(&id) {
            for subject in old.subjects {
                if let Some(bindings) = self.by_subject.get_mut(&subject) {
                    bindings.remove(&id);
                    if bindings.is_empty() {
                        self.by_subject.remove(&subject);
                    }
                }
            }
        }
        let Some(binding) = object.and_then(|object| parse_binding(object, &id.0)) else { return };
        for subject in &binding.subjects {
            self.by_subject.entry(subject.clone()).or_default().insert(id.clone());
        }
        self.bindings.insert(id, binding);
    }

    /// Returns the reason the action is allowed, or `None` if no rule allows it.
    pub(super) fn check_access(
        &self,
        identity: &Identity,
        attributes: &Attributes,
    ) -> Option<String> {
        let namespace = match attributes {
            Attributes::Resource(attributes) => attributes.namespace.as_str(),
            Attributes::Path { .. } => "",
        };
        self.find(identity, namespace, |rule| rule.allows(attributes))
    }

    /// Returns the distinct rules that apply to `identity` in `namespace`.
    pub(super) fn list_rules(&self, identity: &Identity, namespace: &str) -> Vec<Rule> {
        let mut rules: Vec<Rule> = Vec::new();
        let mut seen = BTreeSet::new();
        self.find(identity, namespace, |rule| {
            if seen.insert(rule.clone()) {
                rules.push(rule.clone());
            }
            false
        });
        rules
    }

    /// Returns the rules of a Role or ClusterRole.
    pub(super) fn find_role_rules(
        &self,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Option<Vec<Rule>> {
        let namespace = if kind == "ClusterRole" { "" } else { namespace };
        self.roles.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    /// Describes the first binding that gives `identity` a rule matching `predicate`. Cluster-wide
    /// bindings are searched first.
    fn find(
        &self,
        identity: &Identity,
        namespace: &str,
        mut predicate: impl FnMut(&Rule) -> bool,
    ) -> Option<String> {
        let scopes: &[&str] = if namespace.is_empty() { &[""] } else { &["", namespace] };
        let groups = identity.groups.iter().map(|group| Subject::Group(group.clone()));
        let subjects: Vec<Subject> =
            std::iter::once(Subject::User(identity.user.clone())).chain(groups).collect();
        for scope in scopes {
            for subject in &subjects {
                let first = ((*scope).to_owned(), String::new());
                let ids = self
                    .by_subject
                    .get(subject)
                    .into_iter()
                    .flat_map(|ids| ids.range(first.clone()..));
                for id in ids.take_while(|id| id.0 == *scope) {
                    let Some(binding) = self.bindings.get(id) else { continue };
                    let role_scope =
                        if binding.role_kind == "ClusterRole" { "" } else { id.0.as_str() };
                    let rules = self.roles.get(&(role_scope.to_owned(), binding.role_name.clone()));
                    if rules.into_iter().flatten().any(&mut predicate) {
                        return Some(format_reason(id, binding, subject));
                    }
                }
            }
        }
        None
    }
}

fn format_reason(id: &ObjectKey, binding: &Binding, subject: &Subject) -> String {
    let (kind, name) = if id.0.is_empty() {
        ("ClusterRoleBinding", id.1.clone())
    } else {
        ("RoleBinding", format!("{}/{}", id.1, id.0))
    };
    let subject = match subject {
        Subject::Group(group) => format!("Group {group:?}"),
        Subject::User(user) => match tokens::parse_user_name(user) {
            Some((namespace, name)) => format!("ServiceAccount \"{name}/{namespace}\""),
            None => format!("User {user:?}"),
        },
    };
    format!(
        "RBAC: allowed by {kind} {name:?} of {} {:?} to {subject}",
        binding.role_kind, binding.role_name
    )
}

/// Parses a binding. Returns `None` if its `roleRef` can never resolve.
fn parse_binding(object: &Value, namespace: &str) -> Option<Binding> {
    let string_field = |value: &Value, field: &str| value[field].as_str().unwrap_or("").to_owned();
    let reference = &object["roleRef"];
    let role_kind = string_field(reference, "kind");
    let is_valid_kind =
        role_kind == "ClusterRole" || (role_kind == "Role" && !namespace.is_empty());
    if !is_valid_kind || !matches!(reference["apiGroup"].as_str(), None | Some("" | GROUP)) {
        return None;
    }
    let subjects = object["subjects"].as_array().into_iter().flatten();
    let subjects = subjects.filter_map(|subject| match subject["kind"].as_str()? {
        "User" => Some(Subject::User(string_field(subject, "name"))),
        "Group" => Some(Subject::Group(string_field(subject, "name"))),
        "ServiceAccount" => {
            let subject_namespace = string_field(subject, "namespace");
            let scope = if subject_namespace.is_empty() { namespace } else { &subject_namespace };
            (!scope.is_empty()).then(|| {
                Subject::User(tokens::format_user_name(scope, &string_field(subject, "name")))
            })
        }
        _ => None,
    });
    Some(Binding {
        role_kind,
        role_name: string_field(reference, "name"),
        subjects: subjects.collect(),
    })
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::authz::ResourceAttributes;

    fn sample_rbac() -> Rbac {
        let mut rbac = Rbac::default();
        let role = |verbs: &[&str]| {
            json!({
                "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}],
            })
        };
        let binding = |kind: &str, name: &str, subjects: Value| {
            json!({
                "roleRef": {"kind": kind, "name": name, "apiGroup": GROUP},
                "subjects": subjects,
            })
        };
        let objects = [
            ("clusterroles/reader", role(&["get"])),
            ("roles/a/writer", role(&["create"])),
            (
                "clusterrolebindings/everyone",
                binding(
                    "ClusterRole",
                    "reader",
                    json!([{"kind": "Group", "name": "system:authenticated"}]),
                ),
            ),
            (
                "rolebindings/a/bob",
                binding(
                    "Role",
                    "writer",
                    json!([
                        {"kind": "User", "name": "bob"},
                        {"kind": "ServiceAccount", "name": "robot"}
                    ]),
                ),
            ),
            (
                "rolebindings/b/bob",
                binding("Role", "writer", json!([{"kind": "User", "name": "bob"}])),
            ),
            (
                "rolebindings/b/carol",
                binding(
                    "ClusterRole",
                    "reader",
                    json!([{"kind": "User", "name": "system:anonymous"}]),
                ),
            ),
            (
                "clusterrolebindings/odd",
                binding("Role", "writer", json!([{"kind": "User", "name": "bob"}])),
            ),
        ];
        for (key, object) in objects {
            rbac.put(&format!("{PREFIX}{key}"), Some(&object));
        }
        rbac
    }

    fn is_allowed(rbac: &Rbac, user: &str, verb: &str, namespace: &str) -> bool {
        let identity = if user == "system:anonymous" {
            Identity::anonymous()
        } else {
            Identity::new(user, &[]).into_authenticated()
        };
        let attributes = ResourceAttributes {
            verb: verb.into(),
            resource: "pods".into(),
            namespace: namespace.into(),
            ..ResourceAttributes::default()
        };
        rbac.check_access(&identity, &Attributes::Resource(attributes)).is_some()
    }

    #[test]
    fn authorizes_by_bindings() {
        let rbac = sample_rbac();
        let cases = [
            ("alice", "get", "a", true),
            ("alice", "get", "", true),
            ("alice", "create", "a", false),
            ("bob", "create", "a", true),
            ("bob", "create", "", false),
            // The role that this binding names exists only in another namespace.
            ("bob", "create", "b", false),
            ("system:serviceaccount:a:robot", "create", "a", true),
            ("system:serviceaccount:b:robot", "create", "a", false),
            ("system:anonymous", "get", "a", false),
            ("system:anonymous", "get", "b", true),
            ("system:anonymous", "get", "", false),
        ];
        for (user, verb, namespace, expected) in cases {
            assert_eq!(
                is_allowed(&rbac, user, verb, namespace),
                expected,
                "{user} {verb} {namespace}"
            );
        }
    }

    #[test]
    fn changes_take_effect_immediately() {
        let mut rbac = sample_rbac();
        let binding = json!({
            "roleRef": {"kind": "Role", "name": "writer"},
            "subjects": [{"kind": "User", "name": "dave"}],
        });
        rbac.put(&format!("{PREFIX}rolebindings/a/bob"), Some(&binding));
        assert!(
            !is_allowed(&rbac, "bob", "create", "a") && is_allowed(&rbac, "dave", "create", "a")
        );
        rbac.put(&format!("{PREFIX}roles/a/writer"), None);
        assert!(!is_allowed(&rbac, "dave", "create", "a"));
        rbac.put(
            &format!("{PREFIX}roles/a/writer"),
            Some(&json!({"rules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]})),
        );
        assert!(is_allowed(&rbac, "dave", "delete", "a"));
        rbac.put(&format!("{PREFIX}rolebindings/a/bob"), None);
        assert!(!is_allowed(&rbac, "dave", "create", "a"));
        assert_eq!(
            rbac.list_rules(&Identity::new("dave", &[]).into_authenticated(), "a").len(),
            1,
            "only the rule for all authenticated users remains"
        );
    }

    #[test]
    fn reasons_name_the_binding() {
        let attributes = ResourceAttributes {
            verb: "create".into(),
            resource: "pods".into(),
            namespace: "a".into(),
            ..ResourceAttributes::default()
        };
        let robot = Identity::new("system:serviceaccount:a:robot", &[]);
        let reason = sample_rbac().check_access(&robot, &Attributes::Resource(attributes));
        assert_eq!(
            reason.as_deref(),
            Some(
                "RBAC: allowed by RoleBinding \"bob/a\" of Role \"writer\" to ServiceAccount \
                 \"robot/a\""
            )
        );
    }
}
