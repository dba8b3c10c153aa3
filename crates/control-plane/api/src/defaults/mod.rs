//! API defaulting (spec/jobs.md 2.2, 2.7; spec/api.md 6.12).
//!
//! Defaulting is idempotent and runs on create, on update and when a stored object is read. It
//! depends only on the object; values derived from the time or the request are set in `strategy`.
//!
//! User-set values are preserved, except that quantities are canonicalized, a Pod's negative grace
//! period becomes 1 second and a Service's unused session affinity config is dropped. Some fields
//! default to zero because Go clients always write them and Python clients require them.

pub(crate) mod api_extensions;
pub(crate) mod autoscaler;
pub(crate) mod networking;
mod pod;
pub(crate) mod workloads;

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use piecework_json::{Map, Text, Value, json};
pub use pod::sync_service_account_alias;
use pod::{apply_to_pod_spec, default_requests};

use crate::{kind::Kind, quantity};

/// Default number of Job retries (spec/jobs.md 2.1).
pub const BACKOFF_LIMIT: i64 = 6;
/// Default time between SIGTERM and SIGKILL (spec/api.md 6.12).
pub const TERMINATION_GRACE_PERIOD_SECONDS: i64 = 30;

/// Default number of successful Jobs that a CronJob keeps (spec/jobs.md 7.1).
pub const SUCCESSFUL_JOBS_HISTORY_LIMIT: i64 = 3;
/// Default number of failed Jobs that a CronJob keeps.
pub const FAILED_JOBS_HISTORY_LIMIT: i64 = 1;

/// Fills in the defaults of the kind.
pub fn apply(kind: &Kind, object: &mut Value) {
    match kind.custom() {
        Some(custom) => custom.apply_defaults(object),
        None => (kind.strategy.apply_defaults)(object),
    }
}

/// Fills in defaults on an update of the already defaulted `old`. This is skipped for most Pod and
/// Job writes, which change no defaulted field.
pub fn apply_on_update(kind: &Kind, new: &mut Value, old: &Value) {
    let unchanged = kind.strategy.defaults_only_spec_and_labels
        && new["spec"] == old["spec"]
        && new["metadata"]["labels"] == old["metadata"]["labels"];
    if !unchanged {
        apply(kind, new);
    }
}

/// Sets a field that is absent or null. Non-objects are ignored, since decoding rejects them.
///
/// The default is converted lazily because this runs on every write and the field is usually set.
pub(crate) fn set_default(object: &mut Value, field: &str, default: impl Into<Value>) {
    if let Some(map) = object.as_object_mut()
        && map.get(field).is_none_or(Value::is_null)
    {
        map.insert(field, default.into());
    }
}

/// Sets a string field that is absent, null or empty.
fn set_default_string(object: &mut Value, field: &str, default: &str) {
    if let Some(map) = object.as_object_mut()
        && map.get(field).is_none_or(|value| value.is_null() || value == "")
    {
        map.insert(field, default.into());
    }
}

/// Copies the amounts in `object[from]` that are missing from `object[to]`.
fn copy_missing_amounts(object: &mut Value, from: &str, to: &str) {
    let Some(amounts) = object[from].as_object().filter(|amounts| !amounts.is_empty()) else {
        return;
    };
    let missing: Vec<(Text, Value)> = amounts
        .iter()
        .filter(|(name, _)| object[to][name.as_str()].is_null())
        .map(|(name, amount)| (name.clone(), amount.clone()))
        .collect();
    set_default(object, to, Map::new());
    for (name, amount) in missing {
        set_default(&mut object[to], &name, amount);
    }
}

/// Defaults the phase of a claim or volume to `Pending`.
fn set_default_phase(object: &mut Value) {
    if object["status"].is_null() {
        object["status"] = json!({});
    }
    set_default_string(&mut object["status"], "phase", "Pending");
}

fn set_default_volume_mode(object: &mut Value) {
    if let Some(spec) = object.get_mut("spec") {
        set_default_string(spec, "volumeMode", "Filesystem");
    }
}

pub(crate) fn items_mut<'a>(
    object: &'a mut Value,
    list: &str,
) -> impl Iterator<Item = &'a mut Value> {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
}

pub(crate) fn apply_to_pod(object: &mut Value) {
    if let Some(spec) = object.get_mut("spec") {
        apply_to_pod_spec(spec);
        set_default(spec, "enableServiceLinks", true);
        // Templates keep a negative value.
        if spec["terminationGracePeriodSeconds"].as_i64().is_some_and(|seconds| seconds < 0) {
            spec["terminationGracePeriodSeconds"] = json!(1);
        }
        default_requests(spec);
    }
}

