//! Validates object metadata: names, labels, annotations, finalizers, owner references and
//! immutable fields (spec/api.md 6.1).

use std::collections::BTreeSet;

use piecework_json::{Map, Value, json};

use super::fields::{entries, list, text};
use crate::{kind::Kind, meta, names, status::FieldError};

/// Fields of an owner reference in the order of upstream's type.
const OWNER_ORDER: &[&str] =
    &["apiVersion", "kind", "name", "uid", "controller", "blockOwnerDeletion"];

/// Maximum total size of annotation keys and values.
pub const MAX_ANNOTATIONS_BYTES: usize = 256 * 1024;
/// Finalizer names that need no domain.
const STANDARD_FINALIZERS: &[&str] = &["orphan", "foregroundDeletion", "kubernetes"];
const NEEDS_DOMAIN: &str = "name is neither a standard finalizer name nor is it fully qualified";
/// Error detail for a change to an immutable field.
pub const IMMUTABLE: &str = "field is immutable";

/// Validates metadata, skipping fields that are unchanged from `old`.
pub fn validate(kind: &Kind, object: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let (metadata, before) = (&object["metadata"], old.map(|old| &old["metadata"]));
    let is_new = |fields: &[&str]| {
        before.is_none_or(|before| fields.iter().any(|field| metadata[field] != before[field]))
    };
    if is_new(&["name", "generateName", "namespace"]) {
        validate_identity(kind, object, errors);
    }
    if is_new(&["labels", "annotations"]) {
        validate_labels_and_annotations(metadata, "metadata", errors);
    }
    if is_new(&["ownerReferences"]) {
        validate_owner_references(metadata, errors);
    }
    if is_new(&["finalizers"]) {
        validate_finalizers(kind, metadata, errors);
    }
}

fn validate_identity(kind: &Kind, object: &Value, errors: &mut Vec<FieldError>) {
    let name_rule = kind.strategy.validate_name;
    let name = meta::name(object);
    let base = text(&object["metadata"], "generateName");
    if !base.is_empty() {
        errors.extend(
            names::validate_prefix(base, name_rule)
                .into_iter()
                .map(|message| FieldError::invalid("metadata.generateName", base, message)),
        );
    }
    if name.is_empty() {
        errors.push(FieldError::required("metadata.name", "name or generateName is required"));
    } else {
        errors.extend(
            name_rule(name)
                .into_iter()
                .map(|message| FieldError::invalid("metadata.name", name, message)),
        );
    }
    let namespace = meta::namespace(object);
    match (kind.is_namespaced(), namespace) {
        (true, "") => errors.push(FieldError::required("metadata.namespace", "")),
        (true, _) => {
            errors.extend(
                names::validate_dns_label(namespace)
                    .into_iter()
                    .map(|message| FieldError::invalid("metadata.namespace", namespace, message)),
            );
        }
        (false, "") => {}
        (false, _) => {
            errors.push(FieldError::forbidden("metadata.namespace", "not allowed on this type"))
        }
    }
}

/// Validates the labels and annotations of an object or template.
pub fn validate_labels_and_annotations(metadata: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if let Some(label_map) = metadata.get("labels") {
        validate_labels(label_map, &[path, ".labels"].concat(), errors);
    }
    let Some(annotations) = metadata.get("annotations") else { return };
    let path = [path, ".annotations"].concat();
    let mut bytes = 0;
    for (key, value) in entries(annotations) {
        // Annotation keys may be upper case anywhere, also in the prefix.
        errors.extend(
            names::validate_qualified_name(&key.to_lowercase())
                .into_iter()
                .map(|message| FieldError::invalid(&path, key.as_str(), message)),
        );
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > MAX_ANNOTATIONS_BYTES {
        errors.push(FieldError::too_long(&path, MAX_ANNOTATIONS_BYTES));
    }
}

/// Validates label keys and values.
pub fn validate_labels(labels: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (key, value) in entries(labels) {
        errors.extend(
            names::validate_qualified_name(key)
                .into_iter()
                .map(|message| FieldError::invalid(path, key.as_str(), message)),
        );
        let value = value.as_str().unwrap_or_default();
        errors.extend(
            names::validate_label_value(value)
                .into_iter()
                .map(|message| FieldError::invalid(path, value, message)),
        );
    }
}

/// Checks that owner references are complete and name at most one controller.
pub fn validate_owner_references(metadata: &Value, errors: &mut Vec<FieldError>) {
    let mut first_controller: Option<String> = None;
    // Upstream omits the index from this path.
    let path = "metadata.ownerReferences";
    let mut reported = false;
    for owner in list(metadata, "ownerReferences") {
        let group_version = text(owner, "apiVersion");
        let version = group_version.split_once('/').map_or(group_version, |(_, version)| version);
        if version.is_empty() || version.contains('/') {
            errors.push(FieldError::invalid(
                format!("{path}.apiVersion"),
                group_version,
                "version must not be empty",
            ));
        }
        for field in
            ["kind", "name", "uid"].into_iter().filter(|field| text(owner, field).is_empty())
        {
            errors.push(FieldError::invalid(format!("{path}.{field}"), "", "must not be empty"));
        }
        if (text(owner, "apiVersion"), text(owner, "kind")) == ("v1", "Event") {
            let message = "/v1, Kind=Event is disallowed from being an owner";
            errors.push(
                FieldError::invalid(path, "", message).with_ordered_value(owner, OWNER_ORDER),
            );
        }
        if owner["controller"] == true {
            let controller = format!("{}/{}", text(owner, "kind"), text(owner, "name"));
            if let Some(first) = &first_controller {
                // Report this once, since the error includes all references.
                if std::mem::replace(&mut reported, true) {
                    continue;
                }
                let detail = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in \
                     references for {first} and {controller}"
                );
                errors.push(
                    FieldError::invalid(path, "", detail)
                        .with_ordered_value(&metadata["ownerReferences"], OWNER_ORDER),
                );
            } else {
                first_controller = Some(controller);
            }
        }
    }
}

