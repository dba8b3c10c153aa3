//! Rules of claims, volumes and storage classes (API reference; upstream's validation).
//!
//! In: the object, on update also the stored one. Out: field errors. Never: a look at the other objects.

use super::{
    meta::{
        fields::{entries, list, one_of, present, shaped, text},
        metadata::{self, IMMUTABLE},
    },
    pod::placement,
};
use crate::{
    admission::storage_class::{OLD_CLASS, named},
    names,
    quantity::Quantity,
    status::FieldError,
};
use piecework_json::{Value, json};

const MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];
/// Those that a volume made for a class can have.
const CLASS_POLICIES: &[&str] = &["Delete", "Retain"];

/// Most parameters of a class, and most bytes of their names and values together.
const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETER_BYTES: usize = 256 * 1024;

/// A claim.
pub fn claim(claim: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &claim["spec"];
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required("spec.accessModes", "at least 1 access mode is required"));
    }
    metadata::selector(&spec["selector"], "spec.selector", errors);
    access_modes(spec, errors);
    match &spec["resources"]["requests"]["storage"] {
        Value::Null => errors.push(FieldError::required("spec.resources[storage]", "")),
        amount => positive(amount, "spec.resources[storage]", errors),
    }
    shaped(spec, "spec", "storageClassName", names::dns_subdomain, errors);
    one_of(spec, "spec", "volumeMode", &["Block", "Filesystem"], errors);
    if let Some(old) = old.filter(|old| old["spec"].is_object() && spec.is_object()) {
        claim_update(claim, old, errors);
    }
}

/// What of a claim may still change: what is filled in later, and of a bound one how much it asks for (whether it gets more, admission
/// says).
fn claim_update(claim: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let spec = &claim["spec"];
    same_class(claim, old, errors);
    let mut expected = old["spec"].clone();
    for field in ["volumeName", "storageClassName"] {
        if text(&expected, field).is_empty() && (field == "volumeName" || expected[field].is_null()) {
            expected[field] = spec[field].clone();
        }
    }
    let mut given = spec.clone();
    if claim["status"]["phase"] == "Bound" && !given["resources"]["requests"]["storage"].is_null() {
        given["resources"]["requests"]["storage"] = old["spec"]["resources"]["requests"]["storage"].clone();
    }
    for value in [&mut expected, &mut given] {
        if let Some(map) = value.as_object_mut() {
            map.retain(|_, value| !value.is_null());
        }
    }
    if expected != given {
        let why = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.push(FieldError::forbidden("spec", why));
    }
    let amount = |value: &Value| value.as_str().and_then(|text| Quantity::parse(text).ok()).unwrap_or_default();
    let asked = amount(&spec["resources"]["requests"]["storage"]);
    if asked < amount(&old["spec"]["resources"]["requests"]["storage"]) && asked <= amount(&old["status"]["capacity"]["storage"]) {
        errors.push(FieldError::forbidden("spec.resources.requests.storage", "field can not be less than status.capacity"));
    }
    same_mode(spec, &old["spec"], errors);
}

/// Quotas count by the class, so the old annotation for it may change only if the class stays.
pub fn same_class(claim: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let old_class = |claim: &Value| claim["metadata"]["annotations"][OLD_CLASS].clone();
    if old_class(claim) != old_class(old) && named(claim) != named(old) {
        errors.push(FieldError::invalid(format!("metadata.annotations[{OLD_CLASS}]"), old_class(claim), IMMUTABLE));
    }
}

/// Upstream leaves out where the field is.
fn same_mode(spec: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    if spec["volumeMode"] != old["volumeMode"] {
        errors.push(FieldError::invalid("volumeMode", spec["volumeMode"].clone(), IMMUTABLE));
    }
}

/// A volume.
pub fn volume(volume: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &volume["spec"];
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required("spec.accessModes", ""));
    }
    access_modes(spec, errors);
    let capacity = &spec["capacity"];
    if entries(capacity).next().is_none() {
        errors.push(FieldError::required("spec.capacity", ""));
    }
    if capacity["storage"].is_null() || entries(capacity).count() > 1 {
        errors.push(FieldError::not_supported("spec.capacity", capacity.clone(), &["storage"]));
    }
    for (name, amount) in entries(capacity) {
        positive(amount, &format!("spec.capacity[{name}]"), errors);
    }
    one_of(spec, "spec", "persistentVolumeReclaimPolicy", POLICIES, errors);
    node_affinity(&spec["nodeAffinity"], errors);
    let sources: Vec<_> = entries(spec).filter(|(name, value)| !value.is_null() && is_source(name)).map(|(name, _)| name).collect();
    if sources.is_empty() {
        errors.push(FieldError::required("spec", "must specify a volume type"));
    }
    for extra in sources.iter().skip(1) {
        errors.push(FieldError::forbidden(format!("spec.{extra}"), "may not specify more than 1 volume type"));
    }
    for source in ["hostPath", "local"] {
        if present(spec, source) {
            path(&spec[source], &format!("spec.{source}"), errors);
        }
    }
    if present(spec, "local") && spec["nodeAffinity"].is_null() {
        errors.push(FieldError::required("spec.nodeAffinity", "Local volume requires node affinity"));
    }
    if present(spec, "hostPath") {
        one_of(&spec["hostPath"], "spec.hostPath", "type", crate::validation::pod::volume::HOST_PATH_TYPES, errors);
    }
    if spec["persistentVolumeReclaimPolicy"] == "Recycle" && root(text(&spec["hostPath"], "path")) {
        errors.push(FieldError::forbidden("spec.persistentVolumeReclaimPolicy", "may not be 'recycle' for a hostPath mount of '/'"));
    }
    shaped(spec, "spec", "storageClassName", names::dns_subdomain, errors);
    one_of(spec, "spec", "volumeMode", &["Block", "Filesystem"], errors);
    if let Some(old) = old {
        let source = |spec: &Value| {
            entries(spec).filter(|(name, value)| !value.is_null() && is_source(name)).map(|(n, v)| json!([n, v])).collect::<Vec<_>>()
        };
        if source(spec) != source(&old["spec"]) {
            errors.push(FieldError::forbidden("spec.persistentvolumesource", "spec.persistentvolumesource is immutable after creation"));
        }
        same_mode(spec, &old["spec"], errors);
        if present(&old["spec"], "nodeAffinity") && spec["nodeAffinity"] != old["spec"]["nodeAffinity"] {
            let why = format!("{IMMUTABLE}, except for updating from beta label to GA");
            errors.push(FieldError::invalid("nodeAffinity", spec["nodeAffinity"].clone(), why));
        }
    }
}

