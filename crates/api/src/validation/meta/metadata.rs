//! Rules of object metadata (spec/api.md 6.1): names, labels, annotations, finalizers, owner references, and what may not change.
//!
//! In: the new object (and the stored one). Out: field errors. Never: a rule of one kind's spec.

use super::fields::{entries, list, text};
use crate::{kind::Kind, meta, names, status::FieldError};
use piecework_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Fields of an owner reference in the order of upstream's type.
const OWNER_ORDER: &[&str] = &["apiVersion", "kind", "name", "uid", "controller", "blockOwnerDeletion"];

/// All keys and values of the annotations together, in bytes.
pub const ANNOTATIONS_BYTES: usize = 256 * 1024;
/// Finalizer names that need no domain.
const STANDARD_FINALIZERS: &[&str] = &["orphan", "foregroundDeletion", "kubernetes"];
const NEEDS_DOMAIN: &str = "name is neither a standard finalizer name nor is it fully qualified";
/// The detail of every refused change of an immutable field.
pub const IMMUTABLE: &str = "field is immutable";

/// Rules of one object on its own. What is as in `old` has passed them before.
pub fn create(kind: &Kind, object: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let (metadata, before) = (&object["metadata"], old.map(|old| &old["metadata"]));
    let is_new = |fields: &[&str]| before.is_none_or(|before| fields.iter().any(|field| metadata[field] != before[field]));
    if is_new(&["name", "generateName", "namespace"]) {
        identity(kind, object, errors);
    }
    if is_new(&["labels", "annotations"]) {
        labels_and_annotations(metadata, "metadata", errors);
    }
    if is_new(&["ownerReferences"]) {
        owner_references(metadata, errors);
    }
    if is_new(&["finalizers"]) {
        finalizers(metadata, errors);
    }
}

fn identity(kind: &Kind, object: &Value, errors: &mut Vec<FieldError>) {
    let name_rule = kind.strategy.validate_name;
    let (name, base) = (meta::name(object), text(&object["metadata"], "generateName"));
    if !base.is_empty() {
        // A base may end in '-': the generated part follows.
        let mut probe = base.to_owned();
        if probe.len() > 1 && probe.ends_with('-') {
            probe.pop();
            probe.pop();
            probe.push('a');
        }
        errors.extend(name_rule(&probe).into_iter().map(|why| FieldError::invalid("metadata.generateName", base, why)));
    }
    if name.is_empty() {
        errors.push(FieldError::required("metadata.name", "name or generateName is required"));
    } else {
        errors.extend(name_rule(name).into_iter().map(|why| FieldError::invalid("metadata.name", name, why)));
    }
    let namespace = meta::namespace(object);
    match (kind.namespaced(), namespace) {
        (true, "") => errors.push(FieldError::required("metadata.namespace", "")),
        (true, _) => {
            errors.extend(names::dns_label(namespace).into_iter().map(|why| FieldError::invalid("metadata.namespace", namespace, why)));
        }
        (false, "") => {}
        (false, _) => errors.push(FieldError::forbidden("metadata.namespace", "not allowed on this type")),
    }
}

/// Labels and annotations of an object or a template.
pub fn labels_and_annotations(metadata: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if let Some(given) = metadata.get("labels") {
        labels(given, &[path, ".labels"].concat(), errors);
    }
    let Some(annotations) = metadata.get("annotations") else { return };
    let path = [path, ".annotations"].concat();
    let mut bytes = 0;
    for (key, value) in entries(annotations) {
        // Annotation keys may be upper case anywhere, also in the prefix.
        errors.extend(names::qualified_name(&key.to_lowercase()).into_iter().map(|why| FieldError::invalid(&path, key.as_str(), why)));
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > ANNOTATIONS_BYTES {
        errors.push(FieldError::too_long(&path, ANNOTATIONS_BYTES));
    }
}

/// A map of labels: qualified keys, short values.
pub fn labels(labels: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (key, value) in entries(labels) {
        errors.extend(names::qualified_name(key).into_iter().map(|why| FieldError::invalid(path, key.as_str(), why)));
        let value = value.as_str().unwrap_or_default();
        errors.extend(names::label_value(value).into_iter().map(|why| FieldError::invalid(path, value, why)));
    }
}

fn owner_references(metadata: &Value, errors: &mut Vec<FieldError>) {
    let mut first_controller: Option<String> = None;
    // Upstream does not say which of the references it was.
    let path = "metadata.ownerReferences";
    let mut told = false;
    for owner in list(metadata, "ownerReferences") {
        let group_version = text(owner, "apiVersion");
        let version = group_version.split_once('/').map_or(group_version, |(_, version)| version);
        if version.is_empty() || version.contains('/') {
            errors.push(FieldError::invalid(format!("{path}.apiVersion"), group_version, "version must not be empty"));
        }
        for field in ["kind", "name", "uid"].into_iter().filter(|field| text(owner, field).is_empty()) {
            errors.push(FieldError::invalid(format!("{path}.{field}"), "", "must not be empty"));
        }
        if (text(owner, "apiVersion"), text(owner, "kind")) == ("v1", "Event") {
            let why = "/v1, Kind=Event is disallowed from being an owner";
            errors.push(FieldError::invalid(path, "", why).showing_fields(owner, OWNER_ORDER));
        }
        if owner["controller"] == true {
            let controller = format!("{}/{}", text(owner, "kind"), text(owner, "name"));
            if let Some(first) = &first_controller {
                // The first two say enough: the error holds all references.
                if std::mem::replace(&mut told, true) {
                    continue;
                }
                let detail = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {controller}"
                );
                errors.push(FieldError::invalid(path, "", detail).showing_fields(&metadata["ownerReferences"], OWNER_ORDER));
            } else {
                first_controller = Some(controller);
            }
        }
    }
}

