//! Validates Pod spec and status updates (spec/jobs.md 9.10).

use std::collections::BTreeSet;

use piecework_json::{Text, Value};

use super::{annotations, dns, gated_placement};
use crate::{
    names,
    status::FieldError,
    validation::meta::fields::{int, list, text},
};

/// The mutable fields, as listed in the error for any other change.
const MUTABLE_FIELDS: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
/// Built-in condition types, whose names are not validated.
const SYSTEM_CONDITIONS: &[&str] = &["PodScheduled", "Ready", "Initialized"];

/// Validates a spec update by resetting the mutable fields to their old values and rejecting any
/// remaining difference.
pub fn validate(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    annotations::validate_update(
        &new["metadata"]["annotations"],
        &old["metadata"]["annotations"],
        "metadata.annotations",
        errors,
    );
    let new = &new["spec"];
    let old = &old["spec"];
    if new == old {
        return;
    }
    for field in ["containers", "initContainers"] {
        if list(new, field).len() != list(old, field).len() {
            errors.push(FieldError::forbidden(
                format!("spec.{field}"),
                "pod updates may not add or remove containers",
            ));
            return;
        }
    }
    if !validate_deadline(new, old, errors) {
        return;
    }
    validate_tolerations(new, old, errors);
    validate_scheduling_gates(new, old, errors);
    let mut comparable = new.clone();
    for field in ["containers", "initContainers"] {
        for (index, container) in list(old, field).iter().enumerate() {
            copy_field(&mut comparable[field][index], container, "image");
        }
    }
    for field in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        copy_field(&mut comparable, old, field);
    }
    if !list(old, "schedulingGates").is_empty() {
        gated_placement::validate_update(new, old, errors);
        copy_field(&mut comparable, old, "nodeSelector");
        if ["podAffinity", "podAntiAffinity"]
            .iter()
            .all(|field| new["affinity"][*field] == old["affinity"][*field])
        {
            copy_field(&mut comparable, old, "affinity");
        }
    }
    let negative = int(old, "terminationGracePeriodSeconds").is_some_and(|s| s < 0);
    if negative && int(new, "terminationGracePeriodSeconds") == Some(1) {
        copy_field(&mut comparable, old, "terminationGracePeriodSeconds");
    }
    let mut differences = String::new();
    write_diff(&comparable, old, "", &mut differences);
    if !differences.is_empty() {
        errors.push(FieldError::forbidden(
            "spec",
            format!("pod updates may not change fields other than {MUTABLE_FIELDS}\n{differences}"),
        ));
    }
}

fn copy_field(target: &mut Value, source: &Value, field: &str) {
    let Some(map) = target.as_object_mut() else { return };
    match source.get(field) {
        Some(value) => map.insert(field, value.clone()),
        None => map.remove(field),
    };
}

/// Writes a `-` line for each old value and a `+` line for each new one. Null equals an empty list.
fn write_diff(new: &Value, old: &Value, path: &str, lines: &mut String) {
    let is_empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
    match (new, old) {
        _ if new == old || (is_empty(new) && is_empty(old)) => {}
        (Value::Object(after), Value::Object(before)) => {
            let fields: BTreeSet<&Text> = after.keys().chain(before.keys()).collect();
            for field in fields {
                let path =
                    if path.is_empty() { field.to_string() } else { format!("{path}.{field}") };
                write_diff(&new[field.as_str()], &old[field.as_str()], &path, lines);
            }
        }
        (Value::Array(after), Value::Array(before)) if after.len() == before.len() => {
            for (index, (after, before)) in after.iter().zip(before).enumerate() {
                write_diff(after, before, &format!("{path}[{index}]"), lines);
            }
        }
        _ => {
            for (sign, value) in
                [('-', old), ('+', new)].into_iter().filter(|(_, value)| !value.is_null())
            {
                lines.push_str(&format!("{sign} \t{path}: {value},\n"));
            }
        }
    }
}

/// Checks that `activeDeadlineSeconds` is only set or lowered. Returns false if validation should
/// stop.
fn validate_deadline(new: &Value, old: &Value, errors: &mut Vec<FieldError>) -> bool {
    let path = "spec.activeDeadlineSeconds";
    let before = int(old, "activeDeadlineSeconds");
    let Some(after) = int(new, "activeDeadlineSeconds") else {
        if before.is_some() {
            errors.push(FieldError::invalid(
                path,
                Value::Null,
                "must not update from a positive integer to nil value",
            ));
        }
        return true;
    };
    let max = i64::from(i32::MAX);
    let message = if !(0..=max).contains(&after) {
        format!("must be between 0 and {max}, inclusive")
    } else if before.is_some_and(|before| after > before) {
        "must be less than or equal to previous value".to_owned()
    } else {
        return true;
    };
    errors.push(FieldError::invalid(path, after, message));
    false
}

/// Checks that existing tolerations are unchanged, except for `tolerationSeconds`.
fn validate_tolerations(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let key = |toleration: &Value| {
        ["key", "operator", "value", "effect"].map(|field| text(toleration, field).to_owned())
    };
    let after: BTreeSet<_> = list(new, "tolerations").iter().map(key).collect();
    if !list(old, "tolerations").iter().all(|before| after.contains(&key(before))) {
        errors.push(FieldError::forbidden(
            "spec.tolerations",
            "existing toleration can not be modified except its tolerationSeconds",
        ));
    }
}

