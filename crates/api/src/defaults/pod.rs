//! Defaults of a Pod's `spec`, also in a template: containers, probes, volumes (spec/api.md 6.12).
//!
//! In: a decoded `spec`. Out: the same with its defaults. Never: what only a Pod gets and no template, but in `requests`.

use piecework_json::{Map, Value, json};

use super::{TERMINATION_GRACE_PERIOD_SECONDS, each, quantities, set, set_amounts, set_text, spell};
use crate::admission::{pod_resources, quota};

/// Defaults of a Pod's or a template's `spec`.
pub(super) fn pod_spec(spec: &mut Value) {
    if !spec.is_object() {
        return;
    }
    set_text(spec, "restartPolicy", "Always");
    set(spec, "terminationGracePeriodSeconds", TERMINATION_GRACE_PERIOD_SECONDS);
    set_text(spec, "dnsPolicy", "ClusterFirst");
    set_text(spec, "schedulerName", "default-scheduler");
    set(spec, "securityContext", Map::new());
    account_alias(spec);
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for item in each(spec, list) {
            container(item);
        }
    }
    for volume in each(spec, "volumes") {
        self::volume(volume);
    }
    for sysctl in each(&mut spec["securityContext"], "sysctls") {
        set(sysctl, "value", "");
    }
    if let Some(nodes) = spec.get_mut("affinity").and_then(|affinity| affinity.get_mut("nodeAffinity")) {
        each(nodes, "preferredDuringSchedulingIgnoredDuringExecution").for_each(|term| set(term, "preference", Map::new()));
    }
    for amounts in ["/overhead", "/resources/limits", "/resources/requests"] {
        quantities(spec.pointer_mut(amounts));
    }
}

/// `serviceAccount` is the deprecated spelling of `serviceAccountName`: both are always shown with the same value.
pub fn account_alias(spec: &mut Value) {
    let text = |field: &str| spec[field].as_str().filter(|t| !t.is_empty());
    let Some(name) = text("serviceAccountName").or_else(|| text("serviceAccount")) else { return };
    if spec["serviceAccountName"] != name || spec["serviceAccount"] != name {
        let name = Value::from(name);
        spec["serviceAccountName"] = name.clone();
        spec["serviceAccount"] = name;
    }
}

fn container(container: &mut Value) {
    if !container.is_object() {
        return;
    }
    let image = container["image"].as_str().unwrap_or("");
    let policy = if image_is_latest(image) { "Always" } else { "IfNotPresent" };
    set_text(container, "imagePullPolicy", policy);
    set_text(container, "terminationMessagePath", "/dev/termination-log");
    set_text(container, "terminationMessagePolicy", "File");
    set(container, "resources", Map::new());
    quantities(container["resources"].get_mut("limits"));
    quantities(container["resources"].get_mut("requests"));
    // Host ports are not filled in on the host network (docs/compat.md).
    for port in each(container, "ports") {
        set_text(port, "protocol", "TCP");
    }
    for variable in each(container, "env") {
        if let Some(source) = variable.get_mut("valueFrom") {
            if let Some(field) = source.get_mut("fieldRef").filter(|f| f.is_object()) {
                set_text(field, "apiVersion", "v1");
            }
            divisor(source);
        }
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.get_mut(probe).filter(|p| p.is_object()) {
            self::probe(probe);
        }
    }
    for hook in ["postStart", "preStop"] {
        let Some(hook) = container.get_mut("lifecycle").and_then(|lifecycle| lifecycle.get_mut(hook)) else { continue };
        hook.get_mut("httpGet").into_iter().for_each(http_get);
        hook.get_mut("sleep").into_iter().for_each(|sleep| set(sleep, "seconds", 0));
    }
}

/// Of a `resourceFieldRef`; 0 stands for 1.
fn divisor(source: &mut Value) {
    let Some(field) = source.get_mut("resourceFieldRef").filter(|field| field.is_object()) else { return };
    set(field, "divisor", "0");
    spell(&mut field["divisor"]);
}