pub(crate) fn apply_to_pod_template(object: &mut Value) {
    if let Some(template) = object.get_mut("template") {
        set_default(template, "metadata", Map::new());
        template.get_mut("spec").into_iter().for_each(apply_to_pod_spec);
    }
}

pub(crate) fn apply_to_service(object: &mut Value) {
    apply_to_service_spec(object);
    apply_to_conditions(object);
}

pub(crate) fn apply_to_priority_class(object: &mut Value) {
    set_default_string(object, "preemptionPolicy", "PreemptLowerPriority");
    set_default(object, "value", 0);
}

pub(crate) fn apply_to_runtime_class(object: &mut Value) {
    normalize_quantities(object.pointer_mut("/overhead/podFixed"));
}

pub(crate) fn apply_to_lease(object: &mut Value) {
    set_default(object, "spec", Map::new());
}

pub(crate) fn apply_to_disruption_budget(object: &mut Value) {
    set_default(object, "spec", Map::new());
    apply_to_conditions(object);
}

pub(crate) fn apply_to_claim(object: &mut Value) {
    set_default_phase(object);
    set_default_volume_mode(object);
    for amounts in ["/spec/resources/limits", "/spec/resources/requests"] {
        normalize_quantities(object.pointer_mut(amounts));
    }
}

pub(crate) fn apply_to_volume(object: &mut Value) {
    set_default_phase(object);
    set_default_volume_mode(object);
    if let Some(spec) = object.get_mut("spec") {
        set_default_string(spec, "persistentVolumeReclaimPolicy", "Retain");
        if let Some(source) = spec.get_mut("hostPath") {
            set_default(source, "type", "");
        }
    }
}

pub(crate) fn apply_to_storage_class(object: &mut Value) {
    set_default_string(object, "reclaimPolicy", "Delete");
    set_default_string(object, "volumeBindingMode", "Immediate");
}

pub(crate) fn apply_to_job(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").filter(|s| s.is_object()) else { return };
    let is_unset = |spec: &Value, field: &str| spec[field].is_null();
    if is_unset(spec, "completions") && is_unset(spec, "parallelism") {
        set_default(spec, "completions", 1);
    }
    set_default(spec, "parallelism", 1);
    let limit =
        if is_unset(spec, "backoffLimitPerIndex") { BACKOFF_LIMIT } else { i64::from(i32::MAX) };
    set_default(spec, "backoffLimit", limit);
    set_default(spec, "completionMode", "NonIndexed");
    set_default(spec, "suspend", false);
    set_default(spec, "manualSelector", false);
    let replacement =
        if is_unset(spec, "podFailurePolicy") { "TerminatingOrFailed" } else { "Failed" };
    set_default(spec, "podReplacementPolicy", replacement);
    apply_to_failure_policy(spec);
    if let Some(template) = spec.get_mut("template").and_then(|t| t.get_mut("spec")) {
        apply_to_pod_spec(template);
    }
    // An unlabelled Job inherits its template's labels, including generated ones, so wait until
    // those exist (spec/jobs.md 2.2, 4).
    let labels = &object["spec"]["template"]["metadata"]["labels"];
    if object["spec"]["manualSelector"] != true
        && labels["batch.kubernetes.io/controller-uid"].is_null()
    {
        return;
    }
    let has_labels =
        object["metadata"]["labels"].as_object().is_some_and(|job_labels| !job_labels.is_empty());
    if !has_labels
        && labels.as_object().is_some_and(|l| !l.is_empty())
        && object["metadata"].is_object()
    {
        let labels = labels.clone();
        object["metadata"]["labels"] = labels;
    }
}

fn apply_to_failure_policy(job_spec: &mut Value) {
    if let Some(policy) = job_spec.get_mut("podFailurePolicy") {
        // Protobuf cannot distinguish an empty list from a missing one, and the policy is
        // immutable.
        set_default(policy, "rules", json!([]));
        for rule in items_mut(policy, "rules") {
            for pattern in items_mut(rule, "onPodConditions") {
                set_default_string(pattern, "status", "True");
            }
        }
    }
}

