//! Keeps a member's Pod within the rights of its account.
//!
//! These are the rules that need no knowledge of a host. The node checks paths and groups.

use k8s_openapi::api::core::v1::PodSpec;
use piecework_api::{
    admission::pod_security::{self, Level},
    driver_volume::needs_driver,
};
use piecework_json::{Value, json};

use super::{AccountId, enumerate, iter_containers};
use crate::host_process;

/// The volumes that the node creates for the Pod, or opens as its account.
const VOLUME_SOURCES: [&str; 9] = [
    "configMap",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "hostPath",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

fn has_host_process(spec: &Value) -> bool {
    iter_containers(spec).any(|(_, container)| container["image"] == host_process::IMAGE)
}

/// Gives containers a user namespace, and host processes the account's UID. Explicit values in the
/// Pod's `spec` are left for [`check_confinement`].
pub fn confine(spec: &mut Value, account: &AccountId) {
    let (field, value) = if has_host_process(spec) {
        (&mut spec["securityContext"]["runAsUser"], json!(i64::from(account.uid)))
    } else {
        (&mut spec["hostUsers"], json!(false))
    };
    if field.is_null() {
        *field = value;
    }
}

/// Returns one message for each way in which an admitted Pod could do more than `account`.
pub fn check_pod(spec: &PodSpec, account: &AccountId) -> Vec<String> {
    match piecework_codec::to_value(spec) {
        Ok(spec) => check_confinement(&json!({"spec": spec}), account),
        Err(error) => vec![format!("cannot encode the Pod: {error}")],
    }
}

/// Like [`check_pod`], for a Pod or a template that has passed through [`confine`].
pub fn check_confinement(pod: &Value, account: &AccountId) -> Vec<String> {
    let spec = &pod["spec"];
    let is_host = has_host_process(spec);
    let mut violations = check_baseline(pod, is_host);
    if is_host {
        violations.extend(check_host_processes(spec, account));
    } else if spec["hostUsers"] != false {
        violations.push("hostUsers must be false".into());
    }
    for (index, volume) in enumerate(&spec["volumes"]) {
        for (source, value) in volume.as_object().into_iter().flatten() {
            let source = source.as_str();
            // The directory of a mapped driver is opened like a host path.
            let is_confined = VOLUME_SOURCES.contains(&source) || needs_driver(source);
            if source != "name" && !value.is_null() && !is_confined {
                violations.push(format!(
                    "volumes[{index}].{source} would be mounted as root (use a hostPath volume)"
                ));
            }
        }
    }
    let containers = iter_containers(spec).map(|(path, container)| (path + ".", container));
    for (prefix, owner) in containers.chain([(String::new(), spec)]) {
        if owner["securityContext"]["seccompProfile"]["type"] == "Localhost" {
            violations.push(format!(
                "{prefix}securityContext.seccompProfile.type must be RuntimeDefault"
            ));
        }
        for (index, mount) in enumerate(&owner["volumeMounts"]) {
            if mount["mountPropagation"].as_str().is_some_and(|mode| mode != "None") {
                violations
                    .push(format!("{prefix}volumeMounts[{index}].mountPropagation must be None"));
            }
        }
    }
    violations
}

/// Applies the `baseline` level, except to volumes and to the namespaces of a host process.
fn check_baseline(pod: &Value, is_host: bool) -> Vec<String> {
    let mut spec = pod["spec"].clone();
    spec["volumes"] = Value::Null;
    if is_host {
        for field in ["hostNetwork", "hostPID", "hostIPC"] {
            spec[field] = Value::Null;
        }
    }
    let violations = pod_security::find_violations(Level::Baseline, &pod["metadata"], &spec);
    violations.iter().map(ToString::to_string).collect()
}

fn check_host_processes(spec: &Value, account: &AccountId) -> Vec<String> {
    let mut violations = Vec::new();
    // Otherwise an update of the images could turn a running Pod into host processes.
    if spec["hostUsers"] == false {
        violations.push("hostUsers must not be false for a host process".into());
    }
    let read_user = |owner: &Value| owner["securityContext"]["runAsUser"].as_i64();
    for (path, container) in iter_containers(spec) {
        violations.extend(check_host_handlers(&path, container));
        if container["image"] != host_process::IMAGE {
            violations.push(format!("{path}.image must be {}", host_process::IMAGE));
        } else if read_user(container).or(read_user(spec)) != Some(i64::from(account.uid)) {
            violations.push(format!(
                "securityContext.runAsUser must be {} for the host process {path}",
                account.uid
            ));
        }
    }
    violations
}

/// The agent would connect as root to any port of the node, whose address a host process shares.
fn check_host_handlers(path: &str, container: &Value) -> Vec<String> {
    let probes = ["livenessProbe", "readinessProbe", "startupProbe"];
    let mut violations = Vec::new();
    for field in probes.into_iter().chain(["lifecycle.postStart", "lifecycle.preStop"]) {
        let handler = field.split('.').fold(container, |parent, name| &parent[name]);
        if ["grpc", "httpGet", "tcpSocket"].into_iter().any(|kind| !handler[kind].is_null()) {
            violations.push(format!("{path}.{field} would connect to the node as root (use exec)"));
        }
    }
    violations
}
