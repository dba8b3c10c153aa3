//! Rules of where a Pod may run: node affinity, tolerations (spec/jobs.md 9.10), in upstream's order and words.
//!
//! In: the spec. Out: field errors. Never: the rules of placement by other Pods (`pod_affinity`).

use super::pod_affinity;
use crate::{
    names,
    status::FieldError,
    validation::meta::fields::{list, one_of, present, text},
};
use piecework_json::Value;

/// `affinity`, to nodes and to other Pods.
pub fn affinity(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    node_affinity(&spec["affinity"]["nodeAffinity"], &format!("{path}.affinity.nodeAffinity"), errors);
    pod_affinity::affinity(&spec["affinity"], &format!("{path}.affinity"), errors);
}

/// `tolerations`.
pub fn tolerations(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (index, toleration) in list(spec, "tolerations").iter().enumerate() {
        self::toleration(toleration, &format!("{path}.tolerations[{index}]"), errors);
    }
}

/// Upstream names the operator in errors about the value.
fn toleration(toleration: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (key, operator, value) = (text(toleration, "key"), text(toleration, "operator"), text(toleration, "value"));
    let at = format!("{path}.operator");
    if !key.is_empty() {
        errors.extend(names::qualified_name(key).into_iter().map(|why| FieldError::invalid(format!("{path}.key"), key, why)));
    } else if operator != "Exists" {
        let why = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
        errors.push(FieldError::invalid(&at, operator, why));
    }
    if present(toleration, "tolerationSeconds") && toleration["effect"] != "NoExecute" {
        let why = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        errors.push(FieldError::invalid(format!("{path}.effect"), text(toleration, "effect"), why));
    }
    match operator {
        "" | "Equal" => {
            let wrong = names::label_value(value);
            if !wrong.is_empty() {
                errors.push(FieldError::invalid(at, value, wrong.join(";")));
            }
        }
        "Exists" if !value.is_empty() => errors.push(FieldError::invalid(at, value, "value must be empty when `operator` is 'Exists'")),
        _ => one_of(toleration, path, "operator", &["Equal", "Exists"], errors),
    }
    one_of(toleration, path, "effect", &["NoSchedule", "PreferNoSchedule", "NoExecute"], errors);
}

fn node_affinity(affinity: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let required = &affinity["requiredDuringSchedulingIgnoredDuringExecution"];
    if !required.is_null() {
        let path = format!("{path}.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms");
        let terms = list(required, "nodeSelectorTerms");
        if terms.is_empty() {
            errors.push(FieldError::required(&path, "must have at least one node selector term"));
        }
        for (index, term) in terms.iter().enumerate() {
            node_term(term, true, &format!("{path}[{index}]"), errors);
        }
    }
    for (index, preferred) in list(affinity, "preferredDuringSchedulingIgnoredDuringExecution").iter().enumerate() {
        let path = format!("{path}.preferredDuringSchedulingIgnoredDuringExecution[{index}]");
        weight(preferred, &path, errors);
        node_term(&preferred["preference"], false, &format!("{path}.preference"), errors);
    }
}

/// Of a preference; one that is not given is 0.
pub(super) fn weight(preferred: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let weight = preferred["weight"].as_i64().unwrap_or(0);
    if !(1..=100).contains(&weight) {
        errors.push(FieldError::invalid(format!("{path}.weight"), weight, "must be in the range 1-100"));
    }
}

/// One term of a node selector. Values that no label can have are faults only where the term must hold.
pub fn node_term(term: &Value, must_hold: bool, path: &str, errors: &mut Vec<FieldError>) {
    for (index, expression) in list(term, "matchExpressions").iter().enumerate() {
        let path = format!("{path}.matchExpressions[{index}]");
        let (key, values) = (text(expression, "key"), list(expression, "values"));
        let at = format!("{path}.values");
        match (text(expression, "operator"), values.len()) {
            ("In" | "NotIn", 0) => errors.push(FieldError::required(at, "must be specified when `operator` is 'In' or 'NotIn'")),
            ("Exists" | "DoesNotExist", 1..) => {
                errors.push(FieldError::forbidden(at, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'"));
            }
            ("Gt" | "Lt", 0 | 2..) => {
                errors.push(FieldError::required(at, "must be specified single value when `operator` is 'Lt' or 'Gt'"));
            }
            ("In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt", _) => {}
            (other, _) => errors.push(FieldError::invalid(format!("{path}.operator"), other, "not a valid selector operator")),
        }
        errors.extend(names::qualified_name(key).into_iter().map(|why| FieldError::invalid(format!("{path}.key"), key, why)));
        if must_hold {
            shaped_values(values, names::label_value, &path, errors);
        }
    }
    for (index, field) in list(term, "matchFields").iter().enumerate() {
        let path = format!("{path}.matchFields[{index}]");
        let (key, values) = (text(field, "key"), list(field, "values"));
        match text(field, "operator") {
            "In" | "NotIn" if values.len() == 1 => {}
            "In" | "NotIn" => {
                let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
                errors.push(FieldError::required(format!("{path}.values"), why));
            }
            other => errors.push(FieldError::invalid(format!("{path}.operator"), other, "not a valid selector operator")),
        }
        if key == "metadata.name" {
            shaped_values(values, names::dns_subdomain, &path, errors);
        } else {
            errors.push(FieldError::invalid(format!("{path}.key"), key, "not a valid field selector key"));
        }
    }
}

fn shaped_values(values: &[Value], rule: fn(&str) -> Vec<String>, path: &str, errors: &mut Vec<FieldError>) {
    for (at, value) in values.iter().filter_map(Value::as_str).enumerate() {
        errors.extend(rule(value).into_iter().map(|why| FieldError::invalid(format!("{path}.values[{at}]"), value, why)));
    }
}
