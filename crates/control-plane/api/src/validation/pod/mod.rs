//! Validates Pods and Pod templates, in upstream's order and wording (spec/jobs.md 9.10).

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
mod resource_claims;
pub mod resources;
mod security;
pub mod update;
pub mod volume;

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{check_format, check_in_range, check_one_of, int, is_present, list, text},
        metadata,
    },
};

/// Validates a new or updated Pod.
pub fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    validate_object(new, old, errors);
    if let Some(old) = old {
        update::validate(new, old, errors);
    }
}

/// Validates a Pod's annotations and spec, and the create-only rules if `old` is `None`.
fn validate_object(pod: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let before = old.map_or(&Value::Null, |old| &old["metadata"]["annotations"]);
    annotations::validate(
        &pod["metadata"]["annotations"],
        before,
        &pod["spec"],
        "metadata.annotations",
        errors,
    );
    // Errors in an unchanged spec are ignored anyway, and every Job Pod takes this path when its
    // finalizer is removed.
    if old.is_some_and(|old| old["spec"] == pod["spec"]) {
        return;
    }
    validate_spec(&pod["spec"], "spec", errors);
    for field in ["containers", "initContainers"] {
        for (index, item) in list(&pod["spec"], field).iter().enumerate() {
            let image = text(item, "image");
            if image.trim() != image {
                let path = format!("spec.{field}[{index}].image");
                errors.push(FieldError::invalid(
                    path,
                    image,
                    "must not have leading or trailing whitespace",
                ));
            }
        }
    }
    if old.is_some() {
        return;
    }
    if !list(&pod["spec"], "ephemeralContainers").is_empty() {
        errors.push(FieldError::forbidden("spec.ephemeralContainers", "cannot be set on create"));
    }
    validate_gated_node_name(&pod["spec"], "spec", errors);
    volume::validate_ephemeral_claim_names(pod, errors);
}

/// Rejects `nodeName` together with scheduling gates. Upstream accepts such a template but then
/// rejects all its Pods, so templates are checked too (spec/jobs.md 2.5).
fn validate_gated_node_name(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !text(spec, "nodeName").is_empty() && !list(spec, "schedulingGates").is_empty() {
        errors.push(FieldError::forbidden(
            format!("{path}.nodeName"),
            "cannot be set until all schedulingGates have been cleared",
        ));
    }
}

/// Validates a Pod template. As upstream, label and annotation error paths omit `metadata`.
pub fn validate_template(template: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let metadata = &template["metadata"];
    metadata::validate_labels_and_annotations(metadata, path, errors);
    annotations::validate(
        &metadata["annotations"],
        &Value::Null,
        &template["spec"],
        &format!("{path}.annotations"),
        errors,
    );
    validate_spec(&template["spec"], &format!("{path}.spec"), errors);
    if !list(&template["spec"], "ephemeralContainers").is_empty() {
        errors.push(FieldError::forbidden(
            format!("{path}.spec.ephemeralContainers"),
            "ephemeral containers not allowed in pod template",
        ));
    }
    validate_gated_node_name(&template["spec"], &format!("{path}.spec"), errors);
}

