//! Validates RBAC roles and bindings. The API server checks for privilege escalation separately.

use piecework_json::Value;

use super::meta::{
    fields::{check_one_of, is_present, list, text},
    metadata,
};
use crate::{kind::Scope, names, status::FieldError};

/// API group of roles and of User and Group subjects.
pub const GROUP: &str = "rbac.authorization.k8s.io";

/// Validates a Role or ClusterRole.
pub fn validate_role(scope: Scope, role: &Value, errors: &mut Vec<FieldError>) {
    for (index, rule) in list(role, "rules").iter().enumerate() {
        validate_rule(rule, scope == Scope::Namespaced, &format!("rules[{index}]"), errors);
    }
    if is_present(role, "aggregationRule") {
        let selectors = list(&role["aggregationRule"], "clusterRoleSelectors");
        if selectors.is_empty() {
            errors.push(FieldError::required(
                "aggregationRule.clusterRoleSelectors",
                "at least one clusterRoleSelector required if aggregationRule is non-nil",
            ));
        }
        for (index, selector) in selectors.iter().enumerate() {
            metadata::validate_selector(
                selector,
                &format!("aggregationRule.clusterRoleSelectors[{index}]"),
                errors,
            );
        }
    }
}

fn validate_rule(rule: &Value, namespaced: bool, path: &str, errors: &mut Vec<FieldError>) {
    if list(rule, "verbs").is_empty() {
        errors.push(FieldError::required(
            format!("{path}.verbs"),
            "verbs must contain at least one value",
        ));
    }
    let groups = list(rule, "apiGroups");
    let resources = list(rule, "resources");
    let names = list(rule, "resourceNames");
    let urls = list(rule, "nonResourceURLs");
    if !urls.is_empty() {
        let urls = rule["nonResourceURLs"].clone();
        if namespaced {
            let message = "namespaced rules cannot apply to non-resource URLs";
            errors.push(FieldError::invalid(
                format!("{path}.nonResourceURLs"),
                urls.clone(),
                message,
            ));
        }
        if !(groups.is_empty() && resources.is_empty() && names.is_empty()) {
            errors.push(FieldError::invalid(
                format!("{path}.nonResourceURLs"),
                urls,
                "rules cannot apply to both regular resources and non-resource URLs",
            ));
        }
        return;
    }
    if groups.is_empty() {
        errors.push(FieldError::required(
            format!("{path}.apiGroups"),
            "resource rules must supply at least one api group",
        ));
    }
    if resources.is_empty() {
        errors.push(FieldError::required(
            format!("{path}.resources"),
            "resource rules must supply at least one resource",
        ));
    }
}

/// Validates a RoleBinding or ClusterRoleBinding.
pub fn validate_binding(
    scope: Scope,
    new: &Value,
    old: Option<&Value>,
    errors: &mut Vec<FieldError>,
) {
    let reference = &new["roleRef"];
    if text(reference, "apiGroup") != GROUP {
        errors.push(FieldError::not_supported(
            "roleRef.apiGroup",
            text(reference, "apiGroup"),
            &[GROUP],
        ));
    }
    let kinds: &[&str] =
        if scope == Scope::Namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    match text(reference, "kind") {
        "" => errors.push(FieldError::not_supported("roleRef.kind", "", kinds)),
        _ => check_one_of(reference, "roleRef", "kind", kinds, errors),
    }
    match text(reference, "name") {
        "" => errors.push(FieldError::required("roleRef.name", "")),
        name => errors.extend(
            names::validate_path_segment(name)
                .into_iter()
                .map(|message| FieldError::invalid("roleRef.name", name, message)),
        ),
    }
    for (index, subject) in list(new, "subjects").iter().enumerate() {
        self::validate_subject(
            subject,
            scope == Scope::Namespaced,
            &format!("subjects[{index}]"),
            errors,
        );
    }
    if old.is_some_and(|old| old["roleRef"] != *reference) {
        errors.push(FieldError::invalid("roleRef", reference.clone(), "cannot change roleRef"));
    }
}

