//! Computes the rules of aggregated ClusterRoles. Label matching is implemented in `api::rbac`.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use piecework_api::rbac::aggregated_rules;
use piecework_json::Value;

/// Returns the role's aggregated rules, or `None` if it is not aggregated or is up to date.
pub fn changed_rules(role: &ClusterRole, all: &[Arc<ClusterRole>]) -> Option<Vec<PolicyRule>> {
    role.aggregation_rule.as_ref()?;
    let value = |role: &ClusterRole| piecework_codec::to_value(role).ok();
    let others: Vec<Value> = all.iter().map(Arc::as_ref).filter_map(value).collect();
    let rules = aggregated_rules(&value(role)?, &others.iter().collect::<Vec<_>>())?;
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
        let all = [part.clone(), sum(json!([]))];
        assert_eq!(changed_rules(&all[1], &all), part.rules);
        assert_eq!(changed_rules(&sum(json!([rule])), &all), None);
        assert_eq!(changed_rules(&sum(json!([rule])), &[]), Some(vec![]));
        assert_eq!(changed_rules(&part, &all), None);
    }
}
