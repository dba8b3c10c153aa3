//! Pod spec defaults for containers, probes and volumes (spec/api.md 6.12).
//!
//! All of them apply to templates too, except `default_requests`.

use piecework_json::{Map, Value, json};

use super::{
    TERMINATION_GRACE_PERIOD_SECONDS, canonicalize_quantity, copy_missing_amounts, items_mut,
    normalize_quantities, set_default, set_default_string,
};
use crate::admission::{pod_resources, quota};

/// Applies defaults to the `spec` of a Pod or template.
pub(super) fn apply_to_pod_spec(spec: &mut Value) {
    if !spec.is_object() {
        return;
    }
    set_default_string(spec, "restartPolicy", "Always");
    set_default(spec, "terminationGracePeriodSeconds", TERMINATION_GRACE_PERIOD_SECONDS);
    set_default_string(spec, "dnsPolicy", "ClusterFirst");
    set_default_string(spec, "schedulerName", "default-scheduler");
    set_default(spec, "securityContext", Map::new());
    sync_service_account_alias(spec);
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for item in items_mut(spec, list) {
            apply_to_container(item);
        }
    }
    for volume in items_mut(spec, "volumes") {
        self::apply_to_volume(volume);
    }
    for sysctl in items_mut(&mut spec["securityContext"], "sysctls") {
        set_default(sysctl, "value", "");
    }
    if let Some(nodes) =
        spec.get_mut("affinity").and_then(|affinity| affinity.get_mut("nodeAffinity"))
    {
        items_mut(nodes, "preferredDuringSchedulingIgnoredDuringExecution")
            .for_each(|term| set_default(term, "preference", Map::new()));
    }
    for amounts in ["/overhead", "/resources/limits", "/resources/requests"] {
        normalize_quantities(spec.pointer_mut(amounts));
    }
}

/// Keeps `serviceAccountName` and its deprecated alias `serviceAccount` equal.
pub fn sync_service_account_alias(spec: &mut Value) {
    let text = |field: &str| spec[field].as_str().filter(|t| !t.is_empty());
    let Some(name) = text("serviceAccountName").or_else(|| text("serviceAccount")) else { return };
    if spec["serviceAccountName"] != name || spec["serviceAccount"] != name {
        let name = Value::from(name);
        spec["serviceAccountName"] = name.clone();
        spec["serviceAccount"] = name;
    }
}

fn apply_to_container(container: &mut Value) {
    if !container.is_object() {
        return;
    }
    let image = container["image"].as_str().unwrap_or("");
    let policy = if image_is_latest(image) { "Always" } else { "IfNotPresent" };
    set_default_string(container, "imagePullPolicy", policy);
    set_default_string(container, "terminationMessagePath", "/dev/termination-log");
    set_default_string(container, "terminationMessagePolicy", "File");
    set_default(container, "resources", Map::new());
    normalize_quantities(container["resources"].get_mut("limits"));
    normalize_quantities(container["resources"].get_mut("requests"));
    // Host ports are not filled in on the host network (docs/reference/compat.md).
    for port in items_mut(container, "ports") {
        set_default_string(port, "protocol", "TCP");
    }
    for variable in items_mut(container, "env") {
        if let Some(source) = variable.get_mut("valueFrom") {
            if let Some(field) = source.get_mut("fieldRef").filter(|f| f.is_object()) {
                set_default_string(field, "apiVersion", "v1");
            }
            default_divisor(source);
        }
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.get_mut(probe).filter(|p| p.is_object()) {
            self::apply_to_probe(probe);
        }
    }
    for hook in ["postStart", "preStop"] {
        let Some(hook) =
            container.get_mut("lifecycle").and_then(|lifecycle| lifecycle.get_mut(hook))
        else {
            continue;
        };
        hook.get_mut("httpGet").into_iter().for_each(apply_to_http_get);
        hook.get_mut("sleep").into_iter().for_each(|sleep| set_default(sleep, "seconds", 0));
    }
}

/// Defaults the divisor of a `resourceFieldRef`. A divisor of 0 means 1.
fn default_divisor(source: &mut Value) {
    let Some(field) = source.get_mut("resourceFieldRef").filter(|field| field.is_object()) else {
        return;
    };
    set_default(field, "divisor", "0");
    canonicalize_quantity(&mut field["divisor"]);
}

fn apply_to_probe(probe: &mut Value) {
    for (field, default) in [
        ("timeoutSeconds", 1),
        ("periodSeconds", 10),
        ("successThreshold", 1),
        ("failureThreshold", 3),
    ] {
        if probe[field] == 0 {
            probe[field] = Value::Null;
        }
        set_default(probe, field, default);
    }
    if let Some(get) = probe.get_mut("httpGet") {
        apply_to_http_get(get);
    }
    if let Some(grpc) = probe.get_mut("grpc") {
        set_default(grpc, "service", "");
    }
}