/// Validates the Pod spec at `path`.
pub fn validate_spec(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let volumes = volume::validate(spec, path, errors);
    resource_claims::validate(spec, path, errors);
    validate_containers(spec, &format!("{path}.containers"), &volumes, errors);
    validate_init_containers(spec, &format!("{path}.initContainers"), &volumes, errors);
    ephemeral::validate(spec, &format!("{path}.ephemeralContainers"), &volumes, errors);
    environment::validate_file_references(spec, path, errors);
    resources::validate_pod_level(spec, path, errors);
    validate_host_network_ports(spec, path, errors);
    check_one_of(spec, path, "restartPolicy", &["Always", "OnFailure", "Never"], errors);
    check_one_of(
        spec,
        path,
        "dnsPolicy",
        &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"],
        errors,
    );
    metadata::validate_labels(&spec["nodeSelector"], &format!("{path}.nodeSelector"), errors);
    security::validate_pod(spec, path, errors);
    placement::validate_affinity(spec, path, errors);
    dns::validate_dns_config(spec, path, errors);
    for (index, gate) in list(spec, "readinessGates").iter().enumerate() {
        let kind = text(gate, "conditionType");
        let path = format!("{path}.readinessGates[{index}].conditionType");
        errors.extend(
            names::validate_qualified_name(kind)
                .into_iter()
                .map(|message| FieldError::invalid(&path, kind, message)),
        );
    }
    pod_affinity::validate_scheduling_gates(spec, &format!("{path}.schedulingGates"), errors);
    pod_affinity::validate_spread_constraints(
        spec,
        &format!("{path}.topologySpreadConstraints"),
        errors,
    );
    security::validate_windows_host_process(spec, path, errors);
    security::validate_host_users(spec, path, errors);
    dns::validate_hostname_override(spec, path, errors);
    check_format(spec, path, "serviceAccountName", names::validate_dns_subdomain, errors);
    check_format(spec, path, "nodeName", names::validate_dns_subdomain, errors);
    check_in_range(spec, path, "activeDeadlineSeconds", 1, i64::from(i32::MAX), errors);
    check_format(spec, path, "hostname", names::validate_dns_label, errors);
    check_format(spec, path, "subdomain", names::validate_dns_label, errors);
    placement::validate_tolerations(spec, path, errors);
    dns::validate_host_aliases(spec, path, errors);
    check_format(spec, path, "priorityClassName", names::validate_dns_subdomain, errors);
    check_format(spec, path, "runtimeClassName", names::validate_dns_subdomain, errors);
    if is_present(spec, "overhead") {
        resources::validate_amounts(&spec["overhead"], &format!("{path}.overhead.limits"), errors);
    }
    check_one_of(spec, path, "preemptionPolicy", &["PreemptLowerPriority", "Never"], errors);
    let os_name = text(&spec["os"], "name");
    if is_present(spec, "os") && os_name.is_empty() {
        errors.push(FieldError::required(format!("{path}.os.name"), "cannot be empty"));
    } else if !matches!(os_name, "" | "linux" | "windows") {
        errors.push(FieldError::not_supported(
            format!("{path}.os"),
            os_name,
            &["linux", "windows"],
        ));
    }
}

fn validate_containers(
    spec: &Value,
    path: &str,
    volumes: &BTreeSet<String>,
    errors: &mut Vec<FieldError>,
) {
    let items = list(spec, "containers");
    if items.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let path = format!("{path}[{index}]");
        container::validate(item, &path, volumes, errors);
        resources::validate_resize_policy(spec, item, &path, errors);
        if !seen.insert(text(item, "name")) {
            errors.push(FieldError::duplicate(format!("{path}.name"), text(item, "name")));
        }
        lifecycle::validate(spec, item, &path, errors);
        lifecycle::validate_restart_policy(item, &path, errors);
    }
    container::validate_host_ports(items, path, errors);
}

fn validate_init_containers(
    spec: &Value,
    path: &str,
    volumes: &BTreeSet<String>,
    errors: &mut Vec<FieldError>,
) {
    let mut seen: BTreeSet<&str> =
        list(spec, "containers").iter().map(|item| text(item, "name")).collect();
    for (index, item) in list(spec, "initContainers").iter().enumerate() {
        let item_path = format!("{path}[{index}]");
        container::validate(item, &item_path, volumes, errors);
        resources::validate_resize_policy(spec, item, &item_path, errors);
        lifecycle::validate_restart_policy(item, &item_path, errors);
        let name = text(item, "name");
        if seen.contains(name) {
            errors.push(FieldError::duplicate(format!("{item_path}.name"), name));
        } else if !name.is_empty() {
            seen.insert(name);
        }
        // Init containers run sequentially, so they may reuse host ports.
        container::validate_host_ports(std::slice::from_ref(item), path, errors);
        if item["restartPolicy"] == "Always" {
            lifecycle::validate(spec, item, &item_path, errors);
            continue;
        }
        for field in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
            if is_present(item, field) {
                let message = "may not be set for init containers without restartPolicy=Always";
                errors.push(FieldError::forbidden(format!("{item_path}.{field}"), message));
            }
        }
    }
}

/// Checks that `hostPort` equals `containerPort` on the host network.
fn validate_host_network_ports(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if spec["hostNetwork"] != true {
        return;
    }
    for (index, item) in list(spec, "containers").iter().enumerate() {
        for (port_index, port) in list(item, "ports").iter().enumerate() {
            if let Some(number) = int(port, "hostPort")
                .filter(|number| *number != 0 && int(port, "containerPort") != Some(*number))
            {
                let path = format!("{path}.containers[{index}].ports[{port_index}].hostPort");
                errors.push(FieldError::invalid(
                    path,
                    number,
                    "must match `containerPort` when `hostNetwork` is true",
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests;
