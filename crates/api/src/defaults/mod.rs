//! Defaults (spec/jobs.md 2.2, 2.7; spec/api.md 6.12). Idempotent; runs on create, update and when a stored object is read.
//!
//! In: a decoded object. Out: the same object with every value filled in that the API fills in. Never: a value that depends on time,
//! on another object or on the request (that is `strategy`), and never a change of something the user set (only its spelling: quantities;
//! a Pod's negative grace period, which counts as 1 second; and what a Service says of a session affinity that it does not have).
//! Some fields get a zero: clients in Go always write them, and those in Python cannot read an object without them.

mod pod;

pub use pod::account_alias;
use pod::{pod_spec, requests};

use crate::{kind::Kind, quantity};
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use piecework_json::{Map, Text, Value, json};

/// Retries of a Job when nothing is said (seed; spec/jobs.md 2.1).
pub const BACKOFF_LIMIT: i64 = 6;
/// Seconds between SIGTERM and SIGKILL when nothing is said (spec/api.md 6.12).
pub const TERMINATION_GRACE_PERIOD_SECONDS: i64 = 30;

/// Finished Jobs that a CronJob keeps when nothing is said (spec/jobs.md 7.1).
pub const SUCCESSFUL_JOBS_HISTORY_LIMIT: i64 = 3;
/// The same for failed ones.
pub const FAILED_JOBS_HISTORY_LIMIT: i64 = 1;

/// Fills in the defaults of the kind.
pub fn apply(kind: &Kind, object: &mut Value) {
    (kind.strategy.apply_defaults)(object);
}

/// The same for the next version of `old`, which has its defaults. Most writes of Pods and Jobs touch nothing that has any.
pub fn apply_again(kind: &Kind, new: &mut Value, old: &Value) {
    let same =
        kind.strategy.defaults_only_spec_and_labels && new["spec"] == old["spec"] && new["metadata"]["labels"] == old["metadata"]["labels"];
    if !same {
        apply(kind, new);
    }
}

/// Sets a field that is absent or null. Anything but a map is left alone (the schema refuses it elsewhere). The default becomes a value
/// only when it is needed: every write comes here several times, and mostly finds everything set.
fn set(object: &mut Value, field: &str, default: impl Into<Value>) {
    if let Some(map) = object.as_object_mut()
        && map.get(field).is_none_or(Value::is_null)
    {
        map.insert(field, default.into());
    }
}

/// The same for texts, where "" counts as absent.
fn set_text(object: &mut Value, field: &str, default: &str) {
    if let Some(map) = object.as_object_mut()
        && map.get(field).is_none_or(|value| value.is_null() || value == "")
    {
        map.insert(field, default.into());
    }
}

/// Adds the amounts of one map of the object that another one lacks.
fn set_amounts(object: &mut Value, from: &str, to: &str) {
    let Some(amounts) = object[from].as_object().filter(|amounts| !amounts.is_empty()) else { return };
    let lacking: Vec<(Text, Value)> = amounts
        .iter()
        .filter(|(name, _)| object[to][name.as_str()].is_null())
        .map(|(name, amount)| (name.clone(), amount.clone()))
        .collect();
    set(object, to, Map::new());
    for (name, amount) in lacking {
        set(&mut object[to], &name, amount);
    }
}

/// Of claims and volumes that nobody has looked at.
fn set_phase(object: &mut Value) {
    if object["status"].is_null() {
        object["status"] = json!({});
    }
    set_text(&mut object["status"], "phase", "Pending");
}

fn set_mode(object: &mut Value) {
    if let Some(spec) = object.get_mut("spec") {
        set_text(spec, "volumeMode", "Filesystem");
    }
}

pub(crate) fn each<'a>(object: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
}

pub(crate) fn apply_to_pod(object: &mut Value) {
    if let Some(spec) = object.get_mut("spec") {
        pod_spec(spec);
        set(spec, "enableServiceLinks", true);
        // Of a template it stays as it was written.
        if spec["terminationGracePeriodSeconds"].as_i64().is_some_and(|seconds| seconds < 0) {
            spec["terminationGracePeriodSeconds"] = json!(1);
        }
        requests(spec);
    }
}

