//! Events (spec/api.md 5).
//!
//! In: an Event and the time. Out: its cells. Never: a sorting of events (clients do that).

use super::{Column, NAME, age, instant, text};
use crate::meta;
use jiff::Timestamp;
use piecework_json::{Value, json};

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

pub(super) fn cells(event: &Value, now: Timestamp) -> Vec<Value> {
    let about = &event["involvedObject"];
    let known = |field: &Value| instant(field).is_some();
    let first = if known(&event["firstTimestamp"]) { &event["firstTimestamp"] } else { &event["eventTime"] };
    let series = &event["series"];
    // How often is told by `kubectl events` and `describe`, not here.
    let (last, count) = match series.is_object() {
        true => (&series["lastObservedTime"], series["count"].as_i64().unwrap_or(0)),
        false => (
            Some(&event["lastTimestamp"]).filter(|time| known(time)).unwrap_or(first),
            event["count"].as_i64().filter(|count| *count != 0).unwrap_or(1),
        ),
    };
    let kind = text(&about["kind"], "").to_lowercase();
    let object = match text(&about["name"], "") {
        "" => kind,
        name => format!("{kind}/{name}"),
    };
    vec![
        json!(age(last, now)),
        event["type"].clone(),
        event["reason"].clone(),
        json!(object),
        json!(text(&about["fieldPath"], "")),
        json!(source(event)),
        json!(text(&event["message"], "").trim()),
        json!(age(first, now)),
        json!(count),
        json!(meta::name(event)),
    ]
}

fn source(event: &Value) -> String {
    let component = text(&event["source"]["component"], text(&event["reportingComponent"], ""));
    match text(&event["source"]["host"], text(&event["reportingInstance"], "")) {
        "" => component.to_owned(),
        host => format!("{component}, {host}"),
    }
}
