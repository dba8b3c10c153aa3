//! Sets the server-owned fields of Namespaces and Events.

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::{NAMESPACE_FINALIZER, fill_missing_fields};

pub(crate) fn prepare_namespace(object: &mut Value, _now: Timestamp) {
    if !object["spec"].is_object() {
        object["spec"] = json!({});
    }
    if !object["spec"]["finalizers"]
        .as_array()
        .is_some_and(|f| f.iter().any(|f| f == NAMESPACE_FINALIZER))
    {
        let mut list = object["spec"]["finalizers"].as_array().cloned().unwrap_or_default();
        list.push(json!(NAMESPACE_FINALIZER));
        object["spec"]["finalizers"] = Value::Array(list);
    }
    object["status"] = json!({"phase": "Active"});
}

/// Adds the fields that upstream always serializes, even when empty.
pub(crate) fn fill_event_fields(event: &mut Value) {
    let defaults = json!({
        "source": {},
        "firstTimestamp": null,
        "lastTimestamp": null,
        "eventTime": null,
        "reportingComponent": "",
        "reportingInstance": "",
    });
    fill_missing_fields(event, &defaults);
}
