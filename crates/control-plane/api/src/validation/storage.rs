//! Validates PersistentVolumeClaims, PersistentVolumes and StorageClasses.

use piecework_json::{Value, json};

use super::{
    meta::{
        fields::{check_format, check_one_of, entries, is_present, list, text},
        metadata::{self, IMMUTABLE},
    },
    pod::placement,
    volume_source::{HOST_PATH_TYPES, validate_nfs},
};
use crate::{
    admission::storage_class::{LEGACY_CLASS_ANNOTATION, class_name},
    names,
    quantity::Quantity,
    status::FieldError,
    volume_binding::PROVISIONER,
};

const MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];
/// Reclaim policies allowed in a StorageClass.
const CLASS_POLICIES: &[&str] = &["Delete", "Retain"];

/// Maximum number of StorageClass parameters.
const MAX_PARAMETERS: usize = 512;
/// Maximum total size of parameter names and values.
const MAX_PARAMETER_BYTES: usize = 256 * 1024;

/// Validates a PersistentVolumeClaim.
pub fn validate_claim(claim: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &claim["spec"];
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required("spec.accessModes", "at least 1 access mode is required"));
    }
    metadata::validate_selector(&spec["selector"], "spec.selector", errors);
    validate_access_modes(spec, errors);
    match &spec["resources"]["requests"]["storage"] {
        Value::Null => errors.push(FieldError::required("spec.resources[storage]", "")),
        amount => validate_positive(amount, "spec.resources[storage]", errors),
    }
    check_format(spec, "spec", "storageClassName", names::validate_dns_subdomain, errors);
    check_one_of(spec, "spec", "volumeMode", &["Block", "Filesystem"], errors);
    if let Some(old) = old.filter(|old| old["spec"].is_object() && spec.is_object()) {
        validate_claim_update(claim, old, errors);
    }
}

/// Validates a claim update. Only an unset volume name or class, and the storage request of a bound
/// claim, may change. Admission decides whether it may grow.
fn validate_claim_update(claim: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let spec = &claim["spec"];
    validate_class_unchanged(claim, old, errors);
    let mut expected = old["spec"].clone();
    for field in ["volumeName", "storageClassName"] {
        if text(&expected, field).is_empty() && (field == "volumeName" || expected[field].is_null())
        {
            expected[field] = spec[field].clone();
        }
    }
    let mut actual = spec.clone();
    if claim["status"]["phase"] == "Bound" && !actual["resources"]["requests"]["storage"].is_null()
    {
        actual["resources"]["requests"]["storage"] =
            old["spec"]["resources"]["requests"]["storage"].clone();
    }
    for value in [&mut expected, &mut actual] {
        if let Some(map) = value.as_object_mut() {
            map.retain(|_, value| !value.is_null());
        }
    }
    if expected != actual {
        let message = "spec is immutable after creation except resources.requests and \
             volumeAttributesClassName for bound claims";
        errors.push(FieldError::forbidden("spec", message));
    }
    let parse_amount = |value: &Value| {
        value.as_str().and_then(|text| Quantity::parse(text).ok()).unwrap_or_default()
    };
    let requested = parse_amount(&spec["resources"]["requests"]["storage"]);
    if requested < parse_amount(&old["spec"]["resources"]["requests"]["storage"])
        && requested <= parse_amount(&old["status"]["capacity"]["storage"])
    {
        errors.push(FieldError::forbidden(
            "spec.resources.requests.storage",
            "field can not be less than status.capacity",
        ));
    }
    validate_mode_unchanged(spec, &old["spec"], errors);
}

/// Rejects a change to the legacy class annotation that would change the effective class, which
/// quotas depend on.
pub fn validate_class_unchanged(claim: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let annotation =
        |claim: &Value| claim["metadata"]["annotations"][LEGACY_CLASS_ANNOTATION].clone();
    if annotation(claim) != annotation(old) && class_name(claim) != class_name(old) {
        errors.push(FieldError::invalid(
            format!("metadata.annotations[{LEGACY_CLASS_ANNOTATION}]"),
            annotation(claim),
            IMMUTABLE,
        ));
    }
}

