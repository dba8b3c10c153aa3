//! ClusterRoles that are the sum of others (`aggregationRule`).
//!
//! In: one ClusterRole and all of them. Out: the rules it should have. Never: a role summed into itself, an order that depends on anything
//! but names.

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{meta, selector::LabelSelector};

/// The rules of every other ClusterRole that one of the selectors matches, in the order of their names, each once. None: the role is no
/// sum. A part that is a sum itself stands for its own parts, not for the rules that it has now: in a ring they would go round for ever.
pub fn aggregated_rules(role: &Value, all: &[&Value]) -> Option<Vec<Value>> {
    let (mut waiting, mut seen) = (parts(role, all)?, BTreeSet::from([meta::name(role)]));
    let mut rules: Vec<Value> = Vec::new();
    while let Some(part) = waiting.pop() {
        if !seen.insert(meta::name(part)) {
            continue;
        }
        if let Some(inner) = parts(part, all) {
            waiting.extend(inner);
            continue;
        }
        for rule in part["rules"].as_array().into_iter().flatten() {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    Some(rules)
}

/// What a sum selects, the last name first.
fn parts<'a>(role: &Value, all: &[&'a Value]) -> Option<Vec<&'a Value>> {
    let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array()?;
    // One that cannot be read matches nothing (validation refuses it).
    let selectors: Vec<LabelSelector> = selectors.iter().filter_map(|selector| LabelSelector::from_object(selector).ok()).collect();
    let mut parts = all.to_vec();
    parts.retain(|other| selectors.iter().any(|selector| selector.matches(meta::labels(other))));
    parts.sort_by(|left, right| meta::name(right).cmp(meta::name(left)));
    Some(parts)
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
        let ring = json!({"metadata": {"name": "ring", "labels": {"to": "also"}}, "rules": ["stale"],
            "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"to": "sum"}}, {"matchLabels": {"to": "no"}}]}});
        assert_eq!(aggregated_rules(&sum, &[&sum, &ring, &a, &other]), Some(vec![json!("1"), json!("4")]));
    }
}
