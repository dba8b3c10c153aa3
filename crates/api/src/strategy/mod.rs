//! What happens to an object between decoding and validation, per kind (spec/jobs.md 2.3, 2.4; spec/api.md 6.1): status emptied or kept,
//! generation, generated selectors and labels, fields that only the server sets.
//!
//! In: the new object, the stored one, the time. Out: the new object as it would be stored, and texts for `Warning` headers.
//! Never: a clock or randomness (uid, time and names come in as values), never an error (that is `validation`).

mod label_keys;
mod other_warnings;
mod path_overlaps;
mod pod;
mod pod_status;
mod pod_warnings;
mod port_warnings;
mod security_warnings;
mod service;
pub mod warnings;

use crate::{
    admission::quota::WRITTEN_OFF,
    cron::annotations::{DAYLIGHT_SAVING, DaylightSaving, SCHEDULE_CHANGED_AT},
    defaults,
    kinds::Kind,
    meta,
    quality_of_service::QualityOfService,
};
use jiff::Timestamp;
use piecework_json::{Map, Text, Value, json};
use std::collections::BTreeSet;

/// Seconds a Pod stays bound to a node that is not ready or unreachable (spec/jobs.md 9.7).
pub const NODE_LOSS_TOLERATION_SECONDS: i64 = 300;
/// Labels that tie Pods to their Job, old spelling and new (spec/jobs.md 2.4).
pub const JOB_NAME_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];
/// The same for the Job's UID; the second one is the generated selector.
pub const CONTROLLER_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
/// The finalizer of every Namespace's `spec.finalizers`.
pub const NAMESPACE_FINALIZER: &str = "kubernetes";

/// A time as objects carry it: UTC, whole seconds, `Z`.
pub fn time(now: Timestamp) -> String {
    jiff::fmt::temporal::DateTimePrinter::new().precision(Some(0)).timestamp_to_string(&now)
}

/// Called after `defaults::apply`, metadata.name, namespace and uid already set. Sets creationTimestamp and generation, empties status,
/// generates Job selector and labels, Pod status.phase Pending + qosClass, Namespace phase and finalizer, Pod admission defaults
/// (serviceAccountName, tolerations, priority).
/// Out: warnings for `Warning` headers.
pub fn prepare_create(kind: &Kind, object: &mut Value, now: Timestamp) -> Vec<String> {
    let metadata = metadata_map(object);
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "generation"] {
        metadata.remove(field);
    }
    metadata.insert("creationTimestamp", json!(time(now)));
    if kind.has_generation {
        metadata.insert("generation", json!(1));
    }
    match kind.kind {
        "Job" => {
            object["status"] = json!({});
            // What is missing in a Job without a spec is said of its fields.
            if !object["spec"].is_object() {
                object["spec"] = json!({});
            }
            if object["spec"]["manualSelector"] != true {
                generate_selector(object);
            }
            // The generated labels are seen on an unlabelled Job, as on every later read (spec/jobs.md 2.2, 4).
            defaults::apply(kind, object);
            warnings::job(object)
        }
        "CronJob" => {
            object["status"] = json!({});
            set_annotation(object, SCHEDULE_CHANGED_AT, None);
            warnings::cron_job(object)
        }
        "Pod" => {
            pod::admit(object);
            label_keys::select(object);
            let class = QualityOfService::of_spec(&object["spec"]).as_str();
            object["status"] = json!({"phase": "Pending", "qosClass": class});
            if object["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
                object["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
                    "message": "Scheduling is blocked due to non-empty scheduling gates", "lastProbeTime": null, "lastTransitionTime": time(now)}]);
            }
            pod_warnings::pod(object)
        }
        "PodTemplate" => pod_warnings::template(&object["template"], "template."),
        "Namespace" => {
            if !object["spec"].is_object() {
                object["spec"] = json!({});
            }
            if !object["spec"]["finalizers"].as_array().is_some_and(|f| f.iter().any(|f| f == NAMESPACE_FINALIZER)) {
                let mut list = object["spec"]["finalizers"].as_array().cloned().unwrap_or_default();
                list.push(json!(NAMESPACE_FINALIZER));
                object["spec"]["finalizers"] = Value::Array(list);
            }
            object["status"] = json!({"phase": "Active"});
            vec![]
        }
        "PersistentVolume" => {
            object["status"] = json!({"phase": "Pending", "lastPhaseTransitionTime": time(now)});
            vec![]
        }
        "PersistentVolumeClaim" => {
            object["status"] = json!({"phase": "Pending"});
            other_warnings::of(kind, object)
        }
        "ResourceQuota" => {
            object["status"] = json!({});
            vec![]
        }
        "PodDisruptionBudget" => {
            object["status"] = json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0});
            vec![]
        }
        "Event" if kind.group.is_empty() => event(object),
        "Service" => {
            object["status"] = json!({"loadBalancer": {}});
            other_warnings::of(kind, object)
        }
        // Nobody approves his own request with it.
        "CertificateSigningRequest" => {
            object["status"] = json!({});
            vec![]
        }
        _ => other_warnings::of(kind, object),
    }
}