/// Checks that `volumeMode` is unchanged. Upstream omits `spec` from the path.
fn validate_mode_unchanged(spec: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    if spec["volumeMode"] != old["volumeMode"] {
        errors.push(FieldError::invalid("volumeMode", spec["volumeMode"].clone(), IMMUTABLE));
    }
}

/// Validates a PersistentVolume.
pub fn validate_volume(volume: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &volume["spec"];
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required("spec.accessModes", ""));
    }
    validate_access_modes(spec, errors);
    let capacity = &spec["capacity"];
    if entries(capacity).next().is_none() {
        errors.push(FieldError::required("spec.capacity", ""));
    }
    if capacity["storage"].is_null() || entries(capacity).count() > 1 {
        errors.push(FieldError::not_supported("spec.capacity", capacity.clone(), &["storage"]));
    }
    for (name, amount) in entries(capacity) {
        validate_positive(amount, &format!("spec.capacity[{name}]"), errors);
    }
    check_one_of(spec, "spec", "persistentVolumeReclaimPolicy", POLICIES, errors);
    validate_node_affinity(&spec["nodeAffinity"], errors);
    let sources: Vec<_> = entries(spec)
        .filter(|(name, value)| !value.is_null() && is_source(name))
        .map(|(name, _)| name)
        .collect();
    if sources.is_empty() {
        errors.push(FieldError::required("spec", "must specify a volume type"));
    }
    for extra in sources.iter().skip(1) {
        errors.push(FieldError::forbidden(
            format!("spec.{extra}"),
            "may not specify more than 1 volume type",
        ));
    }
    for source in ["hostPath", "local"] {
        if is_present(spec, source) {
            validate_path(&spec[source], &format!("spec.{source}"), errors);
        }
    }
    if is_present(spec, "nfs") {
        validate_nfs(&spec["nfs"], "spec.nfs", errors);
    }
    if is_present(spec, "local") && spec["nodeAffinity"].is_null() {
        errors
            .push(FieldError::required("spec.nodeAffinity", "Local volume requires node affinity"));
    }
    if is_present(spec, "hostPath") {
        check_one_of(&spec["hostPath"], "spec.hostPath", "type", HOST_PATH_TYPES, errors);
    }
    if spec["persistentVolumeReclaimPolicy"] == "Recycle"
        && is_root(text(&spec["hostPath"], "path"))
    {
        errors.push(FieldError::forbidden(
            "spec.persistentVolumeReclaimPolicy",
            "may not be 'recycle' for a hostPath mount of '/'",
        ));
    }
    check_format(spec, "spec", "storageClassName", names::validate_dns_subdomain, errors);
    check_one_of(spec, "spec", "volumeMode", &["Block", "Filesystem"], errors);
    if let Some(old) = old {
        let source = |spec: &Value| {
            entries(spec)
                .filter(|(name, value)| !value.is_null() && is_source(name))
                .map(|(n, v)| json!([n, v]))
                .collect::<Vec<_>>()
        };
        if source(spec) != source(&old["spec"]) {
            errors.push(FieldError::forbidden(
                "spec.persistentvolumesource",
                "spec.persistentvolumesource is immutable after creation",
            ));
        }
        validate_mode_unchanged(spec, &old["spec"], errors);
        if is_present(&old["spec"], "nodeAffinity")
            && spec["nodeAffinity"] != old["spec"]["nodeAffinity"]
        {
            let message = format!("{IMMUTABLE}, except for updating from beta label to GA");
            errors.push(FieldError::invalid("nodeAffinity", spec["nodeAffinity"].clone(), message));
        }
    }
}

/// Validates a volume's node affinity.
fn validate_node_affinity(affinity: &Value, errors: &mut Vec<FieldError>) {
    const PATH: &str = "spec.nodeAffinity.required";
    if affinity.is_null() {
        return;
    }
    let terms = list(&affinity["required"], "nodeSelectorTerms");
    if affinity["required"].is_null() {
        errors.push(FieldError::required(PATH, "must specify required node constraints"));
    } else if terms.is_empty() {
        errors.push(FieldError::required(
            format!("{PATH}.nodeSelectorTerms"),
            "must have at least one node selector term",
        ));
    }
    for (index, term) in terms.iter().enumerate() {
        placement::validate_node_term(
            term,
            true,
            &format!("{PATH}.nodeSelectorTerms[{index}]"),
            errors,
        );
    }
}

