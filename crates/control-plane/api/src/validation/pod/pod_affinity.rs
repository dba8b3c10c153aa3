//! Validates Pod affinity, topology spread constraints and scheduling gates.

use std::collections::{BTreeMap, BTreeSet};

use piecework_json::Value;

use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{check_one_of_strict, int, is_present, list, text},
        metadata,
    },
};

/// Validates Pod affinity and anti-affinity.
pub fn validate_affinity(affinity: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        let affinity = &affinity[kind];
        let base = format!("{path}.{kind}");
        for (index, required) in
            list(affinity, "requiredDuringSchedulingIgnoredDuringExecution").iter().enumerate()
        {
            validate_term(
                required,
                &format!("{base}.requiredDuringSchedulingIgnoredDuringExecution[{index}]"),
                errors,
            );
        }
        for (index, preferred) in
            list(affinity, "preferredDuringSchedulingIgnoredDuringExecution").iter().enumerate()
        {
            let path = format!("{base}.preferredDuringSchedulingIgnoredDuringExecution[{index}]");
            validate_weight(preferred, &path, errors);
            validate_term(
                &preferred["podAffinityTerm"],
                &format!("{path}.podAffinityTerm"),
                errors,
            );
        }
    }
}

fn validate_qualified_name(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    errors.extend(
        names::validate_qualified_name(name)
            .into_iter()
            .map(|message| FieldError::invalid(path, name, message)),
    );
}

fn validate_term(term: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["labelSelector", "namespaceSelector"] {
        if is_present(term, field) {
            metadata::validate_selector(&term[field], &format!("{path}.{field}"), errors);
        }
    }
    // Upstream uses a singular path without an index.
    for name in list(term, "namespaces").iter().filter_map(Value::as_str) {
        errors.extend(
            names::validate_dns_label(name)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.namespace"), name, message)),
        );
    }
    for field in ["matchLabelKeys", "mismatchLabelKeys"] {
        validate_label_keys(term, field, path, errors);
    }
    let keys: Vec<&str> = list(term, "matchLabelKeys").iter().filter_map(Value::as_str).collect();
    for (key, key_index) in find_duplicate_selector_keys(
        &term["labelSelector"],
        keys.iter().copied().zip(0..).collect(),
    ) {
        errors.push(FieldError::invalid(
            format!("{path}[{key_index}]"),
            key,
            "exists in both matchLabelKeys and labelSelector",
        ));
    }
    let mismatch_keys: BTreeSet<&str> =
        list(term, "mismatchLabelKeys").iter().filter_map(Value::as_str).collect();
    for (index, key) in keys.iter().enumerate().filter(|(_, key)| mismatch_keys.contains(*key)) {
        let path = format!("{path}.matchLabelKeys[{index}]");
        errors.push(FieldError::invalid(
            path,
            *key,
            "exists in both matchLabelKeys and mismatchLabelKeys",
        ));
    }
    let key = text(term, "topologyKey");
    let path = format!("{path}.topologyKey");
    if key.is_empty() {
        errors.push(FieldError::required(&path, "can not be empty"));
    }
    validate_qualified_name(key, &path, errors);
}

fn validate_label_keys(object: &Value, field: &str, path: &str, errors: &mut Vec<FieldError>) {
    let keys = list(object, field);
    let path = format!("{path}.{field}");
    if !keys.is_empty() && !is_present(object, "labelSelector") {
        errors.push(FieldError::forbidden(
            path,
            "must not be specified when labelSelector is not set",
        ));
        return;
    }
    for (index, key) in keys.iter().filter_map(Value::as_str).enumerate() {
        validate_qualified_name(key, &format!("{path}[{index}]"), errors);
    }
}

/// Returns the `keys`, with their indices, that occur in the selector more than once. One
/// occurrence is expected, because `matchLabelKeys` is merged into the selector before validation.
fn find_duplicate_selector_keys<'a>(
    selector: &'a Value,
    keys: BTreeMap<&str, usize>,
) -> Vec<(&'a str, usize)> {
    let mut seen: BTreeSet<&str> = selector["matchLabels"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, _)| key.as_str())
        .collect();
    let expressions =
        list(selector, "matchExpressions").iter().map(|expression| text(expression, "key"));
    expressions
        .filter(|key| !seen.insert(key))
        .filter_map(|key| Some((key, *keys.get(key)?)))
        .collect()
}

