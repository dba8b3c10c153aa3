//! Validates a Job's `podFailurePolicy` and `successPolicy` (spec/jobs.md 2.5).

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{
    index_set::CompletionIndexes,
    names,
    status::FieldError,
    validation::meta::fields::{
        check_non_negative, check_one_of, int, invalid_without_value, is_present, list, text,
    },
};

/// Maximum number of rules per policy. This and the next three limits are from spec/jobs.md,
/// appendix B.
const MAX_RULES: usize = 20;
/// Maximum number of exit codes per rule.
const MAX_EXIT_CODES: usize = 255;
/// Maximum number of Pod conditions per rule.
const MAX_CONDITIONS: usize = 20;
/// Maximum length of `succeededIndexes`.
const MAX_INDEX_TEXT_BYTES: usize = 65_536;

/// Validates `podFailurePolicy`.
pub fn validate_failure_policy(spec: &Value, errors: &mut Vec<FieldError>) {
    let policy = &spec["podFailurePolicy"];
    if policy.is_null() {
        return;
    }
    let rules = list(policy, "rules");
    if rules.len() > MAX_RULES {
        errors.push(FieldError::too_many("spec.podFailurePolicy.rules", rules.len(), MAX_RULES));
    }
    let containers: BTreeSet<&str> = ["containers", "initContainers"]
        .iter()
        .flat_map(|field| list(&spec["template"]["spec"], field))
        .map(|container| text(container, "name"))
        .collect();
    for (index, rule) in rules.iter().enumerate() {
        let path = format!("spec.podFailurePolicy.rules[{index}]");
        if text(rule, "action").is_empty() {
            errors.push(FieldError::required(
                format!("{path}.action"),
                r#"valid values: ["Count" "FailIndex" "FailJob" "Ignore"]"#,
            ));
        }
        check_one_of(rule, &path, "action", &["Count", "FailIndex", "FailJob", "Ignore"], errors);
        if rule["action"] == "FailIndex" && !is_present(spec, "backoffLimitPerIndex") {
            errors.push(FieldError::invalid(
                format!("{path}.action"),
                "FailIndex",
                "requires the backoffLimitPerIndex to be set",
            ));
        }
        let conditions = list(rule, "onPodConditions");
        validate_exit_codes(
            &rule["onExitCodes"],
            &format!("{path}.onExitCodes"),
            &containers,
            errors,
        );
        validate_pod_conditions(conditions, &format!("{path}.onPodConditions"), errors);
        match (is_present(rule, "onExitCodes"), !conditions.is_empty()) {
            (true, true) => errors.push(invalid_without_value(
                path,
                "specifying both OnExitCodes and OnPodConditions is not supported",
            )),
            (false, false) => errors.push(invalid_without_value(
                path,
                "specifying one of OnExitCodes and OnPodConditions is required",
            )),
            _ => {}
        }
    }
}

fn validate_exit_codes(
    codes: &Value,
    path: &str,
    containers: &BTreeSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    if codes.is_null() {
        return;
    }
    if text(codes, "operator").is_empty() {
        errors.push(FieldError::required(
            format!("{path}.operator"),
            r#"valid values: ["In" "NotIn"]"#,
        ));
    }
    check_one_of(codes, path, "operator", &["In", "NotIn"], errors);
    if let Some(name) = codes["containerName"].as_str().filter(|name| !containers.contains(name)) {
        errors.push(FieldError::invalid(
            format!("{path}.containerName"),
            name,
            "must be one of the container or initContainer names in the pod template",
        ));
    }
    let values = list(codes, "values");
    let values_path = format!("{path}.values");
    if values.is_empty() {
        errors.push(FieldError::invalid(
            &values_path,
            codes["values"].clone(),
            "at least one value is required",
        ));
    } else if values.len() > MAX_EXIT_CODES {
        errors.push(FieldError::too_many(&values_path, values.len(), MAX_EXIT_CODES));
    }
    let numbers: Vec<i64> = values.iter().filter_map(Value::as_i64).collect();
    let mut seen = BTreeSet::new();
    for (index, number) in numbers.iter().enumerate() {
        if *number == 0 && codes["operator"] == "In" {
            errors.push(FieldError::invalid(
                format!("{values_path}[{index}]"),
                0,
                "must not be 0 for the In operator",
            ));
        }
        if !seen.insert(number) {
            errors.push(FieldError::duplicate(format!("{values_path}[{index}]"), *number));
        }
    }
    if !numbers.is_sorted() {
        errors.push(FieldError::invalid(&values_path, codes["values"].clone(), "must be ordered"));
    }
}

