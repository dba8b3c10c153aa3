//! One Event in its two forms: core `v1`, in which it is stored, and `events.k8s.io/v1`, with other names for some fields.
//!
//! In: an object in one form. Out: the same in the other; there and back changes nothing. Never: a default, a check.

use piecework_json::{Map, Value, json};

/// The group of the younger form.
pub const GROUP: &str = "events.k8s.io";
/// The version that goes with it in manifests.
pub const API_VERSION: &str = "events.k8s.io/v1";

/// (core, events.k8s.io): fields that changed their names (API reference, Event of events.k8s.io/v1).
const NAMES: &[(&str, &str)] = &[
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

/// As `events.k8s.io/v1` shows it.
pub fn to_events(event: Value) -> Value {
    renamed(event, API_VERSION, |name| NAMES.iter().find(|(core, _)| *core == name).map(|(_, new)| *new))
}

/// As the core group shows it, and as it is stored.
pub fn to_core(event: Value) -> Value {
    renamed(event, "v1", |name| NAMES.iter().find(|(_, new)| *new == name).map(|(core, _)| *core))
}

/// Whether the object is an Event in the younger form.
pub fn is_events(object: &Value) -> bool {
    object["apiVersion"] == API_VERSION
}

fn renamed(event: Value, api_version: &str, name: impl Fn(&str) -> Option<&'static str>) -> Value {
    let Value::Object(fields) = event else { return event };
    let mut other = Map::new();
    for (field, value) in fields {
        match name(&field) {
            Some(new) => other.insert(new.to_owned(), value),
            None => other.insert(field, value),
        };
    }
    other.insert("apiVersion", json!(api_version));
    Value::Object(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
        let core = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "n"}, "involvedObject": {"kind": "Pod"}, "message": "m",
            "reason": "r", "type": "Normal", "source": {"component": "c"}, "count": 2, "firstTimestamp": "t", "lastTimestamp": "u", "eventTime": null,
            "reportingComponent": "rc", "reportingInstance": "ri", "series": {"count": 2}, "action": "a", "related": {"kind": "Node"}});
        let new = to_events(core.clone());
        assert!(is_events(&new) && !is_events(&core));
        for (field, value) in
            [("note", "m"), ("reportingController", "rc"), ("deprecatedFirstTimestamp", "t"), ("reason", "r"), ("action", "a")]
        {
            assert_eq!(new[field], value, "{field}");
        }
        assert_eq!((&new["regarding"]["kind"], &new["deprecatedCount"], &new["message"]), (&json!("Pod"), &json!(2), &Value::Null));
        assert_eq!(to_core(new), core);
    }
}
