//! Lossless conversion of Events between core `v1`, the storage version, and `events.k8s.io/v1`.

use piecework_json::{Map, Value, json};

/// API group of the newer Event type.
pub const GROUP: &str = "events.k8s.io";
/// `apiVersion` of the newer Event type.
pub const API_VERSION: &str = "events.k8s.io/v1";

/// Renamed fields as `(core, events.k8s.io)` pairs (API reference, Event).
const RENAMED_FIELDS: &[(&str, &str)] = &[
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

/// Converts a core Event to `events.k8s.io/v1`.
pub fn to_events_v1(event: Value) -> Value {
    rename_fields(event, API_VERSION, |name| {
        RENAMED_FIELDS.iter().find(|(core, _)| *core == name).map(|(_, new)| *new)
    })
}

/// Converts an `events.k8s.io/v1` Event to core `v1`.
pub fn to_core(event: Value) -> Value {
    rename_fields(event, "v1", |name| {
        RENAMED_FIELDS.iter().find(|(_, new)| *new == name).map(|(core, _)| *core)
    })
}

/// Returns true if the object's API version is `events.k8s.io/v1`.
pub fn is_events_v1(object: &Value) -> bool {
    object["apiVersion"] == API_VERSION
}

fn rename_fields(
    event: Value,
    api_version: &str,
    new_name_for: impl Fn(&str) -> Option<&'static str>,
) -> Value {
    let Value::Object(fields) = event else { return event };
    let mut converted = Map::new();
    for (field, value) in fields {
        match new_name_for(&field) {
            Some(new) => converted.insert(new.to_owned(), value),
            None => converted.insert(field, value),
        };
    }
    converted.insert("apiVersion", json!(api_version));
    Value::Object(converted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips() {
        let core = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": "e", "namespace": "n"},
            "involvedObject": {"kind": "Pod"},
            "message": "m",
            "reason": "r",
            "type": "Normal",
            "source": {"component": "c"},
            "count": 2,
            "firstTimestamp": "t",
            "lastTimestamp": "u",
            "eventTime": null,
            "reportingComponent": "rc",
            "reportingInstance": "ri",
            "series": {"count": 2},
            "action": "a",
            "related": {"kind": "Node"},
        });
        let new = to_events_v1(core.clone());
        assert!(is_events_v1(&new) && !is_events_v1(&core));
        for (field, value) in [
            ("note", "m"),
            ("reportingController", "rc"),
            ("deprecatedFirstTimestamp", "t"),
            ("reason", "r"),
            ("action", "a"),
        ] {
            assert_eq!(new[field], value, "{field}");
        }
        assert_eq!(
            (&new["regarding"]["kind"], &new["deprecatedCount"], &new["message"]),
            (&json!("Pod"), &json!(2), &Value::Null)
        );
        assert_eq!(to_core(new), core);
    }
}