/// From which nodes a volume can be reached.
fn node_affinity(affinity: &Value, errors: &mut Vec<FieldError>) {
    const PATH: &str = "spec.nodeAffinity.required";
    if affinity.is_null() {
        return;
    }
    let terms = list(&affinity["required"], "nodeSelectorTerms");
    if affinity["required"].is_null() {
        errors.push(FieldError::required(PATH, "must specify required node constraints"));
    } else if terms.is_empty() {
        errors.push(FieldError::required(format!("{PATH}.nodeSelectorTerms"), "must have at least one node selector term"));
    }
    for (index, term) in terms.iter().enumerate() {
        placement::node_term(term, true, &format!("{PATH}.nodeSelectorTerms[{index}]"), errors);
    }
}

/// A storage class. Where nothing of it exists here, it is said here: the table of refusals is about specs.
pub fn class(class: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let provisioner = text(class, "provisioner");
    if provisioner.is_empty() {
        errors.push(FieldError::required("provisioner", ""));
    } else {
        let wrong = names::qualified_name(&provisioner.to_lowercase());
        errors.extend(wrong.into_iter().map(|why| FieldError::invalid("provisioner", provisioner, why)));
    }
    let parameters = entries(&class["parameters"]);
    let (count, bytes) =
        parameters.fold((0, 0), |(count, bytes), (key, value)| (count + 1, bytes + key.len() + value.as_str().map_or(0, str::len)));
    if count > MAX_PARAMETERS {
        errors.push(FieldError::too_long("parameters", MAX_PARAMETERS));
    } else if bytes > MAX_PARAMETER_BYTES {
        errors.push(FieldError::too_long("parameters", MAX_PARAMETER_BYTES));
    }
    one_of(class, "", "reclaimPolicy", CLASS_POLICIES, errors);
    one_of(class, "", "volumeBindingMode", &["Immediate", "WaitForFirstConsumer"], errors);
    let refused = [
        (class["allowVolumeExpansion"] == true, "allowVolumeExpansion", "piecework does not resize volumes"),
        (!list(class, "mountOptions").is_empty(), "mountOptions", "piecework does not take mount options"),
        (!list(class, "allowedTopologies").is_empty(), "allowedTopologies", "piecework makes volumes on its own machine only"),
    ];
    errors.extend(refused.into_iter().filter(|(used, ..)| *used).map(|(_, field, why)| FieldError::forbidden(field, why)));
    if let Some(old) = old {
        for field in ["parameters", "provisioner", "reclaimPolicy"] {
            if class[field] != old[field] {
                errors.push(FieldError::forbidden(field, format!("updates to {field} are forbidden.")));
            }
        }
        if class["volumeBindingMode"] != old["volumeBindingMode"] {
            errors.push(FieldError::invalid("volumeBindingMode", class["volumeBindingMode"].clone(), IMMUTABLE));
        }
    }
}

/// Whether a path is another spelling of `/`.
fn root(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|part| matches!(part, "" | "."))
}

/// Whether a field of a volume's spec says where the volume is.
fn is_source(name: &str) -> bool {
    const OTHERS: &[&str] = &[
        "accessModes",
        "capacity",
        "claimRef",
        "mountOptions",
        "nodeAffinity",
        "persistentVolumeReclaimPolicy",
        "storageClassName",
        "volumeAttributesClassName",
        "volumeMode",
    ];
    !OTHERS.contains(&name)
}

fn path(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let target = text(source, "path");
    if target.is_empty() {
        errors.push(FieldError::required(format!("{path}.path"), ""));
    } else if target.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(format!("{path}.path"), target, "must not contain '..'"));
    }
}

fn access_modes(spec: &Value, errors: &mut Vec<FieldError>) {
    let modes = list(spec, "accessModes");
    for mode in modes.iter().filter(|mode| !mode.as_str().is_some_and(|mode| MODES.contains(&mode))) {
        errors.push(FieldError::not_supported("spec.accessModes", mode.clone(), MODES));
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode == "ReadWriteOncePod") {
        errors.push(FieldError::forbidden("spec.accessModes", "may not use ReadWriteOncePod with other access modes"));
    }
}

fn positive(amount: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match Quantity::parse(amount.as_str().unwrap_or_default()) {
        Err(why) => errors.push(FieldError::invalid(path, amount.clone(), why.to_string())),
        Ok(parsed) if parsed <= Quantity::default() => errors.push(FieldError::invalid(path, amount.clone(), "must be greater than zero")),
        Ok(_) => {}
    }
}