/// Defaults a CronJob. As upstream, top-level Job fields in the template stay unset until a Job is
/// created (spec/jobs.md 7.1).
pub(crate) fn apply_to_cron_job(object: &mut Value) {
    // With an empty spec, validation reports the individual missing fields.
    set_default(object, "spec", Map::new());
    let Some(spec) = object.get_mut("spec").filter(|s| s.is_object()) else { return };
    set_default_string(spec, "concurrencyPolicy", "Allow");
    set_default(spec, "suspend", false);
    set_default(spec, "successfulJobsHistoryLimit", SUCCESSFUL_JOBS_HISTORY_LIMIT);
    set_default(spec, "failedJobsHistoryLimit", FAILED_JOBS_HISTORY_LIMIT);
    let Some(job_template) = spec.get_mut("jobTemplate") else { return };
    // Typed clients always write template metadata, so omitting it would turn a round trip into a
    // change.
    set_default(job_template, "metadata", Map::new());
    let Some(job) = job_template.get_mut("spec") else { return };
    apply_to_failure_policy(job);
    if let Some(template) = job.get_mut("template") {
        set_default(template, "metadata", Map::new());
        template.get_mut("spec").into_iter().for_each(apply_to_pod_spec);
    }
}

/// Canonicalizes a resource list and rounds its amounts up to milli precision.
fn normalize_quantities(map: Option<&mut Value>) {
    for value in map.and_then(Value::as_object_mut).into_iter().flat_map(|m| m.values_mut()) {
        canonicalize_quantity(value);
        if let Some(rounded) = value.as_str().and_then(quantity::round_to_milli) {
            *value = rounded.into();
        }
    }
}

/// Converts a quantity string or number to canonical form. Invalid values are left for validation.
fn canonicalize_quantity(value: &mut Value) {
    let canonical = match &*value {
        Value::String(text) if quantity::is_trivially_canonical(text) => return,
        Value::String(text) => quantity::canonicalize(text),
        Value::Number(number) => quantity::canonicalize(&number.to_string()),
        _ => return,
    };
    if let Ok(text) = canonical {
        *value = text.into();
    }
}

/// `stringData` is write-only: it is merged into `data` and never stored.
pub(crate) fn apply_to_secret(object: &mut Value) {
    set_default_string(object, "type", "Opaque");
    let Some(string_data) = object.as_object_mut().and_then(|map| map.remove("stringData")) else {
        return;
    };
    for (key, text) in string_data.as_object().into_iter().flatten() {
        if let Some(text) = text.as_str() {
            set_default(object, "data", Map::new());
            if let Some(data) = object["data"].as_object_mut() {
                data.insert(key.clone(), json!(BASE64.encode(text)));
            }
        }
    }
}

pub(crate) fn apply_to_node(object: &mut Value) {
    set_default(object, "spec", Map::new());
    set_default(object, "status", Map::new());
    sync_pod_cidrs(object);
    let Some(status) = object.get_mut("status") else { return };
    normalize_quantities(status.get_mut("capacity"));
    normalize_quantities(status.get_mut("allocatable"));
    if status["allocatable"].is_null()
        && let Some(capacity) = status.get("capacity").filter(|c| c.is_object()).cloned()
    {
        set_default(status, "allocatable", capacity);
    }
}

/// Keeps a node's `podCIDR` and `podCIDRs` consistent.
fn sync_pod_cidrs(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    // On a mismatch the older `podCIDR` wins (API reference, NodeSpec).
    let first = spec["podCIDRs"].as_array().and_then(|cidrs| cidrs.first()).cloned();
    if spec["podCIDR"].as_str().is_none_or(str::is_empty) {
        if let Some(first) = first {
            set_default_string(spec, "podCIDR", first.as_str().unwrap_or_default());
        }
    } else if first.as_ref() != Some(&spec["podCIDR"]) {
        spec["podCIDRs"] = json!([spec["podCIDR"].clone()]);
    }
}

/// Defaults the API group of a binding's role and subjects. ServiceAccounts stay in the core group.
pub(crate) fn apply_to_binding(object: &mut Value) {
    const GROUP: &str = "rbac.authorization.k8s.io";
    if let Some(reference) = object.get_mut("roleRef").filter(|reference| reference.is_object()) {
        set_default_string(reference, "apiGroup", GROUP);
    }
    for subject in items_mut(object, "subjects")
        .filter(|subject| matches!(subject["kind"].as_str(), Some("User" | "Group")))
    {
        set_default_string(subject, "apiGroup", GROUP);
    }
}

/// Default timeout for `sessionAffinity: ClientIP`.
pub const CLIENT_AFFINITY_SECONDS: i64 = 10_800;

