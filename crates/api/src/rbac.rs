//! ClusterRoles that are the sum of others (`aggregationRule`).
//!
//! In: one ClusterRole and all of them. Out: the rules it should have. Never: a role summed into itself, an order that depends on anything
//! but names.

use piecework_json::Value;

use crate::{meta, selector::LabelSelector};

/// The rules of every other ClusterRole that one of the selectors matches, in the order of their names, each once. None: the role is no
/// sum.
pub fn aggregated_rules(role: &Value, all: &[&Value]) -> Option<Vec<Value>> {
    let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array()?;
    // One that cannot be read matches nothing (validation refuses it).
    let selectors: Vec<LabelSelector> = selectors.iter().filter_map(|selector| LabelSelector::from_object(selector).ok()).collect();
    let mut parts: Vec<&&Value> = all
        .iter()
        .filter(|other| meta::name(other) != meta::name(role) && selectors.iter().any(|selector| selector.matches(meta::labels(other))))
        .collect();
    parts.sort_by_key(|other| meta::name(other));
    let mut rules: Vec<Value> = Vec::new();
    for rule in parts.iter().flat_map(|part| part["rules"].as_array().into_iter().flatten()) {
        if !rules.contains(rule) {
            rules.push(rule.clone());
        }
    }
    Some(rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn sums_follow_labels() {
        let role = |name: &str, label: &str, rules: Value| json!({"metadata": {"name": name, "labels": {"to": label}}, "rules": rules});
        let sum = json!({"metadata": {"name": "sum", "labels": {"to": "sum"}}, "rules": ["old"],
            "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"to": "sum"}}, {"matchLabels": {"to": "also"}}]}});
        let (b, a, c, other) = (
            role("b", "sum", json!(["2", "1"])),
            role("a", "sum", json!(["1"])),
            role("c", "also", json!(["3"])),
            role("d", "no", json!(["4"])),
        );
        assert_eq!(aggregated_rules(&sum, &[&sum, &b, &c, &other, &a]), Some(vec![json!("1"), json!("2"), json!("3")]));
        assert_eq!(aggregated_rules(&sum, &[]), Some(vec![]));
        assert_eq!(aggregated_rules(&a, &[&b]), None);
    }
}
