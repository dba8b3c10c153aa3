//! Server-side tables for `kubectl get` (spec/api.md 5; spec/jobs.md 10).
//!
//! A row depends only on the object and the current time. All columns are sent, and kubectl hides
//! the wide ones.

mod api_extensions;
mod autoscaler;
mod certificate_signing_request;
mod cron_job;
mod event;
mod job;
mod networking;
mod node;
mod pod;
mod printers;
mod service;
mod simple;
mod storage;
mod workloads;

use jiff::Timestamp;
use piecework_api::{duration, kinds::Kind};
use piecework_json::{Value, json};

use crate::descriptions;

const AGE: Column =
    ("Age", "string", false, "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta#creationTimestamp");
const CONTAINERS: Column =
    ("Containers", "string", true, "Names of each container in the template.");
const IMAGES: Column =
    ("Images", "string", true, "Images referenced by each container in the template.");
/// Placeholder for an empty list or string.
const NONE: &str = "<none>";
/// Placeholder for an unknown value.
const UNKNOWN: &str = "<unknown>";

/// A table column: name, OpenAPI type, shown only with `-o wide`, and description.
///
/// A description of the form `DEFINITION#FIELD` refers to that field's schema description.
type Column = (&'static str, &'static str, bool, &'static str);

const NAME: Column =
    ("Name", "string", false, "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta#name");
const CREATED_AT: Column = (
    "Created At",
    "date",
    false,
    "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta#creationTimestamp",
);

/// Renders objects of one kind as table rows.
#[derive(Debug, Clone, Copy)]
struct Printer {
    columns: &'static [Column],
    /// Returns one cell per column.
    cells: fn(object: &Value, now: Timestamp) -> Vec<Value>,
    /// Returns the row's `conditions`, if any.
    conditions: fn(object: &Value) -> Option<Value>,
}

impl Printer {
    /// Creates a printer whose rows have no conditions.
    const fn new(columns: &'static [Column], cells: fn(&Value, Timestamp) -> Vec<Value>) -> Self {
        Self { columns, cells, conditions: |_| None }
    }
}

/// Returns the kind's `columnDefinitions`.
pub fn build_columns(kind: &Kind) -> Value {
    let Some(version) = kind.custom() else {
        return printers::find(kind).columns.iter().map(build_column_definition).collect();
    };
    let age = version.columns.is_empty().then_some((AGE.0, "date", false, AGE.3));
    let declared = version.columns.iter().map(|column| column.definition.clone());
    [NAME].iter().chain(&age).map(build_column_definition).chain(declared).collect()
}

fn build_column_definition((name, kind, wide, description): &Column) -> Value {
    let format = if *name == "Name" { "name" } else { "" };
    let description = match description.split_once('#') {
        Some((definition, field)) => descriptions::for_field(definition, field),
        None => *description,
    };
    json!({
        "name": name,
        "type": kind,
        "format": format,
        "description": description,
        "priority": i32::from(*wide),
    })
}

/// Returns an object's cells and row conditions.
pub fn build_row(kind: &Kind, object: &Value, now: Timestamp) -> (Vec<Value>, Option<Value>) {
    if let Some(version) = kind.custom() {
        let mut cells = vec![object["metadata"]["name"].clone()];
        cells.extend(version.columns.is_empty().then(|| build_age_cell(object, now)));
        cells.extend(
            version.columns.iter().map(|column| Value::from(column.build_cell(object, now))),
        );
        return (cells, None);
    }
    let printer = printers::find(kind);
    ((printer.cells)(object, now), (printer.conditions)(object))
}

fn parse_time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// Returns the whole seconds from `start` to `end`.
fn seconds_between(start: Timestamp, end: Timestamp) -> i64 {
    end.as_second() - start.as_second()
}

/// Formats the time elapsed since `time`, or `<unknown>` if it is unset.
fn format_age(time: &Value, now: Timestamp) -> String {
    parse_time(time).map_or_else(
        || UNKNOWN.to_owned(),
        |then| duration::format_human(seconds_between(then, now)),
    )
}

fn build_age_cell(object: &Value, now: Timestamp) -> Value {
    json!(format_age(&object["metadata"]["creationTimestamp"], now))
}

fn text_or<'a>(value: &'a Value, default: &'a str) -> &'a str {
    value.as_str().filter(|text| !text.is_empty()).unwrap_or(default)
}

/// Formats labels as sorted `a=1,b=2`, or `<none>`.
fn format_labels(map: &Value) -> String {
    let pairs = map
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    let mut pairs: Vec<String> = pairs.collect();
    pairs.sort();
    let joined = pairs.join(",");
    if joined.is_empty() { NONE.to_owned() } else { joined }
}

/// Returns the comma-separated container names and images.
fn format_containers(pod_spec: &Value) -> (String, String) {
    let join_field = |field: &str| {
        let list = pod_spec["containers"].as_array().into_iter().flatten();
        list.map(|c| c[field].as_str().unwrap_or("")).collect::<Vec<_>>().join(",")
    };
    (join_field("name"), join_field("image"))
}

#[cfg(test)]
mod tests;
