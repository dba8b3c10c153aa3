//! Validation shared by all container types, in upstream's order and wording (spec/jobs.md 9.10).

use std::collections::BTreeSet;

use piecework_json::Value;

use super::{environment, resources, security};
use crate::{
    names,
    status::FieldError,
    validation::{
        meta::{
            fields::{
                check_format, check_in_range, check_one_of, check_one_of_strict, int, is_present,
                list, text,
            },
            formats,
        },
        volume_source::validate_relative_path,
    },
};

/// Highest port number.
const MAX_PORT: i64 = 65_535;

/// Validates the container at `path`. `volumes` holds the names it may mount.
pub fn validate(
    container: &Value,
    path: &str,
    volumes: &BTreeSet<String>,
    errors: &mut Vec<FieldError>,
) {
    for field in ["name", "image"] {
        if text(container, field).is_empty() {
            errors.push(FieldError::required(format!("{path}.{field}"), ""));
        }
        if field == "name" {
            check_format(container, path, field, names::validate_dns_label, errors);
        }
    }
    check_one_of(
        container,
        path,
        "terminationMessagePolicy",
        &["File", "FallbackToLogsOnError"],
        errors,
    );
    validate_ports(container, path, errors);
    environment::validate(container, path, errors);
    validate_mounts(container, &format!("{path}.volumeMounts"), volumes, errors);
    check_one_of(container, path, "imagePullPolicy", &["Always", "IfNotPresent", "Never"], errors);
    resources::validate(&container["resources"], &format!("{path}.resources"), errors);
    security::validate_container(
        &container["securityContext"],
        &format!("{path}.securityContext"),
        errors,
    );
}

fn validate_ports(container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, port) in list(container, "ports").iter().enumerate() {
        let path = format!("{path}.ports[{index}]");
        let name = text(port, "name");
        if !name.is_empty() {
            let messages = formats::validate_port_name(name);
            if messages.is_empty() && !seen.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), name));
            }
            errors.extend(
                messages
                    .into_iter()
                    .map(|message| FieldError::invalid(format!("{path}.name"), name, message)),
            );
        }
        if int(port, "containerPort").unwrap_or(0) == 0 {
            errors.push(FieldError::required(format!("{path}.containerPort"), ""));
        } else {
            check_in_range(port, &path, "containerPort", 1, MAX_PORT, errors);
        }
        if int(port, "hostPort") != Some(0) {
            check_in_range(port, &path, "hostPort", 1, MAX_PORT, errors);
        }
        // Upstream accepts any string here, but piecework nodes only have IPv4 addresses.
        let host_address = text(port, "hostIP");
        if !host_address.is_empty()
            && host_address != "::"
            && host_address.parse::<std::net::Ipv4Addr>().is_err()
        {
            errors.push(FieldError::invalid(
                format!("{path}.hostIP"),
                host_address,
                "must be an IPv4 address",
            ));
        }
        check_one_of(port, &path, "protocol", &["SCTP", "TCP", "UDP"], errors);
    }
}

/// Rejects duplicate host ports among `containers`. `path` is the path of the list.
pub fn validate_host_ports(containers: &[Value], path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, container) in containers.iter().enumerate() {
        for (port_index, port) in list(container, "ports").iter().enumerate() {
            let Some(number) = int(port, "hostPort").filter(|number| *number != 0) else {
                continue;
            };
            let key = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
            if !seen.insert(key.clone()) {
                errors.push(FieldError::duplicate(
                    format!("{path}[{index}].ports[{port_index}].hostPort"),
                    key,
                ));
            }
        }
    }
}

/// Validates volume mounts. As upstream, errors about mount options omit the list index.
fn validate_mounts(
    container: &Value,
    list_path: &str,
    volumes: &BTreeSet<String>,
    errors: &mut Vec<FieldError>,
) {
    let mut paths = BTreeSet::new();
    for (index, mount) in list(container, "volumeMounts").iter().enumerate() {
        let path = format!("{list_path}[{index}]");
        let name = text(mount, "name");
        let target = text(mount, "mountPath");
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
        let sub_path = text(mount, "subPath");
        let sub_path_expr = text(mount, "subPathExpr");
        if !sub_path.is_empty() {
            errors.extend(validate_relative_path(sub_path, &format!("{list_path}.subPath")));
        }
        if !sub_path_expr.is_empty() {
            if !sub_path.is_empty() {
                errors.push(FieldError::invalid(
                    format!("{path}.subPathExpr"),
                    sub_path_expr,
                    "subPathExpr and subPath are mutually exclusive",
                ));
            }
            errors
                .extend(validate_relative_path(sub_path_expr, &format!("{list_path}.subPathExpr")));
        }
        check_one_of_strict(
            mount,
            list_path,
            "mountPropagation",
            &["Bidirectional", "HostToContainer", "None"],
            errors,
        );
        if mount["mountPropagation"] == "Bidirectional"
            && container["securityContext"]["privileged"] != true
        {
            let message =
                "Bidirectional mount propagation is available only to privileged containers";
            errors.push(FieldError::forbidden(format!("{list_path}.mountPropagation"), message));
        }
        validate_recursive_read_only(mount, list_path, errors);
    }
}

fn validate_recursive_read_only(mount: &Value, list_path: &str, errors: &mut Vec<FieldError>) {
    check_one_of_strict(
        mount,
        list_path,
        "recursiveReadOnly",
        &["Disabled", "Enabled", "IfPossible"],
        errors,
    );
    if !matches!(text(mount, "recursiveReadOnly"), "Enabled" | "IfPossible") {
        return;
    }
    let path = format!("{list_path}.recursiveReadOnly");
    if mount["readOnly"] != true {
        errors.push(FieldError::forbidden(&path, "may only be specified when readOnly is true"));
    }
    if is_present(mount, "mountPropagation") && mount["mountPropagation"] != "None" {
        errors.push(FieldError::forbidden(
            path,
            "may only be specified when mountPropagation is None or not specified",
        ));
    }
}