/// What upstream always writes, empty or not.
fn event(event: &mut Value) -> Vec<String> {
    let always = json!({
        "source": {}, "firstTimestamp": null, "lastTimestamp": null, "eventTime": null, "reportingComponent": "", "reportingInstance": "",
    });
    fill(event, &always);
    vec![]
}

/// Main-resource update: system metadata and status kept from `old`, generation raised when spec changed.
pub fn prepare_update(kind: &Kind, new: &mut Value, old: &Value) -> Vec<String> {
    keep_system_metadata(kind, new, old);
    if kind.subresource("status").is_some() {
        keep(new, old, "status");
    }
    match kind.kind {
        "Namespace" | "CertificateSigningRequest" => keep(new, old, "spec"),
        "Service" => service::update(new, old),
        "Pod" => pod::admit_again(new, old),
        "ResourceQuota" => keep_written_off(new, old),
        _ => {}
    }
    let changed = kind.has_generation && (new["spec"] != old["spec"] || changed_beside_spec(kind, new, old));
    if changed {
        let generation = old["metadata"]["generation"].as_i64().unwrap_or(0);
        metadata_map(new).insert("generation", json!(generation + 1));
    }
    match kind.kind {
        "CronJob" => {
            let template = &new["spec"]["jobTemplate"]["spec"];
            let mut found = if changed { warnings::job_spec(template, "spec.jobTemplate.spec") } else { vec![] };
            found.extend(warnings::zone_in_schedule(new));
            found
        }
        "Job" if changed => warnings::job_spec(&new["spec"], "spec"),
        "PodTemplate" if changed => pod_warnings::template(&new["template"], "template."),
        "Event" if kind.group.is_empty() => event(new),
        _ => other_warnings::of(kind, new),
    }
}

/// `/status` update: everything but status, labels, annotations, finalizers and ownerReferences kept from `old`
/// (a Pod's ownerReferences are kept too: node agents have no business there).
pub fn prepare_status_update(kind: &Kind, new: &mut Value, old: &Value) {
    keep_system_metadata(kind, new, old);
    let kept = |name: &&Text| !matches!(name.as_str(), "status" | "metadata" | "apiVersion" | "kind");
    let fields: BTreeSet<Text> = old.as_object().into_iter().chain(new.as_object()).flat_map(Map::keys).filter(kept).cloned().collect();
    for field in fields {
        keep(new, old, &field);
    }
    // Upstream always writes these, set or not; patches lose them.
    let times = match kind.kind {
        "Pod" => json!({"lastProbeTime": null}),
        "Job" => json!({"lastProbeTime": null, "lastTransitionTime": null}),
        _ => Value::Null,
    };
    for condition in new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        fill(condition, &times);
    }
    if kind.kind == "Pod" {
        if new["status"].is_null() {
            new["status"] = json!({});
        }
        new.get_mut("status").into_iter().for_each(pod_status::complete);
        let owners = old["metadata"].get("ownerReferences").cloned();
        replace(metadata_map(new), "ownerReferences", owners);
        if new["status"].is_object() && new["status"]["qosClass"].as_str().is_none_or(str::is_empty) {
            let class = old["status"].get("qosClass").cloned();
            if let Some(status) = new["status"].as_object_mut() {
                replace(status, "qosClass", class);
            }
        }
    }
}

