//! Rules that all containers of a Pod share (spec/jobs.md 9.10), in upstream's order and words.
//!
//! In: the container, its path and the names of the Pod's volumes. Out: field errors. Never: rules across containers (`pod`).

use super::{environment, resources, security, volume};
use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{among, in_range, int, list, one_of, present, shaped, text},
        formats,
    },
};
use piecework_json::Value;
use std::collections::BTreeSet;

/// Highest port number.
const MAX_PORT: i64 = 65_535;

/// Every rule of the container at `path`.
pub fn one(container: &Value, path: &str, volumes: &BTreeSet<String>, errors: &mut Vec<FieldError>) {
    for field in ["name", "image"] {
        if text(container, field).is_empty() {
            errors.push(FieldError::required(format!("{path}.{field}"), ""));
        }
        if field == "name" {
            shaped(container, path, field, names::dns_label, errors);
        }
    }
    one_of(container, path, "terminationMessagePolicy", &["File", "FallbackToLogsOnError"], errors);
    ports(container, path, errors);
    environment::all(container, path, errors);
    mounts(container, &format!("{path}.volumeMounts"), volumes, errors);
    one_of(container, path, "imagePullPolicy", &["Always", "IfNotPresent", "Never"], errors);
    resources::all(&container["resources"], &format!("{path}.resources"), errors);
    security::container(&container["securityContext"], &format!("{path}.securityContext"), errors);
}

fn ports(container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, port) in list(container, "ports").iter().enumerate() {
        let path = format!("{path}.ports[{index}]");
        let name = text(port, "name");
        if !name.is_empty() {
            let wrong = formats::port_name(name);
            if wrong.is_empty() && !seen.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), name));
            }
            errors.extend(wrong.into_iter().map(|why| FieldError::invalid(format!("{path}.name"), name, why)));
        }
        if int(port, "containerPort").unwrap_or(0) == 0 {
            errors.push(FieldError::required(format!("{path}.containerPort"), ""));
        } else {
            in_range(port, &path, "containerPort", 1, MAX_PORT, errors);
        }
        if int(port, "hostPort") != Some(0) {
            in_range(port, &path, "hostPort", 1, MAX_PORT, errors);
        }
        // Upstream takes any text here, and an address that no node has; ours have IPv4 addresses only.
        let host_address = text(port, "hostIP");
        if !host_address.is_empty() && host_address != "::" && host_address.parse::<std::net::Ipv4Addr>().is_err() {
            errors.push(FieldError::invalid(format!("{path}.hostIP"), host_address, "must be an IPv4 address"));
        }
        one_of(port, &path, "protocol", &["SCTP", "TCP", "UDP"], errors);
    }
}

/// No two ports of these containers may take the same port of the node. `path` is the list's.
pub fn host_ports(containers: &[Value], path: &str, errors: &mut Vec<FieldError>) {
    let mut taken = BTreeSet::new();
    for (index, container) in containers.iter().enumerate() {
        for (at, port) in list(container, "ports").iter().enumerate() {
            let Some(number) = int(port, "hostPort").filter(|number| *number != 0) else { continue };
            let shown = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
            if !taken.insert(shown.clone()) {
                errors.push(FieldError::duplicate(format!("{path}[{index}].ports[{at}].hostPort"), shown));
            }
        }
    }
}

/// Upstream names the list, not the mount, in errors about how a volume is mounted.
fn mounts(container: &Value, whole: &str, volumes: &BTreeSet<String>, errors: &mut Vec<FieldError>) {
    let mut paths = BTreeSet::new();
    for (index, mount) in list(container, "volumeMounts").iter().enumerate() {
        let path = format!("{whole}[{index}]");
        let (name, target) = (text(mount, "name"), text(mount, "mountPath"));
        if name.is_empty() {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        }
        if !volumes.contains(name) {
            errors.push(FieldError::not_found(format!("{path}.name"), name));
        }
        if target.is_empty() {
            errors.push(FieldError::required(format!("{path}.mountPath"), ""));
        }
        if !paths.insert(target) {
            errors.push(FieldError::invalid(format!("{path}.mountPath"), target, "must be unique"));
        }
        let (plain, expanded) = (text(mount, "subPath"), text(mount, "subPathExpr"));
        if !plain.is_empty() {
            errors.extend(volume::below(plain, &format!("{whole}.subPath")));
        }
        if !expanded.is_empty() {
            if !plain.is_empty() {
                errors.push(FieldError::invalid(format!("{path}.subPathExpr"), expanded, "subPathExpr and subPath are mutually exclusive"));
            }
            errors.extend(volume::below(expanded, &format!("{whole}.subPathExpr")));
        }
        among(mount, whole, "mountPropagation", &["Bidirectional", "HostToContainer", "None"], errors);
        if mount["mountPropagation"] == "Bidirectional" && container["securityContext"]["privileged"] != true {
            let why = "Bidirectional mount propagation is available only to privileged containers";
            errors.push(FieldError::forbidden(format!("{whole}.mountPropagation"), why));
        }
        read_only_below(mount, whole, errors);
    }
}

fn read_only_below(mount: &Value, whole: &str, errors: &mut Vec<FieldError>) {
    among(mount, whole, "recursiveReadOnly", &["Disabled", "Enabled", "IfPossible"], errors);
    if !matches!(text(mount, "recursiveReadOnly"), "Enabled" | "IfPossible") {
        return;
    }
    let path = format!("{whole}.recursiveReadOnly");
    if mount["readOnly"] != true {
        errors.push(FieldError::forbidden(&path, "may only be specified when readOnly is true"));
    }
    if present(mount, "mountPropagation") && mount["mountPropagation"] != "None" {
        errors.push(FieldError::forbidden(path, "may only be specified when mountPropagation is None or not specified"));
    }
}
