//! Validates node affinity and tolerations, in upstream's order and wording (spec/jobs.md 9.10).

use piecework_json::Value;

use super::pod_affinity;
use crate::{
    names,
    status::FieldError,
    validation::meta::fields::{check_one_of, is_present, list, text},
};

/// Validates node affinity and Pod affinity.
pub fn validate_affinity(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    validate_node_affinity(
        &spec["affinity"]["nodeAffinity"],
        &format!("{path}.affinity.nodeAffinity"),
        errors,
    );
    pod_affinity::validate_affinity(&spec["affinity"], &format!("{path}.affinity"), errors);
}

/// Validates `tolerations`.
pub fn validate_tolerations(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (index, toleration) in list(spec, "tolerations").iter().enumerate() {
        self::validate_toleration(toleration, &format!("{path}.tolerations[{index}]"), errors);
    }
}

/// Validates one toleration. As upstream, value errors are reported at `operator`.
fn validate_toleration(toleration: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let key = text(toleration, "key");
    let operator = text(toleration, "operator");
    let value = text(toleration, "value");
    let operator_path = format!("{path}.operator");
    if !key.is_empty() {
        errors.extend(
            names::validate_qualified_name(key)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.key"), key, message)),
        );
    } else if operator != "Exists" {
        let message = "operator must be Exists when `key` is empty, which means \"match all \
             values and all keys\"";
        errors.push(FieldError::invalid(&operator_path, operator, message));
    }
    if is_present(toleration, "tolerationSeconds") && toleration["effect"] != "NoExecute" {
        let message = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        errors.push(FieldError::invalid(
            format!("{path}.effect"),
            text(toleration, "effect"),
            message,
        ));
    }
    match operator {
        "" | "Equal" => {
            let messages = names::validate_label_value(value);
            if !messages.is_empty() {
                errors.push(FieldError::invalid(operator_path, value, messages.join(";")));
            }
        }
        "Exists" if !value.is_empty() => errors.push(FieldError::invalid(
            operator_path,
            value,
            "value must be empty when `operator` is 'Exists'",
        )),
        _ => check_one_of(toleration, path, "operator", &["Equal", "Exists"], errors),
    }
    check_one_of(
        toleration,
        path,
        "effect",
        &["NoSchedule", "PreferNoSchedule", "NoExecute"],
        errors,
    );
}

fn validate_node_affinity(affinity: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let required = &affinity["requiredDuringSchedulingIgnoredDuringExecution"];
    if !required.is_null() {
        let path =
            format!("{path}.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms");
        let terms = list(required, "nodeSelectorTerms");
        if terms.is_empty() {
            errors.push(FieldError::required(&path, "must have at least one node selector term"));
        }
        for (index, term) in terms.iter().enumerate() {
            validate_node_term(term, true, &format!("{path}[{index}]"), errors);
        }
    }
    for (index, preferred) in
        list(affinity, "preferredDuringSchedulingIgnoredDuringExecution").iter().enumerate()
    {
        let path = format!("{path}.preferredDuringSchedulingIgnoredDuringExecution[{index}]");
        pod_affinity::validate_weight(preferred, &path, errors);
        validate_node_term(&preferred["preference"], false, &format!("{path}.preference"), errors);
    }
}

/// Validates a node selector term. Label values are only checked in required terms.
pub fn validate_node_term(
    term: &Value,
    is_required: bool,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (index, expression) in list(term, "matchExpressions").iter().enumerate() {
        let path = format!("{path}.matchExpressions[{index}]");
        let key = text(expression, "key");
        let values = list(expression, "values");
        let values_path = format!("{path}.values");
        match (text(expression, "operator"), values.len()) {
            ("In" | "NotIn", 0) => errors.push(FieldError::required(
                values_path,
                "must be specified when `operator` is 'In' or 'NotIn'",
            )),
            ("Exists" | "DoesNotExist", 1..) => {
                errors.push(FieldError::forbidden(
                    values_path,
                    "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
                ));
            }
            ("Gt" | "Lt", 0 | 2..) => {
                errors.push(FieldError::required(
                    values_path,
                    "must be specified single value when `operator` is 'Lt' or 'Gt'",
                ));
            }
            ("In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt", _) => {}
            (other, _) => errors.push(FieldError::invalid(
                format!("{path}.operator"),
                other,
                "not a valid selector operator",
            )),
        }
        errors.extend(
            names::validate_qualified_name(key)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.key"), key, message)),
        );
        if is_required {
            validate_values(values, names::validate_label_value, &path, errors);
        }
    }
    for (index, field) in list(term, "matchFields").iter().enumerate() {
        let path = format!("{path}.matchFields[{index}]");
        let key = text(field, "key");
        let values = list(field, "values");
        match text(field, "operator") {
            "In" | "NotIn" if values.len() == 1 => {}
            "In" | "NotIn" => {
                let message = "must be only one value when `operator` is 'In' or 'NotIn' for node \
                     field selector";
                errors.push(FieldError::required(format!("{path}.values"), message));
            }
            other => errors.push(FieldError::invalid(
                format!("{path}.operator"),
                other,
                "not a valid selector operator",
            )),
        }
        if key == "metadata.name" {
            validate_values(values, names::validate_dns_subdomain, &path, errors);
        } else {
            errors.push(FieldError::invalid(
                format!("{path}.key"),
                key,
                "not a valid field selector key",
            ));
        }
    }
}

fn validate_values(
    values: &[Value],
    rule: fn(&str) -> Vec<String>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (index, value) in values.iter().filter_map(Value::as_str).enumerate() {
        errors.extend(
            rule(value).into_iter().map(|message| {
                FieldError::invalid(format!("{path}.values[{index}]"), value, message)
            }),
        );
    }
}
