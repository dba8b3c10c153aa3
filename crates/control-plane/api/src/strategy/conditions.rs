//! The entries of `status.conditions` that the API server itself maintains.

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::{ensure_map, time};
use crate::validation::meta::fields::{list, text};

/// Returns the condition of this type.
pub fn find<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    list(&object["status"], "conditions").iter().find(|condition| condition["type"] == name)
}

/// Sets a condition. Its transition time changes only with its status.
pub(crate) fn set(
    object: &mut Value,
    name: &str,
    (is_true, reason, message): (bool, &str, &str),
    now: Timestamp,
) {
    let status = if is_true { "True" } else { "False" };
    let since = find(object, name)
        .filter(|condition| condition["status"] == status)
        .and_then(|condition| condition["lastTransitionTime"].as_str())
        .map_or_else(|| time(now), str::to_owned);
    let condition = json!({
        "type": name,
        "status": status,
        "lastTransitionTime": since,
        "reason": reason,
        "message": message,
    });
    replace(object, condition);
}

/// Discards a client's changes to a condition.
pub(crate) fn keep(new: &mut Value, old: &Value, name: &str) {
    if let Some(condition) = find(old, name) {
        replace(new, condition.clone());
    }
}

fn replace(object: &mut Value, condition: Value) {
    let mut conditions = list(&object["status"], "conditions").to_vec();
    let name = text(&condition, "type");
    let index = conditions.iter().take_while(|other| other["type"] != name).count();
    conditions.retain(|other| other["type"] != name);
    conditions.insert(index, condition);
    if let Some(fields) = object.as_object_mut() {
        ensure_map(fields, "status").insert("conditions", Value::Array(conditions));
    }
}