fn apply_to_http_get(get: &mut Value) {
    if get.is_object() {
        set_default_string(get, "path", "/");
        set_default_string(get, "scheme", "HTTP");
        items_mut(get, "httpHeaders").for_each(|header| set_default(header, "value", ""));
    }
}

/// Defaults missing requests to the limits. Templates are excluded, because a limit lowered later
/// would fall below a request the user never set.
pub(super) fn default_requests(pod_spec: &mut Value) {
    for list in ["initContainers", "containers"] {
        for container in items_mut(pod_spec, list) {
            container
                .get_mut("resources")
                .into_iter()
                .for_each(|resources| copy_missing_amounts(resources, "limits", "requests"));
        }
    }
    // With Pod-level limits, Pod-level requests default to the container totals and then to the
    // limits.
    if pod_spec["resources"]["limits"].as_object().is_some_and(|limits| !limits.is_empty()) {
        let totals = pod_resources::sum_containers(pod_spec, "requests");
        let resources = &mut pod_spec["resources"];
        set_default(resources, "requests", Map::new());
        for (name, amount) in
            totals.iter().filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"))
        {
            set_default(&mut resources["requests"], name, quota::format_amount(name, *amount));
        }
        copy_missing_amounts(resources, "limits", "requests");
    }
}

fn apply_to_volume(volume: &mut Value) {
    if !volume.is_object() {
        return;
    }
    const SOURCE_MODE: i64 = 0o644;
    for source in ["configMap", "secret", "projected", "downwardAPI"] {
        if let Some(source) = volume.get_mut(source).filter(|s| s.is_object()) {
            set_default(source, "defaultMode", SOURCE_MODE);
        }
    }
    if let Some(source) = volume.get_mut("downwardAPI") {
        apply_to_downward_items(source);
    }
    if let Some(projected) = volume.get_mut("projected") {
        for source in items_mut(projected, "sources") {
            if let Some(source) = source.get_mut("downwardAPI") {
                apply_to_downward_items(source);
            }
            if let Some(token) =
                source.get_mut("serviceAccountToken").filter(|token| token.is_object())
            {
                set_default(token, "expirationSeconds", VOLUME_TOKEN_SECONDS);
            }
        }
    }
    if let Some(image) = volume.get_mut("image").filter(|image| image.is_object()) {
        let is_latest = image["reference"].as_str().is_some_and(image_is_latest);
        set_default_string(image, "pullPolicy", if is_latest { "Always" } else { "IfNotPresent" });
    }
    if let Some(host) = volume.get_mut("hostPath").filter(|h| h.is_object()) {
        set_default(host, "type", "");
    }
    if let Some(template) =
        volume.get_mut("ephemeral").and_then(|source| source.get_mut("volumeClaimTemplate"))
    {
        set_default(template, "metadata", Map::new());
        template
            .get_mut("spec")
            .into_iter()
            .for_each(|claim| set_default_string(claim, "volumeMode", "Filesystem"));
        for amounts in ["/spec/resources/limits", "/spec/resources/requests"] {
            normalize_quantities(template.pointer_mut(amounts));
        }
    }
    if let Some(size) = volume.get_mut("emptyDir").and_then(|e| e.get_mut("sizeLimit")) {
        canonicalize_quantity(size);
    }
    // A volume without a source defaults to `emptyDir`.
    if volume
        .as_object()
        .is_some_and(|map| map.iter().all(|(field, value)| field == "name" || value.is_null()))
    {
        volume["emptyDir"] = json!({});
    }
}

/// Default lifetime of a projected service account token.
pub const VOLUME_TOKEN_SECONDS: i64 = 3600;

fn apply_to_downward_items(source: &mut Value) {
    for item in items_mut(source, "items") {
        if let Some(reference) = item.get_mut("fieldRef") {
            set_default_string(reference, "apiVersion", "v1");
        }
        default_divisor(item);
    }
}

/// Returns true if the reference has the tag `latest`, or neither a tag nor a digest.
fn image_is_latest(image: &str) -> bool {
    let (tagged, digest) =
        image.split_once('@').map_or((image, false), |(tagged, _)| (tagged, true));
    let last = tagged.rsplit('/').next().unwrap_or(tagged);
    match last.split_once(':') {
        Some((_, tag)) => tag == "latest",
        None => !digest,
    }
}