fn validate_finalizers(kind: &Kind, metadata: &Value, errors: &mut Vec<FieldError>) {
    let finalizers: Vec<&str> =
        list(metadata, "finalizers").iter().filter_map(Value::as_str).collect();
    // Upstream checks twice, under two paths: the form of all names first, then which of them need
    // a domain.
    for name in &finalizers {
        errors.extend(
            names::validate_qualified_name(name)
                .into_iter()
                .map(|message| FieldError::invalid("metadata.finalizers", *name, message)),
        );
    }
    if finalizers.contains(&"orphan") && finalizers.contains(&"foregroundDeletion") {
        errors.push(FieldError::invalid(
            "metadata.finalizers",
            json!(finalizers),
            "finalizer orphan and foregroundDeletion cannot be both set",
        ));
    }
    if kind.custom().is_some() {
        return;
    }
    for (index, name) in finalizers.iter().enumerate().filter(|(_, name)| needs_domain(name)) {
        errors.push(FieldError::invalid(
            format!("metadata.finalizers[{index}]"),
            *name,
            NEEDS_DOMAIN,
        ));
    }
}

/// Checks that a finalizer is a qualified name and has a domain unless it is a standard one.
pub fn validate_finalizer_name(name: &str, path: &str) -> Vec<FieldError> {
    let mut messages = names::validate_qualified_name(name);
    if needs_domain(name) {
        messages.push(NEEDS_DOMAIN.into());
    }
    messages.into_iter().map(|message| FieldError::invalid(path, name, message)).collect()
}

/// Returns a warning for each new finalizer without a domain, which only custom objects may have.
pub fn warn_about_finalizers(new: &Value, old: &Value) -> Vec<String> {
    let before = BTreeSet::from_iter(meta::finalizers(old));
    let warn = |name| {
        format!(
            "metadata.finalizers: {name:?}: prefer a domain-qualified finalizer name to avoid \
             accidental conflicts with other finalizer writers"
        )
    };
    let added = meta::finalizers(new).into_iter().filter(|name| !before.contains(name));
    added.filter(|name| needs_domain(name)).map(warn).collect()
}

fn needs_domain(finalizer: &str) -> bool {
    !finalizer.contains('/') && !STANDARD_FINALIZERS.contains(&finalizer)
}

/// Validates metadata changes on update.
pub fn validate_update(kind: &Kind, new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let new_metadata = &new["metadata"];
    let old_metadata = &old["metadata"];
    if !kind.unconditional_update && meta::resource_version(new).is_empty() {
        // Upstream prints the missing version as a number (spec/api.md 6.2).
        let kind = crate::status::FieldErrorKind::Invalid;
        errors.push(FieldError {
            kind,
            path: "metadata.resourceVersion".into(),
            value: None,
            detail: "0: must be specified for an update".into(),
        });
    }
    for field in [
        "name",
        "namespace",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        check_immutable(new_metadata, old_metadata, "metadata", field, errors);
    }
    if meta::is_deleting(old) {
        let before = BTreeSet::from_iter(meta::finalizers(old));
        let mut added: Vec<String> = meta::finalizers(new)
            .into_iter()
            .filter(|f| !before.contains(f))
            .map(|finalizer| format!("{finalizer:?}"))
            .collect();
        if !added.is_empty() {
            added.sort();
            let list = added.join(", ");
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new \
                 finalizers []string{{{list}}}"
            );
            errors.push(FieldError::forbidden("metadata.finalizers", detail));
        }
    }
}

/// Reports a field whose value differs; absent and null are the same.
pub fn check_immutable(
    new: &Value,
    old: &Value,
    path: &str,
    field: &str,
    errors: &mut Vec<FieldError>,
) {
    if new[field] != old[field] {
        errors.push(FieldError::invalid(format!("{path}.{field}"), new[field].clone(), IMMUTABLE));
    }
}

/// Validates a label selector's operators, keys and values.
pub fn validate_selector(selector: &Value, path: &str, errors: &mut Vec<FieldError>) {
    validate_labels(&selector["matchLabels"], &format!("{path}.matchLabels"), errors);
    for (index, expression) in list(selector, "matchExpressions").iter().enumerate() {
        let path = format!("{path}.matchExpressions[{index}]");
        let count = list(expression, "values").len();
        match text(expression, "operator") {
            "In" | "NotIn" if count == 0 => {
                errors.push(FieldError::required(
                    format!("{path}.values"),
                    "must be specified when `operator` is 'In' or 'NotIn'",
                ));
            }
            "Exists" | "DoesNotExist" if count > 0 => {
                errors.push(FieldError::forbidden(
                    format!("{path}.values"),
                    "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
                ));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.push(FieldError::invalid(
                format!("{path}.operator"),
                other,
                "not a valid selector operator",
            )),
        }
        let key = text(expression, "key");
        errors.extend(
            names::validate_qualified_name(key)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.key"), key, message)),
        );
        for (value_index, value) in list(expression, "values").iter().enumerate() {
            let value = value.as_str().unwrap_or_default();
            errors.extend(names::validate_label_value(value).into_iter().map(|message| {
                FieldError::invalid(format!("{path}.values[{value_index}]"), value, message)
            }));
        }
    }
}

/// Returns the label map, if any.
pub fn get_labels(metadata: &Value) -> Option<&Map> {
    metadata["labels"].as_object()
}