pub(crate) fn apply_to_pod_template(object: &mut Value) {
    if let Some(template) = object.get_mut("template") {
        set(template, "metadata", Map::new());
        template.get_mut("spec").into_iter().for_each(pod_spec);
    }
}

pub(crate) fn apply_to_service(object: &mut Value) {
    apply_to_service_spec(object);
    conditions(object);
}

pub(crate) fn apply_to_priority_class(object: &mut Value) {
    set_text(object, "preemptionPolicy", "PreemptLowerPriority");
    set(object, "value", 0);
}

pub(crate) fn apply_to_lease(object: &mut Value) {
    set(object, "spec", Map::new());
}

pub(crate) fn apply_to_disruption_budget(object: &mut Value) {
    set(object, "spec", Map::new());
    conditions(object);
}

pub(crate) fn apply_to_claim(object: &mut Value) {
    set_phase(object);
    set_mode(object);
    for amounts in ["/spec/resources/limits", "/spec/resources/requests"] {
        quantities(object.pointer_mut(amounts));
    }
}

pub(crate) fn apply_to_volume(object: &mut Value) {
    set_phase(object);
    set_mode(object);
    if let Some(spec) = object.get_mut("spec") {
        set_text(spec, "persistentVolumeReclaimPolicy", "Retain");
        if let Some(source) = spec.get_mut("hostPath") {
            set(source, "type", "");
        }
    }
}

pub(crate) fn apply_to_storage_class(object: &mut Value) {
    set_text(object, "reclaimPolicy", "Delete");
    set_text(object, "volumeBindingMode", "Immediate");
}

pub(crate) fn apply_to_job(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").filter(|s| s.is_object()) else { return };
    let unset = |spec: &Value, field: &str| spec[field].is_null();
    if unset(spec, "completions") && unset(spec, "parallelism") {
        set(spec, "completions", 1);
    }
    set(spec, "parallelism", 1);
    let limit = if unset(spec, "backoffLimitPerIndex") { BACKOFF_LIMIT } else { i64::from(i32::MAX) };
    set(spec, "backoffLimit", limit);
    set(spec, "completionMode", "NonIndexed");
    set(spec, "suspend", false);
    set(spec, "manualSelector", false);
    let replacement = if unset(spec, "podFailurePolicy") { "TerminatingOrFailed" } else { "Failed" };
    set(spec, "podReplacementPolicy", replacement);
    failure_policy(spec);
    if let Some(template) = spec.get_mut("template").and_then(|t| t.get_mut("spec")) {
        pod_spec(template);
    }
    // An unlabelled Job is seen with its template's labels, generated ones included (spec/jobs.md 2.2, 4): so not before they are there.
    let labels = &object["spec"]["template"]["metadata"]["labels"];
    if object["spec"]["manualSelector"] != true && labels["batch.kubernetes.io/controller-uid"].is_null() {
        return;
    }
    let has_own = object["metadata"]["labels"].as_object().is_some_and(|own| !own.is_empty());
    if !has_own && labels.as_object().is_some_and(|l| !l.is_empty()) && object["metadata"].is_object() {
        let labels = labels.clone();
        object["metadata"]["labels"] = labels;
    }
}

fn failure_policy(job_spec: &mut Value) {
    if let Some(policy) = job_spec.get_mut("podFailurePolicy") {
        // In protobuf an empty list is none, and the policy is immutable.
        set(policy, "rules", json!([]));
        for rule in each(policy, "rules") {
            for pattern in each(rule, "onPodConditions") {
                set_text(pattern, "status", "True");
            }
        }
    }
}