fn validate_subject(subject: &Value, namespaced: bool, path: &str, errors: &mut Vec<FieldError>) {
    let name = text(subject, "name");
    let group = text(subject, "apiGroup");
    if name.is_empty() {
        errors.push(FieldError::required(format!("{path}.name"), ""));
    }
    match text(subject, "kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                errors.extend(
                    names::validate_dns_subdomain(name)
                        .into_iter()
                        .map(|message| FieldError::invalid(format!("{path}.name"), name, message)),
                );
            }
            if !group.is_empty() {
                errors.push(FieldError::not_supported(format!("{path}.apiGroup"), group, &[""]));
            }
            if !namespaced && text(subject, "namespace").is_empty() {
                errors.push(FieldError::required(format!("{path}.namespace"), ""));
            }
        }
        kind @ ("User" | "Group") => {
            if name.is_empty() {
                errors.push(FieldError::invalid(
                    format!("{path}.name"),
                    "",
                    format!("{} name cannot be empty", kind.to_lowercase()),
                ));
            }
            if group != GROUP {
                errors.push(FieldError::not_supported(format!("{path}.apiGroup"), group, &[GROUP]));
            }
        }
        other => errors.push(FieldError::not_supported(
            format!("{path}.kind"),
            other,
            &["ServiceAccount", "User", "Group"],
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use piecework_json::json;

    use super::*;
    use crate::{defaults, kinds, validation::validate_create};

    fn check(kind: &str, mut fields: Value) -> String {
        let kind = kinds::by_kind("rbac.authorization.k8s.io/v1", kind).unwrap();
        fields["metadata"] = json!({"name": "system:x"});
        if kind.is_namespaced() {
            fields["metadata"]["namespace"] = json!("n");
        }
        defaults::apply(kind, &mut fields);
        validate_create(kind, &fields, &[])
            .iter()
            .map(|error| error.path.clone())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn validates_roles() {
        let cases = [
            ("Role", json!({}), ""),
            (
                "Role",
                json!({"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]}),
                "",
            ),
            (
                "Role",
                json!({"rules": [{"verbs": [], "apiGroups": [""], "resources": ["pods"]}]}),
                "rules[0].verbs",
            ),
            (
                "Role",
                json!({"rules": [{"verbs": ["get"]}]}),
                "rules[0].apiGroups rules[0].resources",
            ),
            (
                "Role",
                json!({"rules": [{"verbs": ["get"], "nonResourceURLs": ["/x"]}]}),
                "rules[0].nonResourceURLs",
            ),
            ("ClusterRole", json!({"rules": [{"verbs": ["get"], "nonResourceURLs": ["/x"]}]}), ""),
            (
                "ClusterRole",
                json!({
                    "rules": [{"verbs": ["get"], "nonResourceURLs": ["/x"], "resources": ["pods"]}],
                }),
                "rules[0].nonResourceURLs",
            ),
            ("ClusterRole", json!({"aggregationRule": {}}), "aggregationRule.clusterRoleSelectors"),
            (
                "ClusterRole",
                json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]}}),
                "",
            ),
        ];
        for (kind, fields, expected) in cases {
            assert_eq!(check(kind, fields.clone()), expected, "{fields}");
        }
    }

    #[test]
    fn validates_bindings() {
        let cluster = || json!({"kind": "ClusterRole", "name": "view"});
        let cases = [
            (
                "RoleBinding",
                json!({"roleRef": cluster(), "subjects": [{"kind": "User", "name": "bob"}]}),
                "",
            ),
            (
                "RoleBinding",
                json!({
                    "roleRef": {"kind": "Role", "name": "r"},
                    "subjects": [{"kind": "ServiceAccount", "name": "a"}],
                }),
                "",
            ),
            (
                "ClusterRoleBinding",
                json!({"roleRef": {"kind": "Role", "name": "r"}}),
                "roleRef.kind",
            ),
            ("ClusterRoleBinding", json!({"roleRef": {"kind": "ClusterRole"}}), "roleRef.name"),
            (
                "ClusterRoleBinding",
                json!({"roleRef": {"kind": "ClusterRole", "name": "a/b"}}),
                "roleRef.name",
            ),
            (
                "ClusterRoleBinding",
                json!({"roleRef": {"kind": "ClusterRole", "name": "a", "apiGroup": "x"}}),
                "roleRef.apiGroup",
            ),
            (
                "ClusterRoleBinding",
                json!({
                    "roleRef": cluster(),
                    "subjects": [{"kind": "ServiceAccount", "name": "a"}],
                }),
                "subjects[0].namespace",
            ),
            (
                "ClusterRoleBinding",
                json!({"roleRef": cluster(), "subjects": [{"kind": "Robot", "name": "a"}]}),
                "subjects[0].kind",
            ),
            (
                "ClusterRoleBinding",
                json!({"roleRef": cluster(), "subjects": [{"kind": "User"}]}),
                "subjects[0].name subjects[0].name",
            ),
        ];
        for (kind, fields, expected) in cases {
            assert_eq!(check(kind, fields.clone()), expected, "{fields}");
        }
    }

    #[test]
    fn role_ref_is_immutable() {
        let kind = kinds::by_kind("rbac.authorization.k8s.io/v1", "ClusterRoleBinding").unwrap();
        let binding_to = |role: &str| {
            json!({
                "metadata": {"name": "b"},
                "roleRef": {"kind": "ClusterRole", "name": role, "apiGroup": GROUP},
            })
        };
        let mut errors = vec![];
        validate_binding(kind.scope, &binding_to("b"), Some(&binding_to("a")), &mut errors);
        assert_eq!(errors.iter().map(|error| error.path.as_str()).collect::<Vec<_>>(), ["roleRef"]);
    }
}