/// Validates a StorageClass. Its unsupported fields are rejected here, because the `supported`
/// tables only cover `spec`.
pub fn validate_class(class: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let provisioner = text(class, "provisioner");
    if provisioner.is_empty() {
        errors.push(FieldError::required("provisioner", ""));
    } else {
        let messages = names::validate_qualified_name(&provisioner.to_lowercase());
        errors.extend(
            messages
                .into_iter()
                .map(|message| FieldError::invalid("provisioner", provisioner, message)),
        );
    }
    let parameters = entries(&class["parameters"]);
    let (count, bytes) = parameters.fold((0, 0), |(count, bytes), (key, value)| {
        (count + 1, bytes + key.len() + value.as_str().map_or(0, str::len))
    });
    if count > MAX_PARAMETERS {
        errors.push(FieldError::too_long("parameters", MAX_PARAMETERS));
    } else if bytes > MAX_PARAMETER_BYTES {
        errors.push(FieldError::too_long("parameters", MAX_PARAMETER_BYTES));
    }
    check_one_of(class, "", "reclaimPolicy", CLASS_POLICIES, errors);
    check_one_of(class, "", "volumeBindingMode", &["Immediate", "WaitForFirstConsumer"], errors);
    // In the class of another provisioner, these fields are for that provisioner to interpret.
    let unsupported = [
        (
            !list(class, "mountOptions").is_empty(),
            "mountOptions",
            "piecework does not support mount options",
        ),
        (
            !list(class, "allowedTopologies").is_empty(),
            "allowedTopologies",
            "piecework provisions volumes only on the server's host",
        ),
    ];
    errors.extend(
        unsupported
            .into_iter()
            .filter(|(used, ..)| *used && provisioner == PROVISIONER)
            .map(|(_, field, message)| FieldError::forbidden(field, message)),
    );
    if let Some(old) = old {
        for field in ["parameters", "provisioner", "reclaimPolicy"] {
            if class[field] != old[field] {
                errors.push(FieldError::forbidden(
                    field,
                    format!("updates to {field} are forbidden."),
                ));
            }
        }
        if class["volumeBindingMode"] != old["volumeBindingMode"] {
            errors.push(FieldError::invalid(
                "volumeBindingMode",
                class["volumeBindingMode"].clone(),
                IMMUTABLE,
            ));
        }
    }
}

/// Returns true if the path is equivalent to `/`.
fn is_root(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|part| matches!(part, "" | "."))
}

/// Returns true if the spec field is a volume source.
fn is_source(name: &str) -> bool {
    const NON_SOURCE_FIELDS: &[&str] = &[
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
    !NON_SOURCE_FIELDS.contains(&name)
}

fn validate_path(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let target = text(source, "path");
    if target.is_empty() {
        errors.push(FieldError::required(format!("{path}.path"), ""));
    } else if target.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(format!("{path}.path"), target, "must not contain '..'"));
    }
}

fn validate_access_modes(spec: &Value, errors: &mut Vec<FieldError>) {
    let modes = list(spec, "accessModes");
    for mode in modes.iter().filter(|mode| !mode.as_str().is_some_and(|mode| MODES.contains(&mode)))
    {
        errors.push(FieldError::not_supported("spec.accessModes", mode.clone(), MODES));
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode == "ReadWriteOncePod") {
        errors.push(FieldError::forbidden(
            "spec.accessModes",
            "may not use ReadWriteOncePod with other access modes",
        ));
    }
}

fn validate_positive(amount: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match Quantity::parse(amount.as_str().unwrap_or_default()) {
        Err(message) => errors.push(FieldError::invalid(path, amount.clone(), message.to_string())),
        Ok(parsed) if parsed <= Quantity::default() => {
            errors.push(FieldError::invalid(path, amount.clone(), "must be greater than zero"))
        }
        Ok(_) => {}
    }
}