fn validate_pod_conditions(conditions: &[Value], path: &str, errors: &mut Vec<FieldError>) {
    if conditions.len() > MAX_CONDITIONS {
        errors.push(FieldError::too_many(path, conditions.len(), MAX_CONDITIONS));
    }
    for (index, pattern) in conditions.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let kind = text(pattern, "type");
        errors.extend(
            names::validate_qualified_name(kind)
                .into_iter()
                .map(|error| FieldError::invalid(format!("{path}.type"), kind, error)),
        );
        if text(pattern, "status").is_empty() {
            errors.push(FieldError::required(
                format!("{path}.status"),
                r#"valid values: ["False" "True" "Unknown"]"#,
            ));
        }
        check_one_of(pattern, &path, "status", &["False", "True", "Unknown"], errors);
    }
}

/// Validates `successPolicy`.
pub fn validate_success_policy(spec: &Value, errors: &mut Vec<FieldError>) {
    let policy = &spec["successPolicy"];
    if policy.is_null() {
        return;
    }
    if text(spec, "completionMode") != "Indexed" {
        errors.push(FieldError::invalid(
            "spec.successPolicy",
            policy.clone(),
            "requires indexed completion mode",
        ));
        return;
    }
    let rules = list(policy, "rules");
    let path = "spec.successPolicy.rules";
    if rules.is_empty() {
        errors.push(FieldError::required(
            path,
            "at least one rules must be specified when the successPolicy is specified",
        ));
    } else if rules.len() > MAX_RULES {
        errors.push(FieldError::too_many(path, rules.len(), MAX_RULES));
    }
    let completions = int(spec, "completions").unwrap_or(0);
    for (index, rule) in rules.iter().enumerate() {
        validate_success_rule(rule, &format!("{path}[{index}]"), completions, errors);
    }
}

fn validate_success_rule(rule: &Value, path: &str, completions: i64, errors: &mut Vec<FieldError>) {
    if !is_present(rule, "succeededCount") && !is_present(rule, "succeededIndexes") {
        errors.push(FieldError::required(
            path,
            "at least one of succeededCount or succeededIndexes must be specified",
        ));
    }
    let mut total = None;
    if let Some(indexes) = rule["succeededIndexes"].as_str() {
        let path = format!("{path}.succeededIndexes");
        if indexes.len() > MAX_INDEX_TEXT_BYTES {
            errors.push(FieldError::too_long(&path, MAX_INDEX_TEXT_BYTES));
        }
        let listed =
            CompletionIndexes::parse_strict(indexes, completions).unwrap_or_else(|error| {
                errors.push(FieldError::invalid(
                    &path,
                    indexes,
                    format!("error parsing succeededIndexes: {error}"),
                ));
                CompletionIndexes::default()
            });
        total = Some(listed.len());
    }
    check_non_negative(rule, path, "succeededCount", errors);
    if let Some(count) = int(rule, "succeededCount") {
        let path = format!("{path}.succeededCount");
        if count > completions {
            errors.push(FieldError::invalid(
                &path,
                count,
                format!(
                    "must be less than or equal to {completions} (the number of specified \
                     completions)"
                ),
            ));
        }
        if let Some(total) = total.filter(|total| count > *total) {
            errors.push(FieldError::invalid(
                &path,
                count,
                format!(
                    "must be less than or equal to {total} (the number of indexes in the \
                     specified succeededIndexes field)"
                ),
            ));
        }
    }
}
