//! Computes the rules of aggregated ClusterRoles. Label matching is implemented in `api::rbac`.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use piecework_api::rbac::aggregate_rules;
use piecework_json::Value;

/// Returns the role's aggregated rules, or `None` if it is not aggregated or is up to date.
pub fn compute_changed_rules(
    role: &ClusterRole,
    roles: &[Arc<ClusterRole>],
) -> Option<Vec<PolicyRule>> {
    role.aggregation_rule.as_ref()?;
    let to_json = |role: &ClusterRole| piecework_codec::to_value(role).ok();
    let others: Vec<Value> = roles.iter().map(Arc::as_ref).filter_map(to_json).collect();
    let rules = aggregate_rules(&to_json(role)?, &others.iter().collect::<Vec<_>>())?;
    let rules: Vec<PolicyRule> =
        rules.into_iter().filter_map(|rule| piecework_codec::from_value(&rule).ok()).collect();
    (rules != role.rules.clone().unwrap_or_default()).then_some(rules)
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
        assert_eq!(compute_changed_rules(&roles[1], &roles), part.rules);
        assert_eq!(compute_changed_rules(&sum(json!([rule])), &roles), None);
        assert_eq!(compute_changed_rules(&sum(json!([rule])), &[]), Some(vec![]));
        assert_eq!(compute_changed_rules(&part, &roles), None);
    }
}
