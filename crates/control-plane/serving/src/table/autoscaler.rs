//! Table output for HorizontalPodAutoscalers of either version.

use jiff::Timestamp;
use piecework_api::meta;
use piecework_json::{Value, json};

use super::{AGE, NAME, Printer, UNKNOWN, build_age_cell, text_or};

pub(super) const AUTOSCALER: Printer = Printer::new(
    &[
        NAME,
        ("Reference", "string", false, "The object to scale."),
        ("Targets", "string", false, "Always unknown, because no metrics are collected."),
        ("MinPods", "integer", false, "The minimum number of replicas."),
        ("MaxPods", "integer", false, "The maximum number of replicas."),
        ("Replicas", "integer", false, "The number of replicas in the status."),
        AGE,
    ],
    build_cells,
);

fn build_cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let target = &object["spec"]["scaleTargetRef"];
    let count = |section: &str, field: &str| json!(object[section][field].as_i64().unwrap_or(0));
    vec![
        json!(meta::name(object)),
        json!(format!("{}/{}", text_or(&target["kind"], ""), text_or(&target["name"], ""))),
        json!(UNKNOWN),
        count("spec", "minReplicas"),
        count("spec", "maxReplicas"),
        count("status", "currentReplicas"),
        build_age_cell(object, now),
    ]
}