/// Records when a CronJob's schedule, time zone or daylight saving policy changes (spec/jobs.md 7.4).
///
/// The time is stored with the edit itself, so it is exact even if no controller is running. Any
/// other update keeps the stored value, whatever the client sends.
pub fn record_schedule_change(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    if kind.kind != "CronJob" {
        return;
    }
    let policy = |object: &Value| DaylightSaving::parse(object["metadata"]["annotations"][DAYLIGHT_SAVING].as_str());
    let changed = ["schedule", "timeZone"].into_iter().any(|field| new["spec"][field] != old["spec"][field]) || policy(new) != policy(old);
    let changed_at = if changed { Some(json!(time(now))) } else { old["metadata"]["annotations"].get(SCHEDULE_CHANGED_AT).cloned() };
    set_annotation(new, SCHEDULE_CHANGED_AT, changed_at);
}

/// When a PersistentVolume came into its phase; its writer may say so himself.
pub fn date_phase(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    const TIME: &str = "lastPhaseTransitionTime";
    if kind.kind != "PersistentVolume" || !new["status"].is_object() {
        return;
    }
    let (before, said) = (&old["status"][TIME], &new["status"][TIME]);
    let same_phase = new["status"]["phase"] == old["status"]["phase"];
    if same_phase && said.is_null() && !before.is_null() {
        new["status"][TIME] = before.clone();
    } else if !same_phase && (said.is_null() || said == before) {
        new["status"][TIME] = json!(time(now));
    }
}

/// `certificatesigningrequests/NAME/approval`: only `status.conditions` changes. One that does not say when it was made was made now.
pub fn prepare_approval_update(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    let conditions = new["status"].get("conditions").cloned();
    prepare_status_update(kind, new, old);
    keep(new, old, "status");
    if !new["status"].is_object() {
        new["status"] = json!({});
    }
    if let Some(status) = new["status"].as_object_mut() {
        replace(status, "conditions", conditions);
    }
    date_conditions(new, old, now);
}

/// Times of conditions that their writer left out.
fn date_conditions(new: &mut Value, old: &Value, now: Timestamp) {
    let before = old["status"]["conditions"].as_array().cloned().unwrap_or_default();
    for condition in new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        let same = before.iter().find(|known| known["type"] == condition["type"] && known["status"] == condition["status"]);
        for field in ["lastUpdateTime", "lastTransitionTime"] {
            if condition[field].is_null() {
                condition[field] =
                    same.map(|known| known[field].clone()).filter(|time| !time.is_null()).unwrap_or_else(|| json!(time(now)));
            }
        }
    }
}

/// `pods/NAME/ephemeralcontainers`: only `spec.ephemeralContainers` changes. Returns warnings.
pub fn prepare_ephemeral_update(kind: &Kind, new: &mut Value, old: &Value) -> Vec<String> {
    let wanted = new["spec"].get("ephemeralContainers").cloned();
    *new = old.clone();
    if let Some(spec) = new["spec"].as_object_mut() {
        replace(spec, "ephemeralContainers", wanted);
    }
    defaults::apply(kind, new);
    if new["spec"] != old["spec"] {
        let generation = old["metadata"]["generation"].as_i64().unwrap_or(0);
        metadata_map(new).insert("generation", json!(generation + 1));
    }
    security_warnings::collect(new, "")
}

/// `namespaces/NAME/finalize`: everything but the status changes, also `spec.finalizers`. An empty list is none.
pub fn prepare_finalize(kind: &Kind, new: &mut Value, old: &Value) {
    let finalizers = new["spec"].get("finalizers").filter(|list| list.as_array().is_some_and(|list| !list.is_empty())).cloned();
    keep_system_metadata(kind, new, old);
    keep(new, old, "status");
    if !new["spec"].is_object() {
        new["spec"] = json!({});
    }
    if let Some(spec) = new["spec"].as_object_mut() {
        replace(spec, "finalizers", finalizers);
    }
}

