//! Validates placement changes to a Pod with scheduling gates (KEP-3838).
//!
//! A queue such as Kueue may narrow the set of eligible nodes but never widen it.

use piecework_json::Value;

use crate::{status::FieldError, validation::meta::fields::list};

const TERMS: &str =
    "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";

/// Checks that the node selector and required node affinity only get narrower. Preferences may
/// change freely.
pub fn validate_update(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    if !old["nodeSelector"]
        .as_object()
        .into_iter()
        .flatten()
        .all(|(key, value)| new["nodeSelector"][key.as_str()] == *value)
    {
        let message = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.push(FieldError::invalid("spec.nodeSelector", new["nodeSelector"].clone(), message));
    }
    let after = required_terms(new);
    let before = required_terms(old);
    if before.is_empty() {
        return;
    }
    // Terms are ORed, so adding one would widen the selection.
    if after.len() != before.len() {
        let message = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.push(FieldError::invalid(TERMS, Value::from(after.to_vec()), message));
    }
    for (index, (after, _)) in
        after.iter().zip(before).enumerate().filter(|(_, (after, before))| !narrows(after, before))
    {
        errors.push(FieldError::invalid(
            format!("{TERMS}[{index}]"),
            after.clone(),
            "only additions are allowed (no mutations or deletions)",
        ));
    }
}

fn required_terms(spec: &Value) -> &[Value] {
    list(
        &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"],
        "nodeSelectorTerms",
    )
}

/// Returns true if `after` only appends requirements. An empty term matches no node, so it must
/// stay empty.
fn narrows(after: &Value, before: &Value) -> bool {
    let parts = ["matchExpressions", "matchFields"];
    let is_empty = |term: &Value| parts.iter().all(|part| list(term, part).is_empty());
    is_empty(after) == is_empty(before)
        && parts.iter().all(|part| list(after, part).starts_with(list(before, part)))
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::validation::{
        check_api_rules,
        fixtures::{assert_errors, error_strings, pod, with_changes},
    };

    #[test]
    fn gated_pod_placement_can_only_narrow() {
        let has = |key: &str| json!({"key": key, "operator": "Exists"});
        let required = |terms: Value| {
            let required = json!({
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms},
            });
            ("/spec/affinity", json!({"nodeAffinity": required}))
        };
        let single_term =
            |requirements: Value| required(json!([{"matchExpressions": requirements}]));
        let selector = |labels: Value| ("/spec/nodeSelector", labels);
        let first = format!("{TERMS}[0]: Invalid");
        // (before, after, expected error)
        let rows = [
            (selector(json!({"a": "1"})), selector(json!({"a": "1", "b": "2"})), None),
            (
                selector(json!({"a": "1"})),
                selector(json!({"a": "2"})),
                Some("spec.nodeSelector: Invalid"),
            ),
            (selector(json!({"a": "1"})), selector(json!({})), Some("spec.nodeSelector: Invalid")),
            (selector(json!({})), single_term(json!([has("a")])), None),
            (single_term(json!([has("a")])), single_term(json!([has("a"), has("b")])), None),
            (
                single_term(json!([has("a")])),
                single_term(json!([has("b"), has("a")])),
                Some(&first),
            ),
            (single_term(json!([])), single_term(json!([has("a")])), Some(&first)),
            (
                single_term(json!([has("a")])),
                required(
                    json!([{"matchExpressions": [has("a")]}, {"matchExpressions": [has("b")]}]),
                ),
                Some(TERMS),
            ),
            (
                selector(json!({})),
                ("/spec/affinity", json!({"podAffinity": {}})),
                Some("spec: Forbidden"),
            ),
        ];
        let kind = crate::kinds::by_kind("v1", "Pod").expect("Pods are served");
        for (before, after, expected) in rows {
            let case = format!("{} -> {}", before.1, after.1);
            let ungated = with_changes(pod(), &[before]);
            let old = with_changes(
                ungated.clone(),
                &[("/spec/schedulingGates", json!([{"name": "queue"}]))],
            );
            // The same update removes the gate.
            let new = with_changes(ungated.clone(), &[after]);
            assert_errors(
                error_strings(check_api_rules(kind, &new, Some(&old))),
                expected.as_slice(),
                &case,
            );
            assert_errors(
                error_strings(check_api_rules(kind, &new, Some(&ungated))),
                &["spec: Forbidden"],
                &case,
            );
        }
    }
}
