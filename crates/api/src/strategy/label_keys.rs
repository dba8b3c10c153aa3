//! `matchLabelKeys` and `mismatchLabelKeys` of a new Pod: what they ask for becomes part of the selector beside them, with the Pod's own
//! values, so that whoever places Pods reads selectors only.
//!
//! In: the Pod. Out: the same Pod with longer selectors. Never: a rule about the keys (`validation::pod`).

use crate::defaults::each;
use piecework_json::{Value, json};

/// Terms of affinity to other Pods, and spread constraints.
pub fn select(pod: &mut Value) {
    if pod["spec"]["affinity"].is_null() && pod["spec"]["topologySpreadConstraints"].is_null() {
        return;
    }
    let labels = pod["metadata"]["labels"].clone();
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = pod.pointer_mut(&format!("/spec/affinity/{kind}")) else { continue };
        for term in each(affinity, "requiredDuringSchedulingIgnoredDuringExecution") {
            extend(term, &labels);
        }
        for preferred in each(affinity, "preferredDuringSchedulingIgnoredDuringExecution") {
            preferred.get_mut("podAffinityTerm").into_iter().for_each(|term| extend(term, &labels));
        }
    }
    if let Some(spec) = pod.get_mut("spec") {
        for constraint in each(spec, "topologySpreadConstraints") {
            extend(constraint, &labels);
        }
    }
}

/// Without a selector nothing is selected, so there is nothing to narrow. A key that the Pod has no label for says nothing.
fn extend(term: &mut Value, labels: &Value) {
    let mut wanted = vec![];
    for (field, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in term[field].as_array().into_iter().flatten().filter_map(Value::as_str) {
            // A value that validation is going to refuse is not multiplied first.
            if let Some(value) = labels.get(key).filter(|value| value.as_str().is_none_or(|text| text.len() <= crate::names::LABEL_BYTES)) {
                wanted.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }
    let Some(selector) = term.get_mut("labelSelector").and_then(Value::as_object_mut).filter(|_| !wanted.is_empty()) else { return };
    let expressions = selector.get_or_insert_with("matchExpressions", Value::default);
    match expressions.as_array_mut() {
        Some(list) => list.append(&mut wanted),
        None => *expressions = Value::Array(wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_expressions() {
        let term = |selector: Value| json!({"matchLabelKeys": ["a", "none"], "mismatchLabelKeys": ["b"], "labelSelector": selector});
        let (first, second) =
            (json!({"key": "a", "operator": "In", "values": ["1"]}), json!({"key": "b", "operator": "NotIn", "values": ["2"]}));
        let own = json!({"key": "c", "operator": "Exists"});
        let rows = [
            (json!({}), json!({"matchExpressions": [first, second]})),
            (json!({"matchExpressions": [own]}), json!({"matchExpressions": [own, first, second]})),
            (Value::Null, Value::Null),
        ];
        for (selector, expected) in rows {
            let affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term(selector.clone())]},
                "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"podAffinityTerm": term(selector.clone())}]}});
            let mut pod = json!({"metadata": {"labels": {"a": "1", "b": "2"}},
                "spec": {"affinity": affinity, "topologySpreadConstraints": [term(selector)]}});
            select(&mut pod);
            for path in [
                "/spec/affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution/0",
                "/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/0/podAffinityTerm",
                "/spec/topologySpreadConstraints/0",
            ] {
                assert_eq!(pod.pointer(path).map(|term| &term["labelSelector"]), Some(&expected), "{path}");
            }
        }
    }
}