/// Kinds whose wishes are not below `spec`.
fn changed_beside_spec(kind: &Kind, new: &Value, old: &Value) -> bool {
    let fields: &[&str] = match kind.kind {
        "EndpointSlice" => &["endpoints", "ports"],
        "PodTemplate" => &["template"],
        _ => &[],
    };
    fields.iter().any(|field| new[field] != old[field])
        || (kind.kind == "EndpointSlice" && new["metadata"]["labels"] != old["metadata"]["labels"])
}

/// Adds the fields that an object does not have.
fn fill(object: &mut Value, fields: &Value) {
    if let (Some(object), Some(fields)) = (object.as_object_mut(), fields.as_object()) {
        for (name, value) in fields {
            object.get_or_insert_with(name.clone(), || value.clone());
        }
    }
}

fn metadata_map(object: &mut Value) -> &mut Map {
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    object["metadata"].as_object_mut().expect("was made an object on the line before")
}

fn replace(map: &mut Map, field: &str, value: Option<Value>) {
    match value {
        Some(value) => map.insert(field, value),
        None => map.remove(field),
    };
}

fn keep(new: &mut Value, old: &Value, field: &str) {
    let value = old.get(field).cloned();
    if let Some(map) = new.as_object_mut() {
        replace(map, field, value);
    }
}

/// What is the server's stays, whatever a client sends. What the client may leave out is filled in; if it says something else, that is for
/// validation to refuse.
fn keep_system_metadata(kind: &Kind, new: &mut Value, old: &Value) {
    let metadata = metadata_map(new);
    let before = |field: &str| old["metadata"].get(field).cloned();
    for field in ["selfLink", "managedFields"] {
        metadata.remove(field);
    }
    for field in ["creationTimestamp", "resourceVersion"] {
        replace(metadata, field, before(field));
    }
    replace(metadata, "generation", before("generation").filter(|_| kind.has_generation));
    // A deletion is neither taken back nor put off.
    if meta::deleting(old) {
        metadata.remove("deletionTimestamp");
    }
    for field in ["name", "namespace", "uid", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let absent = metadata.get(field).is_none_or(|value| value.is_null() || value == "");
        if absent {
            replace(metadata, field, before(field));
        }
    }
}

/// Belongs to `status.used`: without it, what these Pods used would be given back twice.
fn keep_written_off(new: &mut Value, old: &Value) {
    set_annotation(new, WRITTEN_OFF, old["metadata"]["annotations"].get(WRITTEN_OFF).cloned());
}

/// Sets or removes an annotation without leaving an empty map behind.
fn set_annotation(object: &mut Value, name: &str, value: Option<Value>) {
    if value.is_some() || !object["metadata"]["annotations"][name].is_null() {
        replace(labels_map(metadata_map(object), "annotations"), name, value);
        if object["metadata"]["annotations"].as_object().is_some_and(|left| left.is_empty()) {
            metadata_map(object).remove("annotations");
        }
    }
}

/// Labels and selector of a Job that does not bring its own (spec/jobs.md 2.4).
fn generate_selector(job: &mut Value) {
    let (name, uid) = (meta::name(job).to_owned(), meta::uid(job).to_owned());
    let Some(spec) = job.get_mut("spec").filter(|s| s.is_object()) else { return };
    if !spec["template"].is_object() {
        spec["template"] = json!({});
    }
    let labels = labels_map(metadata_map(&mut spec["template"]), "labels");
    for (keys, value) in [(JOB_NAME_LABELS, &name), (CONTROLLER_UID_LABELS, &uid)] {
        for key in keys {
            labels.get_or_insert_with(key, || json!(value));
        }
    }
    if !spec["selector"].is_object() {
        spec["selector"] = json!({});
    }
    let selector = spec["selector"].as_object_mut().expect("was made an object on the line before");
    labels_map(selector, "matchLabels").get_or_insert_with(CONTROLLER_UID_LABELS[1], || json!(uid));
}

fn labels_map<'a>(map: &'a mut Map, field: &str) -> &'a mut Map {
    let entry = map.get_or_insert_with(field, Value::default);
    if !entry.is_object() {
        *entry = json!({});
    }
    entry.as_object_mut().expect("was made an object on the line before")
}

#[cfg(test)]
mod tests;
