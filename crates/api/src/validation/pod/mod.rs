//! Rules of a Pod's or a template's spec (spec/jobs.md 9.10), in upstream's order and words.
//!
//! In: the spec and its path. Out: field errors. Never: rules of what may change (`update`) or of what this version runs (`supported`).

pub mod annotations;
mod container;
mod dns;
mod environment;
pub mod ephemeral;
mod gated_placement;
mod lifecycle;
pub mod placement;
mod pod_affinity;
mod projected;
pub mod resources;
mod security;
pub mod update;
pub mod volume;

use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{in_range, int, list, one_of, present, shaped, text},
        metadata,
    },
};
use piecework_json::Value;
use std::collections::BTreeSet;

/// Validates a new or updated Pod.
pub fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    create(new, old, errors);
    if let Some(old) = old {
        update::update(new, old, errors);
    }
}

/// A bare Pod, and what only a new one must fulfil.
fn create(pod: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let before = old.map_or(&Value::Null, |old| &old["metadata"]["annotations"]);
    annotations::rules(&pod["metadata"]["annotations"], before, &pod["spec"], "metadata.annotations", errors);
    // What was let in stays (`validation::rules`), and every Pod of a Job comes here once more to lose its finalizer.
    if old.is_some_and(|old| old["spec"] == pod["spec"]) {
        return;
    }
    spec(&pod["spec"], "spec", errors);
    for field in ["containers", "initContainers"] {
        for (index, item) in list(&pod["spec"], field).iter().enumerate() {
            let image = text(item, "image");
            if image.trim() != image {
                let path = format!("spec.{field}[{index}].image");
                errors.push(FieldError::invalid(path, image, "must not have leading or trailing whitespace"));
            }
        }
    }
    if old.is_some() {
        return;
    }
    if !list(&pod["spec"], "ephemeralContainers").is_empty() {
        errors.push(FieldError::forbidden("spec.ephemeralContainers", "cannot be set on create"));
    }
    placed_and_gated(&pod["spec"], "spec", errors);
    volume::names_of_own_claims(pod, errors);
}

/// Of a template too (spec/jobs.md 2.5): upstream lets it in, and then refuses every Pod that is made of it.
fn placed_and_gated(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !text(spec, "nodeName").is_empty() && !list(spec, "schedulingGates").is_empty() {
        errors.push(FieldError::forbidden(format!("{path}.nodeName"), "cannot be set until all schedulingGates have been cleared"));
    }
}

/// A template of Pods at `path`. Upstream leaves `metadata` out of the paths of its labels and annotations.
pub fn template(template: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let metadata = &template["metadata"];
    metadata::labels_and_annotations(metadata, path, errors);
    annotations::rules(&metadata["annotations"], &Value::Null, &template["spec"], &format!("{path}.annotations"), errors);
    spec(&template["spec"], &format!("{path}.spec"), errors);
    if !list(&template["spec"], "ephemeralContainers").is_empty() {
        errors.push(FieldError::forbidden(format!("{path}.spec.ephemeralContainers"), "ephemeral containers not allowed in pod template"));
    }
    placed_and_gated(&template["spec"], &format!("{path}.spec"), errors);
}

