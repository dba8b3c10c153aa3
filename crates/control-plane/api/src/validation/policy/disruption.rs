//! Validates `policy/v1` PodDisruptionBudgets.

use piecework_json::Value;

use crate::{
    status::FieldError,
    validation::meta::{
        counts,
        fields::{check_non_negative, check_one_of_strict, is_present},
        metadata,
    },
};

/// Validates a budget's spec.
pub fn validate(budget: &Value, errors: &mut Vec<FieldError>) {
    let spec = &budget["spec"];
    if is_present(spec, "minAvailable") && is_present(spec, "maxUnavailable") {
        errors.push(FieldError::invalid(
            "spec",
            spec.clone(),
            "minAvailable and maxUnavailable cannot be both set",
        ));
    }
    for field in ["minAvailable", "maxUnavailable"] {
        counts::validate_share(&spec[field], &format!("spec.{field}"), errors);
    }
    if is_present(spec, "selector") {
        metadata::validate_selector(&spec["selector"], "spec.selector", errors);
    }
    check_one_of_strict(
        spec,
        "spec",
        "unhealthyPodEvictionPolicy",
        &["AlwaysAllow", "IfHealthyBudget"],
        errors,
    );
}

/// Checks that the status counters are non-negative.
pub fn validate_status(budget: &Value, errors: &mut Vec<FieldError>) {
    for field in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        check_non_negative(&budget["status"], "status", field, errors);
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn validates_spec() {
        let rows = [
            (json!({"minAvailable": 1, "selector": {"matchLabels": {"a": "b"}}}), ""),
            (json!({"maxUnavailable": "50%"}), ""),
            (json!({"minAvailable": 1, "maxUnavailable": 1}), "cannot be both set"),
            (
                json!({"minAvailable": -1}),
                "spec.minAvailable: Invalid value: -1: must be greater than or equal to 0",
            ),
            (
                json!({"maxUnavailable": "101%"}),
                "spec.maxUnavailable: Invalid value: \"101%\": must not be greater than 100%",
            ),
            (json!({"maxUnavailable": "x"}), "a valid percent string"),
            (json!({"selector": {"matchLabels": {"a b": "c"}}}), "spec.selector"),
            (
                json!({"unhealthyPodEvictionPolicy": "Never"}),
                "spec.unhealthyPodEvictionPolicy: Unsupported value",
            ),
        ];
        for (spec, expected) in rows {
            let mut errors = Vec::new();
            validate(&json!({"spec": spec}), &mut errors);
            let text = errors
                .iter()
                .map(|error| format!("{}: {}", error.path, error.format_body()))
                .collect::<Vec<_>>()
                .join("; ");
            assert!(
                text.contains(expected) && text.is_empty() == expected.is_empty(),
                "{spec}: {text}"
            );
        }
    }
}
