//! Merges a new Pod's `matchLabelKeys` and `mismatchLabelKeys` into the adjacent label selectors,
//! so the scheduler only needs to read selectors.

use piecework_json::{Value, json};

use crate::defaults::items_mut;

/// Expands label keys in Pod affinity terms and topology spread constraints.
pub fn merge_into_selectors(pod: &mut Value) {
    if pod["spec"]["affinity"].is_null() && pod["spec"]["topologySpreadConstraints"].is_null() {
        return;
    }
    let labels = pod["metadata"]["labels"].clone();
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = pod.pointer_mut(&format!("/spec/affinity/{kind}")) else { continue };
        for term in items_mut(affinity, "requiredDuringSchedulingIgnoredDuringExecution") {
            extend_selector(term, &labels);
        }
        for preferred in items_mut(affinity, "preferredDuringSchedulingIgnoredDuringExecution") {
            preferred
                .get_mut("podAffinityTerm")
                .into_iter()
                .for_each(|term| extend_selector(term, &labels));
        }
    }
    if let Some(spec) = pod.get_mut("spec") {
        for constraint in items_mut(spec, "topologySpreadConstraints") {
            extend_selector(constraint, &labels);
        }
    }
}

/// Extends a term's selector with the Pod's label values. Terms without a selector and keys that
/// the Pod lacks are skipped.
fn extend_selector(term: &mut Value, labels: &Value) {
    let mut requirements = vec![];
    for (field, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in term[field].as_array().into_iter().flatten().filter_map(Value::as_str) {
            // Avoid copying oversized values that validation will reject anyway.
            if let Some(value) = labels.get(key).filter(|value| {
                value.as_str().is_none_or(|text| text.len() <= crate::names::MAX_LABEL_BYTES)
            }) {
                requirements.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }
    let Some(selector) = term
        .get_mut("labelSelector")
        .and_then(Value::as_object_mut)
        .filter(|_| !requirements.is_empty())
    else {
        return;
    };
    let expressions = selector.get_or_insert_with("matchExpressions", Value::default);
    match expressions.as_array_mut() {
        Some(list) => list.append(&mut requirements),
        None => *expressions = Value::Array(requirements),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_expressions() {
        let term = |selector: Value| {
            json!({
                "matchLabelKeys": ["a", "none"],
                "mismatchLabelKeys": ["b"],
                "labelSelector": selector,
            })
        };
        let first = json!({"key": "a", "operator": "In", "values": ["1"]});
        let second = json!({"key": "b", "operator": "NotIn", "values": ["2"]});
        let existing = json!({"key": "c", "operator": "Exists"});
        let rows = [
            (json!({}), json!({"matchExpressions": [first, second]})),
            (
                json!({"matchExpressions": [existing]}),
                json!({"matchExpressions": [existing, first, second]}),
            ),
            (Value::Null, Value::Null),
        ];
        for (selector, expected) in rows {
            let affinity = json!({
                "podAffinity": {
                    "requiredDuringSchedulingIgnoredDuringExecution": [term(selector.clone())],
                },
                "podAntiAffinity": {
                    "preferredDuringSchedulingIgnoredDuringExecution": [{
                        "podAffinityTerm": term(selector.clone()),
                    }],
                },
            });
            let mut pod = json!({"metadata": {"labels": {"a": "1", "b": "2"}},
                "spec": {"affinity": affinity, "topologySpreadConstraints": [term(selector)]}});
            merge_into_selectors(&mut pod);
            for path in [
                "/spec/affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution/0",
                "/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/0/podAffinityTerm",
                "/spec/topologySpreadConstraints/0",
            ] {
                assert_eq!(
                    pod.pointer(path).map(|term| &term["labelSelector"]),
                    Some(&expected),
                    "{path}"
                );
            }
        }
    }
}
