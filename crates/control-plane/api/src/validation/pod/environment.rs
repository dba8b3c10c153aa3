//! Validates a container's `env` and `envFrom` (spec/jobs.md 9.10). The node agent checks that
//! referenced objects exist.

use piecework_json::Value;

use crate::{
    names, quantity,
    status::FieldError,
    validation::{
        meta::fields::{check_format, is_present, list, text},
        volume_source::validate_relative_path,
    },
};

/// Pod fields available as variables, in addition to individual labels and annotations.
const POD_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// Other recognized field paths. Whether they are allowed depends on where they are referenced.
const KNOWN_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "spec.host",
    "spec.restartPolicy",
    "spec.schedulerName",
    "status.phase",
];
const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const SOURCES: &[&str] =
    &["fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef"];
/// Allowed divisors for byte resources.
const BYTE_DIVISORS: &[&str] =
    &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

/// Validates `env` and `envFrom`.
pub fn validate(container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (index, variable) in list(container, "env").iter().enumerate() {
        let path = format!("{path}.env[{index}]");
        let name = text(variable, "name");
        if name.is_empty() {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        } else {
            errors.extend(
                names::validate_env_var_name(name)
                    .into_iter()
                    .map(|message| FieldError::invalid(format!("{path}.name"), name, message)),
            );
        }
        if is_present(variable, "valueFrom") {
            validate_value_from(variable, &format!("{path}.valueFrom"), errors);
        }
    }
    let list_path = format!("{path}.envFrom");
    for (index, from) in list(container, "envFrom").iter().enumerate() {
        let path = format!("{list_path}[{index}]");
        let prefix = text(from, "prefix");
        if !prefix.is_empty() {
            errors.extend(
                names::validate_env_var_name(prefix)
                    .into_iter()
                    .map(|message| FieldError::invalid(format!("{path}.prefix"), prefix, message)),
            );
        }
        let sources: Vec<&str> = ["configMapRef", "secretRef"]
            .into_iter()
            .filter(|field| is_present(from, field))
            .collect();
        for field in &sources {
            let (name, path) = (text(&from[*field], "name"), format!("{path}.{field}.name"));
            if name.is_empty() {
                errors.push(FieldError::required(path, ""));
            } else {
                errors.extend(
                    names::validate_dns_subdomain(name)
                        .into_iter()
                        .map(|message| FieldError::invalid(&path, name, message)),
                );
            }
        }
        // Upstream omits the list index here.
        match sources.len() {
            0 => errors.push(FieldError::invalid(
                &list_path,
                "",
                "must specify one of: `configMapRef` or `secretRef`",
            )),
            1 => {}
            _ => errors.push(FieldError::invalid(
                &list_path,
                "",
                "may not have more than one field specified at a time",
            )),
        }
    }
}

fn validate_value_from(variable: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let from = &variable["valueFrom"];
    let sources: Vec<&str> =
        SOURCES.iter().copied().filter(|field| is_present(from, field)).collect();
    for field in &sources {
        let reference = &from[*field];
        let path = format!("{path}.{field}");
        match *field {
            "fieldRef" => validate_field_ref(reference, POD_FIELDS, &path, errors),
            "resourceFieldRef" => validate_resource_ref(reference, false, &path, errors),
            "configMapKeyRef" | "secretKeyRef" => validate_key_ref(reference, &path, errors),
            _ => {}
        }
    }
    if sources.is_empty() {
        errors.push(FieldError::invalid(
            path,
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or \
             `secretKeyRef`",
        ));
    } else if !text(variable, "value").is_empty() {
        errors.push(FieldError::invalid(
            path,
            "",
            "may not be specified when `value` is not empty",
        ));
    } else if sources.len() > 1 {
        errors.push(FieldError::invalid(
            path,
            "",
            "may not have more than one field specified at a time",
        ));
    }
}

/// Validates every `fileKeyRef` of a Pod spec: each names a key in a file of an `emptyDir` volume.
pub fn validate_file_references(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["containers", "initContainers", "ephemeralContainers"] {
        for (index, container) in list(spec, field).iter().enumerate() {
            let references =
                list(container, "env").iter().map(|variable| &variable["valueFrom"]["fileKeyRef"]);
            for (position, reference) in
                references.enumerate().filter(|(_, reference)| !reference.is_null())
            {
                validate_file_reference(
                    spec,
                    reference,
                    &format!("{path}.{field}[{index}].env[{position}].valueFrom.fileKeyRef"),
                    errors,
                );
            }
        }
    }
}

