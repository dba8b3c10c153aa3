//! ClusterRole aggregation (`aggregationRule`).

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{meta, selector::LabelSelector};

/// Returns the deduplicated rules of all other ClusterRoles that `role` selects, ordered by role
/// name. Returns `None` if `role` is not aggregated.
///
/// Selected roles that are themselves aggregated are expanded recursively. Using their current
/// rules would keep stale rules alive in a cycle.
pub fn aggregate_rules(role: &Value, roles: &[&Value]) -> Option<Vec<Value>> {
    let mut stack = select_roles(role, roles)?;
    let mut seen = BTreeSet::from([meta::name(role)]);
    let mut rules: Vec<Value> = Vec::new();
    while let Some(member) = stack.pop() {
        if !seen.insert(meta::name(member)) {
            continue;
        }
        if let Some(inner) = select_roles(member, roles) {
            stack.extend(inner);
            continue;
        }
        for rule in member["rules"].as_array().into_iter().flatten() {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    Some(rules)
}

/// Returns the roles that an aggregated role selects, in reverse name order.
fn select_roles<'a>(role: &Value, roles: &[&'a Value]) -> Option<Vec<&'a Value>> {
    let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array()?;
    // Validation rejects malformed selectors, so they match nothing here.
    let selectors: Vec<LabelSelector> =
        selectors.iter().filter_map(|selector| LabelSelector::from_object(selector).ok()).collect();
    let mut selected = roles.to_vec();
    selected.retain(|other| selectors.iter().any(|selector| selector.matches(meta::labels(other))));
    selected.sort_by(|left, right| meta::name(right).cmp(meta::name(left)));
    Some(selected)
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn aggregates_selected_roles() {
        let role = |name: &str, label: &str, rules: Value| {
            json!({
                "metadata": {"name": name, "labels": {"to": label}},
                "rules": rules,
            })
        };
        let aggregate = json!({
            "metadata": {"name": "sum", "labels": {"to": "sum"}},
            "rules": ["old"],
            "aggregationRule": {
                "clusterRoleSelectors": [
                    {"matchLabels": {"to": "sum"}},
                    {"matchLabels": {"to": "also"}}
                ],
            },
        });
        let b = role("b", "sum", json!(["2", "1"]));
        let a = role("a", "sum", json!(["1"]));
        let c = role("c", "also", json!(["3"]));
        let other = role("d", "no", json!(["4"]));
        assert_eq!(
            aggregate_rules(&aggregate, &[&aggregate, &b, &c, &other, &a]),
            Some(vec![json!("1"), json!("2"), json!("3")])
        );
        assert_eq!(aggregate_rules(&aggregate, &[]), Some(vec![]));
        assert_eq!(aggregate_rules(&a, &[&b]), None);
        let cyclic = json!({
            "metadata": {"name": "ring", "labels": {"to": "also"}},
            "rules": ["stale"],
            "aggregationRule": {
                "clusterRoleSelectors": [
                    {"matchLabels": {"to": "sum"}},
                    {"matchLabels": {"to": "no"}}
                ],
            },
        });
        assert_eq!(
            aggregate_rules(&aggregate, &[&aggregate, &cyclic, &a, &other]),
            Some(vec![json!("1"), json!("4")])
        );
    }
}
