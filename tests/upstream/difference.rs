//! Where two JSON values differ, but for what differs every time.
//!
//! In: upstream's value and ours. Out: a line for each place. Never: hides that only one of the two has a field.

use std::collections::BTreeSet;

use serde_json::Value;

/// Fields whose values are chosen anew for each object.
const CHOSEN: [&str; 11] = [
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
/// What is followed by five letters that a server has chosen.
const GENERATED: [&str; 1] = ["kube-api-access-"];
/// Of a value in a line, in characters.
const SHOWN: usize = 400;

/// Lines such as `.spec.a[]: 1 upstream, nothing here`.
pub fn between(upstream: &Value, ours: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    walk(Some(upstream), Some(ours), "", &mut lines);
    lines
}

fn walk(upstream: Option<&Value>, ours: Option<&Value>, path: &str, lines: &mut Vec<String>) {
    match (upstream, ours) {
        _ if upstream == ours => {}
        (Some(Value::Object(upstream)), Some(Value::Object(ours))) => {
            for name in upstream.keys().chain(ours.keys()).collect::<BTreeSet<_>>() {
                if !(CHOSEN.contains(&name.as_str()) && upstream.contains_key(name) && ours.contains_key(name)) {
                    walk(upstream.get(name), ours.get(name), &format!("{path}.{name}"), lines);
                }
            }
        }
        (Some(Value::Array(upstream)), Some(Value::Array(ours))) if upstream.len() == ours.len() => {
            upstream.iter().zip(ours).for_each(|(upstream, ours)| walk(Some(upstream), Some(ours), &format!("{path}[]"), lines));
        }
        (Some(Value::String(upstream)), Some(Value::String(ours))) if are_chosen_alike(upstream, ours) => {}
        _ => lines.push(format!("{path}: {} upstream, {} here", shown(upstream), shown(ours))),
    }
}

fn are_chosen_alike(one: &str, other: &str) -> bool {
    let is_uid = |text: &str| text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    (is_uid(one) && is_uid(other)) || GENERATED.iter().any(|prefix| one.starts_with(prefix) && other.starts_with(prefix))
}

pub fn shown(value: Option<&Value>) -> String {
    value.map_or_else(|| "nothing".into(), |value| value.to_string().chars().take(SHOWN).collect())
}