/// Of the Job in it only the parts below the Job's own fields, as upstream: what a Job gets is decided when it is created (spec/jobs.md
/// 7.1).
pub(crate) fn apply_to_cron_job(object: &mut Value) {
    // What is missing in one without a spec is said of its fields.
    set(object, "spec", Map::new());
    let Some(spec) = object.get_mut("spec").filter(|s| s.is_object()) else { return };
    set_text(spec, "concurrencyPolicy", "Allow");
    set(spec, "suspend", false);
    set(spec, "successfulJobsHistoryLimit", SUCCESSFUL_JOBS_HISTORY_LIMIT);
    set(spec, "failedJobsHistoryLimit", FAILED_JOBS_HISTORY_LIMIT);
    let Some(job_template) = spec.get_mut("jobTemplate") else { return };
    // Typed clients always write the metadata of templates; without them their unchanged object would be a change.
    set(job_template, "metadata", Map::new());
    let Some(job) = job_template.get_mut("spec") else { return };
    failure_policy(job);
    if let Some(template) = job.get_mut("template") {
        set(template, "metadata", Map::new());
        template.get_mut("spec").into_iter().for_each(pod_spec);
    }
}

/// Amounts of resources are rounded up to thousandths, and take their canonical spelling.
fn quantities(map: Option<&mut Value>) {
    for value in map.and_then(Value::as_object_mut).into_iter().flat_map(|m| m.values_mut()) {
        spell(value);
        if let Some(rounded) = value.as_str().and_then(quantity::in_thousandths) {
            *value = rounded.into();
        }
    }
}

/// Gives a quantity, which may be a text or a number, its canonical text. What is none stays (validation tells).
fn spell(value: &mut Value) {
    let canonical = match &*value {
        Value::String(text) if quantity::plainly_canonical(text) => return,
        Value::String(text) => quantity::canonical(text),
        Value::Number(number) => quantity::canonical(&number.to_string()),
        _ => return,
    };
    if let Ok(text) = canonical {
        *value = text.into();
    }
}

/// `stringData` is write-only: it is merged into `data` and never stored.
pub(crate) fn apply_to_secret(object: &mut Value) {
    set_text(object, "type", "Opaque");
    let Some(texts) = object.as_object_mut().and_then(|map| map.remove("stringData")) else { return };
    for (key, text) in texts.as_object().into_iter().flatten() {
        if let Some(text) = text.as_str() {
            set(object, "data", Map::new());
            if let Some(data) = object["data"].as_object_mut() {
                data.insert(key.clone(), json!(BASE64.encode(text)));
            }
        }
    }
}

pub(crate) fn apply_to_node(object: &mut Value) {
    set(object, "spec", Map::new());
    set(object, "status", Map::new());
    pod_ranges(object);
    let Some(status) = object.get_mut("status") else { return };
    quantities(status.get_mut("capacity"));
    quantities(status.get_mut("allocatable"));
    if status["allocatable"].is_null()
        && let Some(capacity) = status.get("capacity").filter(|c| c.is_object()).cloned()
    {
        set(status, "allocatable", capacity);
    }
}

/// The addresses of a node's Pods.
fn pod_ranges(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    // Both say the same (API reference, NodeSpec); where they do not, the older field counts.
    let first = spec["podCIDRs"].as_array().and_then(|all| all.first()).cloned();
    if spec["podCIDR"].as_str().is_none_or(str::is_empty) {
        if let Some(first) = first {
            set_text(spec, "podCIDR", first.as_str().unwrap_or_default());
        }
    } else if first.as_ref() != Some(&spec["podCIDR"]) {
        spec["podCIDRs"] = json!([spec["podCIDR"].clone()]);
    }
}

/// Groups of a binding's role and subjects; ServiceAccounts are in the core group.
pub(crate) fn apply_to_binding(object: &mut Value) {
    const GROUP: &str = "rbac.authorization.k8s.io";
    if let Some(reference) = object.get_mut("roleRef").filter(|reference| reference.is_object()) {
        set_text(reference, "apiGroup", GROUP);
    }
    for subject in each(object, "subjects").filter(|subject| matches!(subject["kind"].as_str(), Some("User" | "Group"))) {
        set_text(subject, "apiGroup", GROUP);
    }
}

/// Seconds for which a client stays with one Pod when `sessionAffinity: ClientIP` names no time.
pub const CLIENT_AFFINITY_SECONDS: i64 = 10_800;