/// Validates `topologySpreadConstraints`.
pub fn validate_spread_constraints(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let constraints = list(spec, "topologySpreadConstraints");
    let pair =
        |constraint| (text(constraint, "topologyKey"), text(constraint, "whenUnsatisfiable"));
    let last: BTreeMap<_, usize> = constraints
        .iter()
        .enumerate()
        .map(|(index, constraint)| (pair(constraint), index))
        .collect();
    for (index, constraint) in constraints.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let skew = int(constraint, "maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.push(FieldError::invalid(
                format!("{path}.maxSkew"),
                skew,
                "must be greater than zero",
            ));
        }
        let (key, when) = pair(constraint);
        if key.is_empty() {
            errors.push(FieldError::required(format!("{path}.topologyKey"), "can not be empty"));
        }
        if !matches!(when, "DoNotSchedule" | "ScheduleAnyway") {
            errors.push(FieldError::not_supported(
                format!("{path}.whenUnsatisfiable"),
                when,
                &["DoNotSchedule", "ScheduleAnyway"],
            ));
        }
        if last.get(&(key, when)).is_some_and(|last| *last > index) {
            errors.push(FieldError::duplicate(
                format!("{path}.{{topologyKey, whenUnsatisfiable}}"),
                format!("{{{key}, {when}}}"),
            ));
        }
        if let Some(domains) = int(constraint, "minDomains") {
            if domains <= 0 {
                errors.push(FieldError::invalid(
                    format!("{path}.minDomains"),
                    domains,
                    "must be greater than zero",
                ));
            }
            if when != "DoNotSchedule" {
                let message = format!(
                    "can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {when}"
                );
                errors.push(FieldError::invalid(format!("{path}.minDomains"), domains, message));
            }
        }
        for field in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            check_one_of_strict(constraint, &path, field, &["Honor", "Ignore"], errors);
        }
        validate_label_keys(constraint, "matchLabelKeys", &path, errors);
        let keys: Vec<&str> =
            list(constraint, "matchLabelKeys").iter().filter_map(Value::as_str).collect();
        // For a repeated key, upstream reports the first index here but the last in an affinity
        // term.
        for (key, key_index) in find_duplicate_selector_keys(
            &constraint["labelSelector"],
            keys.iter().copied().zip(0..keys.len()).rev().collect(),
        ) {
            let path = format!("{path}.matchLabelKeys[{key_index}]");
            errors.push(FieldError::invalid(
                path,
                key,
                "exists in both matchLabelKeys and labelSelector",
            ));
        }
        if is_present(constraint, "labelSelector") {
            metadata::validate_selector(
                &constraint["labelSelector"],
                &format!("{path}.labelSelector"),
                errors,
            );
        }
    }
}

/// Validates `schedulingGates`.
pub fn validate_scheduling_gates(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, gate) in list(spec, "schedulingGates").iter().enumerate() {
        let name = text(gate, "name");
        let path = format!("{path}[{index}]");
        validate_qualified_name(name, &path, errors);
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path, name));
        }
    }
}

/// Validates the weight of a preferred term. A missing weight counts as 0.
pub(super) fn validate_weight(preferred: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let weight = preferred["weight"].as_i64().unwrap_or(0);
    if !(1..=100).contains(&weight) {
        errors.push(FieldError::invalid(
            format!("{path}.weight"),
            weight,
            "must be in the range 1-100",
        ));
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn validates_affinity_spread_and_gates() {
        let term = |extra: Value| {
            let mut term =
                json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"a": "b"}}});
            extra
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(key, value)| term[key] = value.clone());
            json!({
                "affinity": {
                    "podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]},
                },
            })
        };
        let constraint = |extra: Value| {
            let mut constraint =
                json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"});
            extra
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(key, value)| constraint[key] = value.clone());
            json!({"topologySpreadConstraints": [constraint]})
        };
        let in_term = "spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution[0]";
        let rows: Vec<(Value, Option<String>)> = vec![
            (term(json!({})), None),
            (term(json!({"topologyKey": "a/b/c"})), Some(format!("{in_term}.topologyKey"))),
            (term(json!({"namespaces": ["A"]})), Some(format!("{in_term}.namespace"))),
            (
                term(json!({"labelSelector": null, "matchLabelKeys": ["a"]})),
                Some(format!("{in_term}.matchLabelKeys")),
            ),
            (
                term(json!({
                    "matchLabelKeys": ["a"],
                    "labelSelector": {
                        "matchLabels": {"a": "b"},
                        "matchExpressions": [{"key": "a", "operator": "Exists"}],
                    },
                })),
                Some(format!("{in_term}[0]")),
            ),
            (constraint(json!({})), None),
            (
                constraint(json!({"maxSkew": 0})),
                Some("spec.topologySpreadConstraints[0].maxSkew".into()),
            ),
            (
                constraint(json!({"whenUnsatisfiable": "Never"})),
                Some("spec.topologySpreadConstraints[0].whenUnsatisfiable".into()),
            ),
            (
                constraint(json!({"minDomains": 0})),
                Some("spec.topologySpreadConstraints[0].minDomains".into()),
            ),
            (
                constraint(json!({"matchLabelKeys": ["a"]})),
                Some("spec.topologySpreadConstraints[0].matchLabelKeys".into()),
            ),
            (json!({"schedulingGates": [{"name": "example.com/a"}]}), None),
            (
                json!({"schedulingGates": [{"name": "a"}, {"name": "a"}]}),
                Some("spec.schedulingGates[1]".into()),
            ),
        ];
        for (spec, path) in rows {
            let mut errors = Vec::new();
            validate_affinity(&spec["affinity"], "spec.affinity", &mut errors);
            validate_spread_constraints(&spec, "spec.topologySpreadConstraints", &mut errors);
            validate_scheduling_gates(&spec, "spec.schedulingGates", &mut errors);
            let paths: Vec<String> = errors.into_iter().map(|error| error.path).collect();
            assert_eq!(paths, path.into_iter().collect::<Vec<_>>(), "{spec}");
        }
    }
}