fn probe(probe: &mut Value) {
    for (field, default) in [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)] {
        if probe[field] == 0 {
            probe[field] = Value::Null;
        }
        set(probe, field, default);
    }
    if let Some(get) = probe.get_mut("httpGet") {
        http_get(get);
    }
    if let Some(grpc) = probe.get_mut("grpc") {
        set(grpc, "service", "");
    }
}

fn http_get(get: &mut Value) {
    if get.is_object() {
        set_text(get, "path", "/");
        set_text(get, "scheme", "HTTP");
        each(get, "httpHeaders").for_each(|header| set(header, "value", ""));
    }
}

/// Limits that have no request become requests: of a Pod, not of a template, where a limit that is lowered later would fall below a request
/// that nobody made.
pub(super) fn requests(pod_spec: &mut Value) {
    for list in ["initContainers", "containers"] {
        for container in each(pod_spec, list) {
            container.get_mut("resources").into_iter().for_each(|resources| set_amounts(resources, "limits", "requests"));
        }
    }
    // A Pod with limits of its own asks for what its containers do, and where they say nothing, for its limits.
    if pod_spec["resources"]["limits"].as_object().is_some_and(|limits| !limits.is_empty()) {
        let together = pod_resources::of_containers(pod_spec, "requests");
        let resources = &mut pod_spec["resources"];
        set(resources, "requests", Map::new());
        for (name, amount) in together.iter().filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory")) {
            set(&mut resources["requests"], name, quota::print(name, *amount));
        }
        set_amounts(resources, "limits", "requests");
    }
}

fn volume(volume: &mut Value) {
    if !volume.is_object() {
        return;
    }
    const SOURCE_MODE: i64 = 0o644;
    for source in ["configMap", "secret", "projected", "downwardAPI"] {
        if let Some(source) = volume.get_mut(source).filter(|s| s.is_object()) {
            set(source, "defaultMode", SOURCE_MODE);
        }
    }
    if let Some(source) = volume.get_mut("downwardAPI") {
        downward_items(source);
    }
    if let Some(projected) = volume.get_mut("projected") {
        for source in each(projected, "sources") {
            if let Some(source) = source.get_mut("downwardAPI") {
                downward_items(source);
            }
            if let Some(token) = source.get_mut("serviceAccountToken").filter(|token| token.is_object()) {
                set(token, "expirationSeconds", VOLUME_TOKEN_SECONDS);
            }
        }
    }
    if let Some(host) = volume.get_mut("hostPath").filter(|h| h.is_object()) {
        set(host, "type", "");
    }
    if let Some(template) = volume.get_mut("ephemeral").and_then(|source| source.get_mut("volumeClaimTemplate")) {
        set(template, "metadata", Map::new());
        template.get_mut("spec").into_iter().for_each(|claim| set_text(claim, "volumeMode", "Filesystem"));
        for amounts in ["/spec/resources/limits", "/spec/resources/requests"] {
            quantities(template.pointer_mut(amounts));
        }
    }
    if let Some(size) = volume.get_mut("emptyDir").and_then(|e| e.get_mut("sizeLimit")) {
        spell(size);
    }
    // No source at all means emptyDir, a rule as old as the API.
    if volume.as_object().is_some_and(|map| map.iter().all(|(field, value)| field == "name" || value.is_null())) {
        volume["emptyDir"] = json!({});
    }
}

/// Validity of a token in a volume when nothing is said, in seconds.
pub const VOLUME_TOKEN_SECONDS: i64 = 3600;

fn downward_items(source: &mut Value) {
    for item in each(source, "items") {
        if let Some(reference) = item.get_mut("fieldRef") {
            set_text(reference, "apiVersion", "v1");
        }
        divisor(item);
    }
}

/// Whether the reference has the tag `latest`, or neither tag nor digest.
fn image_is_latest(image: &str) -> bool {
    let (tagged, digest) = image.split_once('@').map_or((image, false), |(tagged, _)| (tagged, true));
    let last = tagged.rsplit('/').next().unwrap_or(tagged);
    match last.split_once(':') {
        Some((_, tag)) => tag == "latest",
        None => !digest,
    }
}