fn apply_to_service_spec(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    set_text(spec, "type", "ClusterIP");
    set_text(spec, "sessionAffinity", "None");
    if spec["sessionAffinity"] == "ClientIP" {
        set(spec, "sessionAffinityConfig", Map::new());
        let config = &mut spec["sessionAffinityConfig"];
        set(config, "clientIP", Map::new());
        config.get_mut("clientIP").into_iter().for_each(|client| set(client, "timeoutSeconds", CLIENT_AFFINITY_SECONDS));
    } else if spec["sessionAffinity"] == "None"
        && let Some(fields) = spec.as_object_mut()
    {
        // Whoever patches the affinity away need not know of its settings.
        fields.remove("sessionAffinityConfig");
    }
    for port in each(spec, "ports").filter(|port| port.is_object()) {
        set_text(port, "protocol", "TCP");
        let unset = port["targetPort"].is_null() || port["targetPort"] == 0 || port["targetPort"] == "";
        if unset && !port["port"].is_null() {
            port["targetPort"] = port["port"].clone();
        }
    }
    if spec["type"] == "ExternalName" {
        spec.as_object_mut().into_iter().for_each(|fields| _ = fields.remove("internalTrafficPolicy"));
        return;
    }
    set_text(spec, "internalTrafficPolicy", "Cluster");
    if spec["type"] == "LoadBalancer" {
        set(spec, "allocateLoadBalancerNodePorts", true);
    }
    if spec["type"] == "LoadBalancer" || spec["type"] == "NodePort" {
        set_text(spec, "externalTrafficPolicy", "Cluster");
    }
    // Both spellings of the address are always shown; who gives only the younger one is told so.
    if let Some(address) = spec["clusterIP"].as_str().filter(|address| !address.is_empty()).map(str::to_owned) {
        set(spec, "clusterIPs", json!([address]));
        set(spec, "ipFamilies", json!(["IPv4"]));
        set_text(spec, "ipFamilyPolicy", "SingleStack");
    }
}

fn conditions(object: &mut Value) {
    // Upstream keeps null, which no client in Rust can read, and with it no list that the object is in.
    for condition in object.get_mut("status").into_iter().flat_map(|status| each(status, "conditions")) {
        set(condition, "lastTransitionTime", "1970-01-01T00:00:00Z");
    }
}

pub(crate) fn apply_to_endpoints(object: &mut Value) {
    for subset in each(object, "subsets") {
        for port in each(subset, "ports") {
            set_text(port, "protocol", "TCP");
        }
    }
}

pub(crate) fn apply_to_endpoint_slice(object: &mut Value) {
    for port in each(object, "ports").filter(|port| port.is_object()) {
        set_text(port, "protocol", "TCP");
        set(port, "name", "");
    }
}

pub(crate) fn apply_to_resource_quota(object: &mut Value) {
    quantities(object.get_mut("spec").and_then(|spec| spec.get_mut("hard")));
    for field in ["hard", "used"] {
        quantities(object.get_mut("status").and_then(|status| status.get_mut(field)));
    }
}

/// For containers a maximum is also the default limit, and the default limit (else the minimum) the default request.
pub(crate) fn apply_to_limit_range(object: &mut Value) {
    let Some(spec) = object.get_mut("spec") else { return };
    for item in each(spec, "limits").filter(|item| item.is_object()) {
        for field in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
            quantities(item.get_mut(field));
        }
        if item["type"] != "Container" {
            continue;
        }
        for (from, to) in [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")] {
            set_amounts(item, from, to);
        }
    }
}

/// The immutable label by which selectors find a namespace by name.
pub(crate) fn apply_to_namespace(object: &mut Value) {
    set(object, "status", Map::new());
    object.get_mut("status").into_iter().for_each(|status| set_text(status, "phase", "Active"));
    let name = crate::meta::name(object).to_owned();
    if !name.is_empty() {
        set(&mut object["metadata"], "labels", Map::new());
        if let Some(labels) = object["metadata"]["labels"].as_object_mut() {
            labels.insert(NAMESPACE_NAME_LABEL, json!(name));
        }
    }
}

/// Carries the namespace's own name (spec/api.md 10).
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

#[cfg(test)]
mod tests;
