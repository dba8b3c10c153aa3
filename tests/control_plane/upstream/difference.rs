//! Compares two JSON values, ignoring server-generated values. A field that only one side has is
//! always reported.

use std::collections::BTreeSet;

use serde_json::Value;

/// Fields whose values the server generates.
const GENERATED_FIELDS: [&str; 11] = [
    "creationTimestamp",
    "deletionTimestamp",
    "lastProbeTime",
    "lastTransitionTime",
    "startTime",
    "completionTime",
    "resourceVersion",
    "clusterIP",
    "clusterIPs",
    "nodePort",
    "healthCheckNodePort",
];
/// Name prefixes that are followed by a random suffix.
const GENERATED_NAME_PREFIXES: [&str; 1] = ["kube-api-access-"];
/// The maximum length of a printed value.
const MAX_VALUE_CHARS: usize = 400;

/// Returns one line per difference, such as `.spec.a[]: 1 upstream, nothing here`.
pub fn compare(upstream: &Value, ours: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    walk(Some(upstream), Some(ours), "", &mut lines);
    lines
}

fn walk(upstream: Option<&Value>, ours: Option<&Value>, path: &str, lines: &mut Vec<String>) {
    match (upstream, ours) {
        _ if upstream == ours => {}
        (Some(Value::Object(upstream)), Some(Value::Object(ours))) => {
            for name in upstream.keys().chain(ours.keys()).collect::<BTreeSet<_>>() {
                if !(GENERATED_FIELDS.contains(&name.as_str())
                    && upstream.contains_key(name)
                    && ours.contains_key(name))
                {
                    walk(upstream.get(name), ours.get(name), &format!("{path}.{name}"), lines);
                }
            }
        }
        (Some(Value::Array(upstream)), Some(Value::Array(ours)))
            if upstream.len() == ours.len() =>
        {
            upstream.iter().zip(ours).for_each(|(upstream, ours)| {
                walk(Some(upstream), Some(ours), &format!("{path}[]"), lines)
            });
        }
        (Some(Value::String(upstream)), Some(Value::String(ours)))
            if are_both_generated(upstream, ours) => {}
        _ => lines.push(format!(
            "{path}: {} upstream, {} here",
            format_value(upstream),
            format_value(ours)
        )),
    }
}

fn are_both_generated(left: &str, right: &str) -> bool {
    let is_uid = |text: &str| text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    (is_uid(left) && is_uid(right))
        || GENERATED_NAME_PREFIXES
            .iter()
            .any(|prefix| left.starts_with(prefix) && right.starts_with(prefix))
}

/// Formats a value as truncated JSON, or as `nothing` if it is absent.
pub fn format_value(value: Option<&Value>) -> String {
    value.map_or_else(
        || "nothing".into(),
        |value| value.to_string().chars().take(MAX_VALUE_CHARS).collect(),
    )
}
