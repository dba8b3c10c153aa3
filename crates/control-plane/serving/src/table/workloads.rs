//! Table output for long-running workloads, ControllerRevisions and Scales.

use jiff::Timestamp;
use piecework_api::{meta, workload};
use piecework_json::{Value, json};

use super::{
    AGE, CONTAINERS, Column, IMAGES, NAME, NONE, Printer, build_age_cell, format_containers,
    text_or,
};

const READY: Column = ("Ready", "string", false, "Ready and desired number of Pods.");
const SELECTOR: Column = ("Selector", "string", true, "Label selector of the Pods.");

pub(super) const DEPLOYMENT: Printer = Printer::new(
    &[
        NAME,
        READY,
        ("Up-to-date", "string", false, "io.k8s.api.apps.v1.DeploymentStatus#updatedReplicas"),
        ("Available", "string", false, "io.k8s.api.apps.v1.DeploymentStatus#availableReplicas"),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ],
    format_deployment,
);
pub(super) const REPLICA_SET: Printer = Printer::new(
    &[
        NAME,
        ("Desired", "integer", false, "io.k8s.api.apps.v1.ReplicaSetSpec#replicas"),
        ("Current", "integer", false, "io.k8s.api.apps.v1.ReplicaSetStatus#replicas"),
        ("Ready", "integer", false, "io.k8s.api.apps.v1.ReplicaSetStatus#readyReplicas"),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ],
    format_replica_set,
);
pub(super) const REPLICATION_CONTROLLER: Printer = Printer::new(
    &[
        NAME,
        ("Desired", "integer", false, "io.k8s.api.core.v1.ReplicationControllerSpec#replicas"),
        ("Current", "integer", false, "io.k8s.api.core.v1.ReplicationControllerStatus#replicas"),
        ("Ready", "integer", false, "io.k8s.api.core.v1.ReplicationControllerStatus#readyReplicas"),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ],
    format_replica_set,
);
pub(super) const STATEFUL_SET: Printer =
    Printer::new(&[NAME, READY, AGE, CONTAINERS, IMAGES], format_stateful_set);
pub(super) const CONTROLLER_REVISION: Printer = Printer::new(
    &[
        NAME,
        ("Controller", "string", false, "The workload that owns the revision."),
        ("Revision", "string", false, "io.k8s.api.apps.v1.ControllerRevision#revision"),
        AGE,
    ],
    format_revision,
);
pub(super) const SCALE: Printer = Printer::new(
    &[
        NAME,
        ("Desired", "integer", false, "io.k8s.api.autoscaling.v1.ScaleSpec#replicas"),
        ("Available", "integer", false, "io.k8s.api.autoscaling.v1.ScaleStatus#replicas"),
        AGE,
    ],
    format_scale,
);

fn format_deployment(object: &Value, now: Timestamp) -> Vec<Value> {
    let (names, images) = format_containers(&object["spec"]["template"]["spec"]);
    vec![
        json!(meta::name(object)),
        build_ready_cell(object),
        build_count_cell(&object["status"]["updatedReplicas"]),
        build_count_cell(&object["status"]["availableReplicas"]),
        build_age_cell(object, now),
        json!(names),
        json!(images),
        build_selector_cell(object),
    ]
}

fn format_replica_set(object: &Value, now: Timestamp) -> Vec<Value> {
    let (names, images) = format_containers(&object["spec"]["template"]["spec"]);
    vec![
        json!(meta::name(object)),
        build_count_cell(&object["spec"]["replicas"]),
        build_count_cell(&object["status"]["replicas"]),
        build_count_cell(&object["status"]["readyReplicas"]),
        build_age_cell(object, now),
        json!(names),
        json!(images),
        build_selector_cell(object),
    ]
}

fn format_stateful_set(object: &Value, now: Timestamp) -> Vec<Value> {
    let (names, images) = format_containers(&object["spec"]["template"]["spec"]);
    vec![
        json!(meta::name(object)),
        build_ready_cell(object),
        build_age_cell(object, now),
        json!(names),
        json!(images),
    ]
}

fn format_revision(object: &Value, now: Timestamp) -> Vec<Value> {
    let controller = meta::controller(object).map(|owner| {
        let kind = text_or(&owner["kind"], "").to_lowercase();
        let name = text_or(&owner["name"], "");
        match text_or(&owner["apiVersion"], "").split_once('/') {
            Some((group, _)) => format!("{kind}.{group}/{name}"),
            None => format!("{kind}/{name}"),
        }
    });
    vec![
        json!(meta::name(object)),
        json!(controller.as_deref().unwrap_or(NONE)),
        build_count_cell(&object["revision"]),
        build_age_cell(object, now),
    ]
}

fn format_scale(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        build_count_cell(&object["spec"]["replicas"]),
        build_count_cell(&object["status"]["replicas"]),
        build_age_cell(object, now),
    ]
}

fn build_count_cell(count: &Value) -> Value {
    json!(count.as_i64().unwrap_or(0))
}

fn build_ready_cell(object: &Value) -> Value {
    let ready = object["status"]["readyReplicas"].as_i64().unwrap_or(0);
    let desired = object["spec"]["replicas"].as_i64().unwrap_or(0);
    json!(format!("{ready}/{desired}"))
}

fn build_selector_cell(object: &Value) -> Value {
    json!(workload::format_selector(object).unwrap_or_else(|| NONE.to_owned()))
}