/// Every rule of the spec at `path`.
pub fn spec(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let volumes = volume::all(spec, path, errors);
    containers(spec, &format!("{path}.containers"), &volumes, errors);
    init_containers(spec, &format!("{path}.initContainers"), &volumes, errors);
    ephemeral::containers(spec, &format!("{path}.ephemeralContainers"), &volumes, errors);
    environment::validate_file_references(spec, path, errors);
    resources::of_pod(spec, path, errors);
    ports_of_the_node(spec, path, errors);
    one_of(spec, path, "restartPolicy", &["Always", "OnFailure", "Never"], errors);
    one_of(spec, path, "dnsPolicy", &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"], errors);
    metadata::labels(&spec["nodeSelector"], &format!("{path}.nodeSelector"), errors);
    security::pod(spec, path, errors);
    placement::affinity(spec, path, errors);
    dns::resolvers(spec, path, errors);
    for (index, gate) in list(spec, "readinessGates").iter().enumerate() {
        let (kind, path) = (text(gate, "conditionType"), format!("{path}.readinessGates[{index}].conditionType"));
        errors.extend(names::qualified_name(kind).into_iter().map(|why| FieldError::invalid(&path, kind, why)));
    }
    pod_affinity::gates(spec, &format!("{path}.schedulingGates"), errors);
    pod_affinity::spread(spec, &format!("{path}.topologySpreadConstraints"), errors);
    dns::hostname_override(spec, path, errors);
    shaped(spec, path, "serviceAccountName", names::dns_subdomain, errors);
    shaped(spec, path, "nodeName", names::dns_subdomain, errors);
    in_range(spec, path, "activeDeadlineSeconds", 1, i64::from(i32::MAX), errors);
    shaped(spec, path, "hostname", names::dns_label, errors);
    shaped(spec, path, "subdomain", names::dns_label, errors);
    placement::tolerations(spec, path, errors);
    dns::aliases(spec, path, errors);
    shaped(spec, path, "priorityClassName", names::dns_subdomain, errors);
    shaped(spec, path, "runtimeClassName", names::dns_subdomain, errors);
    one_of(spec, path, "preemptionPolicy", &["PreemptLowerPriority", "Never"], errors);
    let system = text(&spec["os"], "name");
    if present(spec, "os") && system.is_empty() {
        errors.push(FieldError::required(format!("{path}.os.name"), "cannot be empty"));
    } else if !matches!(system, "" | "linux" | "windows") {
        errors.push(FieldError::not_supported(format!("{path}.os"), system, &["linux", "windows"]));
    }
}

fn containers(spec: &Value, path: &str, volumes: &BTreeSet<String>, errors: &mut Vec<FieldError>) {
    let all = list(spec, "containers");
    if all.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let mut seen = BTreeSet::new();
    for (index, item) in all.iter().enumerate() {
        let path = format!("{path}[{index}]");
        container::one(item, &path, volumes, errors);
        resources::resize_policy(spec, item, &path, errors);
        if !seen.insert(text(item, "name")) {
            errors.push(FieldError::duplicate(format!("{path}.name"), text(item, "name")));
        }
        lifecycle::all(spec, item, &path, errors);
        lifecycle::restarts(item, &path, errors);
    }
    container::host_ports(all, path, errors);
}

fn init_containers(spec: &Value, path: &str, volumes: &BTreeSet<String>, errors: &mut Vec<FieldError>) {
    let mut seen: BTreeSet<&str> = list(spec, "containers").iter().map(|item| text(item, "name")).collect();
    for (index, item) in list(spec, "initContainers").iter().enumerate() {
        let at = format!("{path}[{index}]");
        container::one(item, &at, volumes, errors);
        resources::resize_policy(spec, item, &at, errors);
        lifecycle::restarts(item, &at, errors);
        let name = text(item, "name");
        if seen.contains(name) {
            errors.push(FieldError::duplicate(format!("{at}.name"), name));
        } else if !name.is_empty() {
            seen.insert(name);
        }
        // They run one after the other, so each has the node's ports for itself.
        container::host_ports(std::slice::from_ref(item), path, errors);
        if item["restartPolicy"] == "Always" {
            lifecycle::all(spec, item, &at, errors);
            continue;
        }
        for field in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
            if present(item, field) {
                let why = "may not be set for init containers without restartPolicy=Always";
                errors.push(FieldError::forbidden(format!("{at}.{field}"), why));
            }
        }
    }
}

/// On the host network a container's port is the node's.
fn ports_of_the_node(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if spec["hostNetwork"] != true {
        return;
    }
    for (index, item) in list(spec, "containers").iter().enumerate() {
        for (at, port) in list(item, "ports").iter().enumerate() {
            if let Some(number) = int(port, "hostPort").filter(|number| *number != 0 && int(port, "containerPort") != Some(*number)) {
                let path = format!("{path}.containers[{index}].ports[{at}].hostPort");
                errors.push(FieldError::invalid(path, number, "must match `containerPort` when `hostNetwork` is true"));
            }
        }
    }
}

#[cfg(test)]
mod tests;
