//! Rules of placement by other Pods and of waiting to be placed: affinity between Pods, spread constraints, scheduling gates.
//!
//! In: the spec. Out: field errors. Never: a look at other Pods.

use super::placement;
use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{among, int, list, present, text},
        metadata,
    },
};
use piecework_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Affinity to other Pods.
pub fn affinity(affinity: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        let (affinity, base) = (&affinity[kind], format!("{path}.{kind}"));
        for (index, required) in list(affinity, "requiredDuringSchedulingIgnoredDuringExecution").iter().enumerate() {
            term(required, &format!("{base}.requiredDuringSchedulingIgnoredDuringExecution[{index}]"), errors);
        }
        for (index, preferred) in list(affinity, "preferredDuringSchedulingIgnoredDuringExecution").iter().enumerate() {
            let path = format!("{base}.preferredDuringSchedulingIgnoredDuringExecution[{index}]");
            placement::weight(preferred, &path, errors);
            term(&preferred["podAffinityTerm"], &format!("{path}.podAffinityTerm"), errors);
        }
    }
}

fn qualified(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    errors.extend(names::qualified_name(name).into_iter().map(|why| FieldError::invalid(path, name, why)));
}

fn term(term: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["labelSelector", "namespaceSelector"] {
        if present(term, field) {
            metadata::selector(&term[field], &format!("{path}.{field}"), errors);
        }
    }
    // Upstream's path of a name in the list.
    for name in list(term, "namespaces").iter().filter_map(Value::as_str) {
        errors.extend(names::dns_label(name).into_iter().map(|why| FieldError::invalid(format!("{path}.namespace"), name, why)));
    }
    for field in ["matchLabelKeys", "mismatchLabelKeys"] {
        label_keys(term, field, path, errors);
    }
    let keys: Vec<&str> = list(term, "matchLabelKeys").iter().filter_map(Value::as_str).collect();
    for (key, at) in twice_selected(&term["labelSelector"], keys.iter().copied().zip(0..).collect()) {
        errors.push(FieldError::invalid(format!("{path}[{at}]"), key, "exists in both matchLabelKeys and labelSelector"));
    }
    let opposite: BTreeSet<&str> = list(term, "mismatchLabelKeys").iter().filter_map(Value::as_str).collect();
    for (index, key) in keys.iter().enumerate().filter(|(_, key)| opposite.contains(*key)) {
        let path = format!("{path}.matchLabelKeys[{index}]");
        errors.push(FieldError::invalid(path, *key, "exists in both matchLabelKeys and mismatchLabelKeys"));
    }
    let (key, path) = (text(term, "topologyKey"), format!("{path}.topologyKey"));
    if key.is_empty() {
        errors.push(FieldError::required(&path, "can not be empty"));
    }
    qualified(key, &path, errors);
}

fn label_keys(object: &Value, field: &str, path: &str, errors: &mut Vec<FieldError>) {
    let (keys, path) = (list(object, field), format!("{path}.{field}"));
    if !keys.is_empty() && !present(object, "labelSelector") {
        errors.push(FieldError::forbidden(path, "must not be specified when labelSelector is not set"));
        return;
    }
    for (index, key) in keys.iter().filter_map(Value::as_str).enumerate() {
        qualified(key, &format!("{path}[{index}]"), errors);
    }
}

/// Those of `keys`, with their places, that the selector names once more than the expression that was made of them
/// (`strategy::label_keys`).
fn twice_selected<'a>(selector: &'a Value, keys: BTreeMap<&str, usize>) -> Vec<(&'a str, usize)> {
    let mut seen: BTreeSet<&str> = selector["matchLabels"].as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect();
    let expressions = list(selector, "matchExpressions").iter().map(|expression| text(expression, "key"));
    expressions.filter(|key| !seen.insert(key)).filter_map(|key| Some((key, *keys.get(key)?))).collect()
}