fn validate_scheduling_gates(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let before: BTreeSet<&str> =
        list(old, "schedulingGates").iter().map(|gate| text(gate, "name")).collect();
    for (index, gate) in list(new, "schedulingGates")
        .iter()
        .enumerate()
        .filter(|(_, gate)| !before.contains(text(gate, "name")))
    {
        let message = format!(
            "only deletion is allowed, but found new scheduling gate '{}'",
            text(gate, "name")
        );
        errors.push(FieldError::forbidden(format!("spec.schedulingGates[{index}].name"), message));
    }
}

/// Returns true if a container may restart after this exit code. Its rules take precedence, then
/// its own policy, then the Pod's.
fn may_restart(pod_spec: &Value, name: &str, code: i64) -> bool {
    let containers = list(pod_spec, "initContainers").iter().chain(list(pod_spec, "containers"));
    if containers
        .flat_map(|container| list(container, "restartPolicyRules"))
        .any(|rule| rule["action"] == "RestartAllContainers")
    {
        return true;
    }
    let container = list(pod_spec, "containers")
        .iter()
        .find(|container| container["name"] == name)
        .unwrap_or(&Value::Null);
    let matches = |rule: &&Value| {
        let codes = &rule["exitCodes"];
        let listed = list(codes, "values").iter().any(|value| *value == code);
        listed == (codes["operator"] == "In")
    };
    if let Some(rule) = list(container, "restartPolicyRules").iter().find(matches) {
        return rule["action"] == "Restart";
    }
    let policy = Some(text(container, "restartPolicy"))
        .filter(|value| !value.is_empty())
        .unwrap_or(text(pod_spec, "restartPolicy"));
    policy == "Always" || (policy == "OnFailure" && code != 0)
}

/// Validates a status update. The QoS class is immutable, and a container stays terminated unless
/// it may restart.
pub fn validate_status(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    annotations::validate_subresource_update(new, old, errors);
    let (status, before) = (&new["status"], &old["status"]);
    for (index, condition) in list(status, "conditions").iter().enumerate() {
        let kind = text(condition, "type");
        if !SYSTEM_CONDITIONS.contains(&kind) {
            let path = format!("status.conditions[{index}].Type");
            errors.extend(
                names::validate_qualified_name(kind)
                    .into_iter()
                    .map(|message| FieldError::invalid(&path, kind, message)),
            );
        }
    }
    let nominated = text(status, "nominatedNodeName");
    if !nominated.is_empty() && nominated != text(before, "nominatedNodeName") {
        let path = "status.nominatedNodeName";
        errors.extend(
            names::validate_dns_subdomain(nominated)
                .into_iter()
                .map(|message| FieldError::invalid(path, nominated, message)),
        );
    }
    if let Some(generation) = int(status, "observedGeneration").filter(|generation| *generation < 0)
    {
        errors.push(FieldError::invalid(
            "status.observedGeneration",
            generation,
            "must be a non-negative integer",
        ));
    }
    if text(status, "qosClass") != text(before, "qosClass") {
        errors.push(FieldError::invalid(
            "status.qosClass",
            text(status, "qosClass"),
            crate::validation::meta::metadata::IMMUTABLE,
        ));
    }
    for (index, before) in list(before, "containerStatuses").iter().enumerate() {
        let terminated = &before["state"]["terminated"];
        if terminated.is_null()
            || may_restart(
                &old["spec"],
                text(before, "name"),
                terminated["exitCode"].as_i64().unwrap_or(0),
            )
        {
            continue;
        }
        for after in list(status, "containerStatuses") {
            if after["name"] == before["name"] && after["state"]["terminated"].is_null() {
                let path = format!("status.containerStatuses[{index}].state");
                errors.push(FieldError::forbidden(
                    path,
                    "may not be transitioned to non-terminated state",
                ));
            }
        }
    }
    if let Some(first) = list(status, "hostIPs")
        .first()
        .map(|first| text(first, "ip"))
        .filter(|first| *first != text(status, "hostIP"))
    {
        errors.push(FieldError::invalid(
            "status.hostIPs[0].ip",
            first,
            "must be equal to `hostIP`",
        ));
    }
    for field in ["podIPs", "hostIPs"] {
        validate_ips(list(status, field), field, errors);
    }
}

/// Checks that the IPs are valid and that there is at most one per family.
fn validate_ips(ips: &[Value], field: &str, errors: &mut Vec<FieldError>) {
    for (index, item) in ips.iter().enumerate() {
        dns::validate_ip(&item["ip"], &format!("status.{field}[{index}]"), errors);
    }
    let ipv6_count = ips.iter().filter(|item| text(item, "ip").contains(':')).count();
    if ipv6_count > 1 || ips.len() - ipv6_count > 1 {
        let message = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(
            format!("status.{field}"),
            Value::from(ips.to_vec()),
            message,
        ));
    }
}
