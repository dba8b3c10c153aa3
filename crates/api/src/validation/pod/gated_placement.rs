//! Where a Pod may run can be narrowed while it has scheduling gates (KEP-3838): so a queue such as Kueue places it.
//!
//! In: the new and the stored spec of a Pod with gates. Out: field errors. Never: lets a Pod onto a node that it could not have had before.

use crate::{status::FieldError, validation::meta::fields::list};
use piecework_json::Value;

const TERMS: &str = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";

/// What is only preferred may change freely.
pub fn update(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    if !old["nodeSelector"].as_object().into_iter().flatten().all(|(key, value)| new["nodeSelector"][key.as_str()] == *value) {
        let why = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.push(FieldError::invalid("spec.nodeSelector", new["nodeSelector"].clone(), why));
    }
    let (after, before) = (terms(new), terms(old));
    if before.is_empty() {
        return;
    }
    // One term that holds is enough, so one more would widen the choice.
    if after.len() != before.len() {
        let why = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.push(FieldError::invalid(TERMS, Value::from(after.to_vec()), why));
    }
    for (index, (after, _)) in after.iter().zip(before).enumerate().filter(|(_, (after, before))| !narrows(after, before)) {
        errors.push(FieldError::invalid(
            format!("{TERMS}[{index}]"),
            after.clone(),
            "only additions are allowed (no mutations or deletions)",
        ));
    }
}

fn terms(spec: &Value) -> &[Value] {
    list(&spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"], "nodeSelectorTerms")
}

/// A term without requirements matches no node, so it gets none.
fn narrows(after: &Value, before: &Value) -> bool {
    let parts = ["matchExpressions", "matchFields"];
    let is_empty = |term: &Value| parts.iter().all(|part| list(term, part).is_empty());
    is_empty(after) == is_empty(before) && parts.iter().all(|part| list(after, part).starts_with(list(before, part)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validation::{
        fixtures::{assert_errors, pod, texts, with},
        rules,
    };
    use piecework_json::json;

    #[test]
    fn a_pod_with_gates_is_only_narrowed() {
        let has = |key: &str| json!({"key": key, "operator": "Exists"});
        let required = |terms: Value| {
            let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
            ("/spec/affinity", json!({"nodeAffinity": required}))
        };
        let one = |requirements: Value| required(json!([{"matchExpressions": requirements}]));
        let selector = |labels: Value| ("/spec/nodeSelector", labels);
        let first = format!("{TERMS}[0]: Invalid");
        // (before, after, what is refused)
        let rows = [
            (selector(json!({"a": "1"})), selector(json!({"a": "1", "b": "2"})), None),
            (selector(json!({"a": "1"})), selector(json!({"a": "2"})), Some("spec.nodeSelector: Invalid")),
            (selector(json!({"a": "1"})), selector(json!({})), Some("spec.nodeSelector: Invalid")),
            (selector(json!({})), one(json!([has("a")])), None),
            (one(json!([has("a")])), one(json!([has("a"), has("b")])), None),
            (one(json!([has("a")])), one(json!([has("b"), has("a")])), Some(&first)),
            (one(json!([])), one(json!([has("a")])), Some(&first)),
            (one(json!([has("a")])), required(json!([{"matchExpressions": [has("a")]}, {"matchExpressions": [has("b")]}])), Some(TERMS)),
            (selector(json!({})), ("/spec/affinity", json!({"podAffinity": {}})), Some("spec: Forbidden")),
        ];
        let kind = crate::kinds::by_kind("v1", "Pod").expect("Pods are served");
        for (before, after, refused) in rows {
            let what = format!("{} -> {}", before.1, after.1);
            let ungated = with(pod(), &[before]);
            let old = with(ungated.clone(), &[("/spec/schedulingGates", json!([{"name": "queue"}]))]);
            // The gate goes in the same write.
            let new = with(ungated.clone(), &[after]);
            assert_errors(texts(rules(kind, &new, Some(&old))), refused.as_slice(), &what);
            assert_errors(texts(rules(kind, &new, Some(&ungated))), &["spec: Forbidden"], &what);
        }
    }
}