/// `topologySpreadConstraints` at `path`.
pub fn spread(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let all = list(spec, "topologySpreadConstraints");
    let pair = |constraint| (text(constraint, "topologyKey"), text(constraint, "whenUnsatisfiable"));
    let last: BTreeMap<_, usize> = all.iter().enumerate().map(|(index, constraint)| (pair(constraint), index)).collect();
    for (index, constraint) in all.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let skew = int(constraint, "maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.push(FieldError::invalid(format!("{path}.maxSkew"), skew, "must be greater than zero"));
        }
        let (key, when) = pair(constraint);
        if key.is_empty() {
            errors.push(FieldError::required(format!("{path}.topologyKey"), "can not be empty"));
        }
        if !matches!(when, "DoNotSchedule" | "ScheduleAnyway") {
            errors.push(FieldError::not_supported(format!("{path}.whenUnsatisfiable"), when, &["DoNotSchedule", "ScheduleAnyway"]));
        }
        if last.get(&(key, when)).is_some_and(|last| *last > index) {
            errors.push(FieldError::duplicate(format!("{path}.{{topologyKey, whenUnsatisfiable}}"), format!("{{{key}, {when}}}")));
        }
        if let Some(domains) = int(constraint, "minDomains") {
            if domains <= 0 {
                errors.push(FieldError::invalid(format!("{path}.minDomains"), domains, "must be greater than zero"));
            }
            if when != "DoNotSchedule" {
                let why = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {when}");
                errors.push(FieldError::invalid(format!("{path}.minDomains"), domains, why));
            }
        }
        for field in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            among(constraint, &path, field, &["Honor", "Ignore"], errors);
        }
        label_keys(constraint, "matchLabelKeys", &path, errors);
        let keys: Vec<&str> = list(constraint, "matchLabelKeys").iter().filter_map(Value::as_str).collect();
        // Of a key that comes twice upstream names the first place here, and the last in a term.
        for (key, at) in twice_selected(&constraint["labelSelector"], keys.iter().copied().zip(0..keys.len()).rev().collect()) {
            let path = format!("{path}.matchLabelKeys[{at}]");
            errors.push(FieldError::invalid(path, key, "exists in both matchLabelKeys and labelSelector"));
        }
        if present(constraint, "labelSelector") {
            metadata::selector(&constraint["labelSelector"], &format!("{path}.labelSelector"), errors);
        }
    }
}

/// `schedulingGates` at `path`.
pub fn gates(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, gate) in list(spec, "schedulingGates").iter().enumerate() {
        let (name, path) = (text(gate, "name"), format!("{path}[{index}]"));
        qualified(name, &path, errors);
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path, name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn rules_of_neighbours() {
        let term = |more: Value| {
            let mut term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"a": "b"}}});
            more.as_object().into_iter().flatten().for_each(|(key, value)| term[key] = value.clone());
            json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
        };
        let constraint = |more: Value| {
            let mut constraint = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"});
            more.as_object().into_iter().flatten().for_each(|(key, value)| constraint[key] = value.clone());
            json!({"topologySpreadConstraints": [constraint]})
        };
        let in_term = "spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution[0]";
        let rows: Vec<(Value, Option<String>)> = vec![
            (term(json!({})), None),
            (term(json!({"topologyKey": "a/b/c"})), Some(format!("{in_term}.topologyKey"))),
            (term(json!({"namespaces": ["A"]})), Some(format!("{in_term}.namespace"))),
            (term(json!({"labelSelector": null, "matchLabelKeys": ["a"]})), Some(format!("{in_term}.matchLabelKeys"))),
            (
                term(
                    json!({"matchLabelKeys": ["a"], "labelSelector": {"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "a", "operator": "Exists"}]}}),
                ),
                Some(format!("{in_term}[0]")),
            ),
            (constraint(json!({})), None),
            (constraint(json!({"maxSkew": 0})), Some("spec.topologySpreadConstraints[0].maxSkew".into())),
            (constraint(json!({"whenUnsatisfiable": "Never"})), Some("spec.topologySpreadConstraints[0].whenUnsatisfiable".into())),
            (constraint(json!({"minDomains": 0})), Some("spec.topologySpreadConstraints[0].minDomains".into())),
            (constraint(json!({"matchLabelKeys": ["a"]})), Some("spec.topologySpreadConstraints[0].matchLabelKeys".into())),
            (json!({"schedulingGates": [{"name": "example.com/a"}]}), None),
            (json!({"schedulingGates": [{"name": "a"}, {"name": "a"}]}), Some("spec.schedulingGates[1]".into())),
        ];
        for (spec, path) in rows {
            let mut errors = Vec::new();
            affinity(&spec["affinity"], "spec.affinity", &mut errors);
            spread(&spec, "spec.topologySpreadConstraints", &mut errors);
            gates(&spec, "spec.schedulingGates", &mut errors);
            let paths: Vec<String> = errors.into_iter().map(|error| error.path).collect();
            assert_eq!(paths, path.into_iter().collect::<Vec<_>>(), "{spec}");
        }
    }
}
