//! Defaults of Deployments, ReplicaSets, ReplicationControllers and StatefulSets.

use piecework_json::{Map, Value, json};

use super::{apply_to_claim, apply_to_pod_spec, items_mut, set_default, set_default_string};

const REVISION_HISTORY_LIMIT: i64 = 10;
const PROGRESS_DEADLINE_SECONDS: i64 = 600;

pub(crate) fn apply_to_deployment(object: &mut Value) {
    let spec = apply_to_spec(object);
    set_default(spec, "revisionHistoryLimit", REVISION_HISTORY_LIMIT);
    set_default(spec, "progressDeadlineSeconds", PROGRESS_DEADLINE_SECONDS);
    let strategy = ensure_object(spec, "strategy");
    set_default_string(strategy, "type", "RollingUpdate");
    if strategy["type"] == "RollingUpdate" {
        let rolling_update = ensure_object(strategy, "rollingUpdate");
        set_default(rolling_update, "maxUnavailable", "25%");
        set_default(rolling_update, "maxSurge", "25%");
    }
}

pub(crate) fn apply_to_replica_set(object: &mut Value) {
    apply_to_spec(object);
    set_default(ensure_object(object, "status"), "replicas", 0);
}

/// The selector and the controller's own labels default to the template's labels.
pub(crate) fn apply_to_replication_controller(object: &mut Value) {
    apply_to_replica_set(object);
    let labels = object["spec"]["template"]["metadata"]["labels"].clone();
    if labels.is_object() {
        set_default(&mut object["spec"], "selector", labels.clone());
        set_default(ensure_object(object, "metadata"), "labels", labels);
    }
}

pub(crate) fn apply_to_stateful_set(object: &mut Value) {
    let spec = apply_to_spec(object);
    set_default(spec, "serviceName", "");
    set_default(spec, "revisionHistoryLimit", REVISION_HISTORY_LIMIT);
    set_default_string(spec, "podManagementPolicy", "OrderedReady");
    apply_to_update_strategy(ensure_object(spec, "updateStrategy"));
    let retention = ensure_object(spec, "persistentVolumeClaimRetentionPolicy");
    set_default_string(retention, "whenDeleted", "Retain");
    set_default_string(retention, "whenScaled", "Retain");
    if let Some(ordinals) = spec.get_mut("ordinals") {
        set_default(ordinals, "start", 0);
    }
    for claim in items_mut(spec, "volumeClaimTemplates").filter(|claim| claim.is_object()) {
        // The templates are immutable, and protobuf does not carry these two fields.
        claim["apiVersion"] = json!("v1");
        claim["kind"] = json!("PersistentVolumeClaim");
        apply_to_claim(claim);
    }
    let status = ensure_object(object, "status");
    set_default(status, "replicas", 0);
    set_default(status, "availableReplicas", 0);
}

/// As upstream, an explicit `type: RollingUpdate` does not get a `rollingUpdate` object.
fn apply_to_update_strategy(strategy: &mut Value) {
    if strategy["type"].as_str().is_none_or(str::is_empty) {
        set_default_string(strategy, "type", "RollingUpdate");
        set_default(strategy, "rollingUpdate", Map::new());
    }
    if strategy["type"] == "RollingUpdate"
        && let Some(rolling_update) = strategy.get_mut("rollingUpdate")
    {
        set_default(rolling_update, "partition", 0);
    }
}

pub(crate) fn apply_to_controller_revision(object: &mut Value) {
    set_default(object, "revision", 0);
}

/// Defaults the replica count and the Pod template, and returns the spec.
fn apply_to_spec(object: &mut Value) -> &mut Value {
    let spec = ensure_object(object, "spec");
    set_default(spec, "replicas", 1);
    if let Some(template) = spec.get_mut("template").filter(|template| template.is_object()) {
        set_default(template, "metadata", Map::new());
        apply_to_pod_spec(ensure_object(template, "spec"));
    }
    spec
}

fn ensure_object<'a>(parent: &'a mut Value, field: &str) -> &'a mut Value {
    if !parent[field].is_object() {
        parent[field] = json!({});
    }
    &mut parent[field]
}