fn apply_to_service_spec(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    set_default_string(spec, "type", "ClusterIP");
    set_default_string(spec, "sessionAffinity", "None");
    if spec["sessionAffinity"] == "ClientIP" {
        set_default(spec, "sessionAffinityConfig", Map::new());
        let config = &mut spec["sessionAffinityConfig"];
        set_default(config, "clientIP", Map::new());
        config
            .get_mut("clientIP")
            .into_iter()
            .for_each(|client| set_default(client, "timeoutSeconds", CLIENT_AFFINITY_SECONDS));
    } else if spec["sessionAffinity"] == "None"
        && let Some(fields) = spec.as_object_mut()
    {
        // A patch that disables affinity need not also remove its config.
        fields.remove("sessionAffinityConfig");
    }
    for port in items_mut(spec, "ports").filter(|port| port.is_object()) {
        set_default_string(port, "protocol", "TCP");
        let unset =
            port["targetPort"].is_null() || port["targetPort"] == 0 || port["targetPort"] == "";
        if unset && !port["port"].is_null() {
            port["targetPort"] = port["port"].clone();
        }
    }
    if spec["type"] == "ExternalName" {
        spec.as_object_mut()
            .into_iter()
            .for_each(|fields| _ = fields.remove("internalTrafficPolicy"));
        return;
    }
    set_default_string(spec, "internalTrafficPolicy", "Cluster");
    if spec["type"] == "LoadBalancer" {
        set_default(spec, "allocateLoadBalancerNodePorts", true);
    }
    if spec["type"] == "LoadBalancer" || spec["type"] == "NodePort" {
        set_default_string(spec, "externalTrafficPolicy", "Cluster");
    }
    // `clusterIPs` is derived from `clusterIP`. Validation rejects setting only `clusterIPs`.
    if let Some(address) =
        spec["clusterIP"].as_str().filter(|address| !address.is_empty()).map(str::to_owned)
    {
        set_default(spec, "clusterIPs", json!([address]));
        set_default(spec, "ipFamilies", json!(["IPv4"]));
        set_default_string(spec, "ipFamilyPolicy", "SingleStack");
    }
}

fn apply_to_conditions(object: &mut Value) {
    // Upstream keeps null, which makes Rust clients fail to decode the object and any list
    // containing it.
    for condition in
        object.get_mut("status").into_iter().flat_map(|status| items_mut(status, "conditions"))
    {
        set_default(condition, "lastTransitionTime", "1970-01-01T00:00:00Z");
    }
}

pub(crate) fn apply_to_endpoints(object: &mut Value) {
    for subset in items_mut(object, "subsets") {
        for port in items_mut(subset, "ports") {
            set_default_string(port, "protocol", "TCP");
        }
    }
}

pub(crate) fn apply_to_endpoint_slice(object: &mut Value) {
    for port in items_mut(object, "ports").filter(|port| port.is_object()) {
        set_default_string(port, "protocol", "TCP");
        set_default(port, "name", "");
    }
}

pub(crate) fn apply_to_resource_quota(object: &mut Value) {
    normalize_quantities(object.get_mut("spec").and_then(|spec| spec.get_mut("hard")));
    for field in ["hard", "used"] {
        normalize_quantities(object.get_mut("status").and_then(|status| status.get_mut(field)));
    }
}

/// For containers, `default` falls back to `max`, and `defaultRequest` to `default` and then `min`.
pub(crate) fn apply_to_limit_range(object: &mut Value) {
    let Some(spec) = object.get_mut("spec") else { return };
    for item in items_mut(spec, "limits").filter(|item| item.is_object()) {
        for field in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
            normalize_quantities(item.get_mut(field));
        }
        if item["type"] != "Container" {
            continue;
        }
        for (from, to) in
            [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")]
        {
            copy_missing_amounts(item, from, to);
        }
    }
}

/// Defaults the phase and sets the immutable label that lets selectors match a namespace by name.
pub(crate) fn apply_to_namespace(object: &mut Value) {
    set_default(object, "status", Map::new());
    object
        .get_mut("status")
        .into_iter()
        .for_each(|status| set_default_string(status, "phase", "Active"));
    let name = crate::meta::name(object).to_owned();
    if !name.is_empty() {
        set_default(&mut object["metadata"], "labels", Map::new());
        if let Some(labels) = object["metadata"]["labels"].as_object_mut() {
            labels.insert(NAMESPACE_NAME_LABEL, json!(name));
        }
    }
}

/// Label that holds the namespace's name (spec/api.md 10).
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

#[cfg(test)]
mod tests;
