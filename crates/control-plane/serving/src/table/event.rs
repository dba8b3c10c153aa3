//! Table output for Events (spec/api.md 5).

use jiff::Timestamp;
use piecework_api::meta;
use piecework_json::{Value, json};

use super::{Column, NAME, format_age, parse_time, text_or};

pub(super) const COLUMNS: &[Column] = &[
    ("Last Seen", "string", false, "io.k8s.api.core.v1.Event#lastTimestamp"),
    ("Type", "string", false, "io.k8s.api.core.v1.Event#type"),
    ("Reason", "string", false, "io.k8s.api.core.v1.Event#reason"),
    ("Object", "string", false, "io.k8s.api.core.v1.Event#involvedObject"),
    ("Subobject", "string", true, "io.k8s.api.core.v1.ObjectReference#fieldPath"),
    ("Source", "string", true, "io.k8s.api.core.v1.Event#source"),
    ("Message", "string", false, "io.k8s.api.core.v1.Event#message"),
    ("First Seen", "string", true, "io.k8s.api.core.v1.Event#firstTimestamp"),
    ("Count", "string", true, "io.k8s.api.core.v1.Event#count"),
    (NAME.0, NAME.1, true, NAME.3),
];

pub(super) fn build_cells(event: &Value, now: Timestamp) -> Vec<Value> {
    let involved = &event["involvedObject"];
    let is_set = |field: &Value| parse_time(field).is_some();
    let first = if is_set(&event["firstTimestamp"]) {
        &event["firstTimestamp"]
    } else {
        &event["eventTime"]
    };
    let series = &event["series"];
    // Unlike `kubectl events` and `describe`, the Last Seen cell does not include the repeat count.
    let (last, count) = match series.is_object() {
        true => (&series["lastObservedTime"], series["count"].as_i64().unwrap_or(0)),
        false => (
            Some(&event["lastTimestamp"]).filter(|time| is_set(time)).unwrap_or(first),
            event["count"].as_i64().filter(|count| *count != 0).unwrap_or(1),
        ),
    };
    let kind = text_or(&involved["kind"], "").to_lowercase();
    let object = match text_or(&involved["name"], "") {
        "" => kind,
        name => format!("{kind}/{name}"),
    };
    vec![
        json!(format_age(last, now)),
        event["type"].clone(),
        event["reason"].clone(),
        json!(object),
        json!(text_or(&involved["fieldPath"], "")),
        json!(format_source(event)),
        json!(text_or(&event["message"], "").trim()),
        json!(format_age(first, now)),
        json!(count),
        json!(meta::name(event)),
    ]
}

fn format_source(event: &Value) -> String {
    let component =
        text_or(&event["source"]["component"], text_or(&event["reportingComponent"], ""));
    match text_or(&event["source"]["host"], text_or(&event["reportingInstance"], "")) {
        "" => component.to_owned(),
        host => format!("{component}, {host}"),
    }
}