fn finalizers(metadata: &Value, errors: &mut Vec<FieldError>) {
    let all: Vec<&str> = list(metadata, "finalizers").iter().filter_map(Value::as_str).collect();
    // Upstream checks twice, under two paths: the form of all names first, then which of them need a domain.
    for name in &all {
        errors.extend(names::qualified_name(name).into_iter().map(|why| FieldError::invalid("metadata.finalizers", *name, why)));
    }
    if all.contains(&"orphan") && all.contains(&"foregroundDeletion") {
        errors.push(FieldError::invalid("metadata.finalizers", json!(all), "finalizer orphan and foregroundDeletion cannot be both set"));
    }
    for (index, name) in all.iter().enumerate().filter(|(_, name)| needs_domain(name)) {
        errors.push(FieldError::invalid(format!("metadata.finalizers[{index}]"), *name, NEEDS_DOMAIN));
    }
}

/// One finalizer: a qualified name, and with a domain unless it is a standard one.
pub fn finalizer_name(name: &str, path: &str) -> Vec<FieldError> {
    let mut wrong = names::qualified_name(name);
    if needs_domain(name) {
        wrong.push(NEEDS_DOMAIN.into());
    }
    wrong.into_iter().map(|why| FieldError::invalid(path, name, why)).collect()
}

fn needs_domain(finalizer: &str) -> bool {
    !finalizer.contains('/') && !STANDARD_FINALIZERS.contains(&finalizer)
}

/// What an update may not change.
pub fn update(kind: &Kind, new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let (new_metadata, old_metadata) = (&new["metadata"], &old["metadata"]);
    if !kind.unconditional_update && meta::resource_version(new).is_empty() {
        // Upstream prints the missing version as a number, not as a text (spec/api.md 6.2).
        let kind = crate::status::FieldErrorKind::Invalid;
        errors.push(FieldError {
            kind,
            path: "metadata.resourceVersion".into(),
            value: None,
            detail: "0x0: must be specified for an update".into(),
        });
    }
    for field in ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        immutable(new_metadata, old_metadata, "metadata", field, errors);
    }
    if meta::deleting(old) {
        let before = BTreeSet::from_iter(meta::finalizers(old));
        let mut added: Vec<String> =
            meta::finalizers(new).into_iter().filter(|f| !before.contains(f)).map(|finalizer| format!("{finalizer:?}")).collect();
        if !added.is_empty() {
            added.sort();
            let list = added.join(", ");
            let detail = format!("no new finalizers can be added if the object is being deleted, found new finalizers []string{{{list}}}");
            errors.push(FieldError::forbidden("metadata.finalizers", detail));
        }
    }
}

/// Reports a field whose value differs; absent and null are the same.
pub fn immutable(new: &Value, old: &Value, path: &str, field: &str, errors: &mut Vec<FieldError>) {
    if new[field] != old[field] {
        errors.push(FieldError::invalid(format!("{path}.{field}"), new[field].clone(), IMMUTABLE));
    }
}

/// A label selector in object form: operators, keys and values.
pub fn selector(selector: &Value, path: &str, errors: &mut Vec<FieldError>) {
    labels(&selector["matchLabels"], &format!("{path}.matchLabels"), errors);
    for (index, expression) in list(selector, "matchExpressions").iter().enumerate() {
        let path = format!("{path}.matchExpressions[{index}]");
        let count = list(expression, "values").len();
        match text(expression, "operator") {
            "In" | "NotIn" if count == 0 => {
                errors.push(FieldError::required(format!("{path}.values"), "must be specified when `operator` is 'In' or 'NotIn'"));
            }
            "Exists" | "DoesNotExist" if count > 0 => {
                errors.push(FieldError::forbidden(
                    format!("{path}.values"),
                    "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
                ));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.push(FieldError::invalid(format!("{path}.operator"), other, "not a valid selector operator")),
        }
        let key = text(expression, "key");
        errors.extend(names::qualified_name(key).into_iter().map(|why| FieldError::invalid(format!("{path}.key"), key, why)));
        for (at, value) in list(expression, "values").iter().enumerate() {
            let value = value.as_str().unwrap_or_default();
            errors.extend(names::label_value(value).into_iter().map(|why| FieldError::invalid(format!("{path}.values[{at}]"), value, why)));
        }
    }
}

/// Labels as a map, or none.
pub fn labels_of(metadata: &Value) -> Option<&Map> {
    metadata["labels"].as_object()
}