fn validate_file_reference(
    spec: &Value,
    reference: &Value,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for field in
        ["key", "volumeName", "path"].into_iter().filter(|field| text(reference, field).is_empty())
    {
        errors.push(FieldError::required(format!("{path}.{field}"), ""));
    }
    check_format(reference, path, "key", names::validate_env_var_name, errors);
    errors.extend(validate_relative_path(text(reference, "path"), &format!("{path}.path")));
    let name = text(reference, "volumeName");
    if !name.is_empty()
        && !list(spec, "volumes")
            .iter()
            .any(|volume| text(volume, "name") == name && is_present(volume, "emptyDir"))
    {
        errors.push(FieldError::invalid(
            format!("{path}.volumeName"),
            name,
            "must name an emptyDir volume of the Pod",
        ));
    }
}

fn validate_key_ref(reference: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let name = text(reference, "name");
    let key = text(reference, "key");
    errors.extend(
        names::validate_dns_subdomain(name)
            .into_iter()
            .map(|message| FieldError::invalid(format!("{path}.name"), name, message)),
    );
    if key.is_empty() {
        errors.push(FieldError::required(format!("{path}.key"), ""));
    } else {
        errors.extend(
            names::validate_config_key(key)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.key"), key, message)),
        );
    }
}

/// Validates a `fieldRef` to one of `fields`, or to a single label or annotation.
pub(super) fn validate_field_ref(
    reference: &Value,
    fields: &[&str],
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let version = text(reference, "apiVersion");
    let field = text(reference, "fieldPath");
    let field_path = format!("{path}.fieldPath");
    if field.is_empty() {
        errors.push(FieldError::required(field_path, ""));
        return;
    }
    let subscript = field
        .strip_suffix("']")
        .and_then(|start| start.split_once("['"))
        .filter(|(map, _)| !map.is_empty());
    let unknown = match (version, subscript) {
        ("" | "v1", Some(("metadata.labels" | "metadata.annotations", _))) => None,
        ("" | "v1", Some(_)) => Some(format!("field label does not support subscript: {field}")),
        ("" | "v1", None) if POD_FIELDS.contains(&field) || KNOWN_FIELDS.contains(&field) => None,
        ("" | "v1", None) => Some(format!("field label not supported: {field}")),
        (other, _) => Some(format!("unsupported pod version: {other}")),
    };
    if let Some(message) = unknown {
        errors.push(FieldError::invalid(
            field_path,
            field,
            format!("error converting fieldPath: {message}"),
        ));
    } else if let Some((map, key)) = subscript {
        // Annotation keys may be upper case anywhere, also in the prefix.
        let key = if map == "metadata.annotations" { key.to_lowercase() } else { key.to_owned() };
        errors.extend(
            names::validate_qualified_name(&key)
                .into_iter()
                .map(|message| FieldError::invalid(path, key.as_str(), message)),
        );
    } else if !fields.contains(&field) {
        errors.push(FieldError::not_supported(field_path, field, fields));
    }
}

/// Validates a `resourceFieldRef`. In a volume, `containerName` is required.
pub(super) fn validate_resource_ref(
    reference: &Value,
    in_volume: bool,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let name = text(reference, "resource");
    let is_huge_pages =
        name.starts_with("limits.hugepages-") || name.starts_with("requests.hugepages-");
    if in_volume && text(reference, "containerName").is_empty() {
        errors.push(FieldError::required(format!("{path}.containerName"), ""));
    } else if name.is_empty() {
        errors.push(FieldError::required(format!("{path}.resource"), ""));
    } else if !RESOURCES.contains(&name) && !is_huge_pages {
        errors.push(FieldError::not_supported(format!("{path}.resource"), name, RESOURCES));
    }
    let divisor = quantity::canonicalize(text(reference, "divisor")).unwrap_or_default();
    let (allowed, resource_label): (&[&str], _) =
        match name.split_once('.').map(|(_, resource)| resource) {
            Some("cpu") => (&["1m", "1"], "cpu"),
            Some("memory") => (BYTE_DIVISORS, "memory"),
            Some("ephemeral-storage") => (BYTE_DIVISORS, "local ephemeral storage"),
            _ if is_huge_pages => (BYTE_DIVISORS, "hugepages"),
            _ => return,
        };
    if !matches!(divisor.as_str(), "" | "0") && !allowed.contains(&divisor.as_str()) {
        let values =
            if resource_label == "cpu" { "1m and 1".to_owned() } else { allowed.join(", ") };
        errors.push(FieldError::invalid(
            format!("{path}.divisor"),
            name,
            format!(
                "only divisor's values {values} are supported with the {resource_label} resource"
            ),
        ));
    }
}
