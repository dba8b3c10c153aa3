//! Computes the rules of aggregated ClusterRoles. Label matching is implemented in `api::rbac`.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use piecework_api::rbac::aggregate_rules;
use piecework_json::Value;

/// Returns each aggregated role that is out of date, with its new rules.
pub fn compute_changes(roles: &[Arc<ClusterRole>]) -> Vec<(&ClusterRole, Vec<PolicyRule>)> {
    let encoded: Vec<(&ClusterRole, Value)> = roles
        .iter()
        .map(Arc::as_ref)
        .filter_map(|role: &ClusterRole| Some((role, piecework_codec::to_value(role).ok()?)))
        .collect();
    let all: Vec<&Value> = encoded.iter().map(|(_, value)| value).collect();
    let mut changes = Vec::new();
    for (role, value) in &encoded {
        let Some(rules) = aggregate_rules(value, &all) else { continue };
        let rules: Vec<PolicyRule> =
            rules.iter().filter_map(|rule| piecework_codec::from_value(rule).ok()).collect();
        if rules != role.rules.as_deref().unwrap_or_default() {
            changes.push((*role, rules));
        }
    }
    changes
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn only_changes_are_written() {
        let role =
            |value: Value| Arc::new(piecework_codec::from_value::<ClusterRole>(&value).unwrap());
        let rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]});
        let part =
            role(json!({"metadata": {"name": "part", "labels": {"to": "sum"}}, "rules": [rule]}));
        let sum = |rules: Value| {
            role(json!({
                "metadata": {"name": "sum"},
                "rules": rules,
                "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"to": "sum"}}]},
            }))
        };
        let roles = [part.clone(), sum(json!([]))];
        assert_eq!(compute_changes(&roles), [(&*roles[1], part.rules.clone().unwrap())]);
        let roles = [part, sum(json!([rule]))];
        assert!(compute_changes(&roles).is_empty());
        assert_eq!(compute_changes(&roles[1..]), [(&*roles[1], Vec::<PolicyRule>::new())]);
    }
}
