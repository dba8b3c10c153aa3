//! Validates a Pod's volumes, in upstream's order and wording (spec/jobs.md 9.10). Of the older
//! cloud and network types, only the required fields are checked.

use std::collections::BTreeSet;

use piecework_json::Value;

use super::projected;
use crate::{
    driver_volume::find_required_fields,
    names,
    quantity::Quantity,
    status::FieldError,
    validation::{
        meta::fields::{check_one_of, check_required, int, is_present, list, text},
        volume_source::{validate_host_path, validate_key_to_path, validate_mode, validate_nfs},
    },
};

/// All permission bits plus the sticky bit, which an emptyDir may have.
const MAX_DIRECTORY_MODE: i64 = 0o1777;
/// The CSI specification's limit on a driver's name.
const MAX_DRIVER_NAME_BYTES: usize = 63;
/// Volume types in validation order. The first one set is validated and any others are errors.
const TYPES: &[&str] = &[
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];

/// Validates all volumes and returns the names of the valid ones. Mounts of the others are reported
/// as not found.
pub fn validate(spec: &Value, path: &str, errors: &mut Vec<FieldError>) -> BTreeSet<String> {
    let mut usable = BTreeSet::new();
    for (index, volume) in list(spec, "volumes").iter().enumerate() {
        let path = format!("{path}.volumes[{index}]");
        let name = text(volume, "name");
        let mut volume_errors = vec![];
        validate_source(volume, &path, &mut volume_errors);
        let path = format!("{path}.name");
        if name.is_empty() {
            volume_errors.push(FieldError::required(&path, ""));
        } else {
            volume_errors.extend(
                names::validate_dns_label(name)
                    .into_iter()
                    .map(|message| FieldError::invalid(&path, name, message)),
            );
        }
        if usable.contains(name) {
            volume_errors.push(FieldError::duplicate(path, name));
        }
        if volume_errors.is_empty() {
            usable.insert(name.to_owned());
        }
        errors.append(&mut volume_errors);
    }
    usable
}

fn validate_source(volume: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut specified = TYPES.iter().copied().filter(|kind| is_present(volume, kind));
    let Some(first) = specified.next() else {
        errors.push(FieldError::required(path, "must specify a volume type"));
        return;
    };
    let source = &volume[first];
    let source_path = format!("{path}.{first}");
    match first {
        "emptyDir"
            if Quantity::parse(text(source, "sizeLimit"))
                .is_ok_and(|limit| limit.is_negative()) =>
        {
            errors.push(FieldError::forbidden(
                format!("{source_path}.sizeLimit"),
                "SizeLimit field must be a valid resource quantity",
            ));
        }
        "emptyDir"
            if int(source, "mode")
                .is_some_and(|mode| !(0..=MAX_DIRECTORY_MODE).contains(&mode)) =>
        {
            let message = "must be a number between 0 and 01777 (octal), both inclusive";
            errors.push(FieldError::invalid(
                format!("{source_path}.mode"),
                source["mode"].clone(),
                message,
            ));
        }
        "hostPath" => validate_host_path(source, &source_path, errors),
        "nfs" => validate_nfs(source, &source_path, errors),
        "secret" => validate_object_source(source, "secretName", &source_path, errors),
        "configMap" => validate_object_source(source, "name", &source_path, errors),
        "persistentVolumeClaim" if text(source, "claimName").is_empty() => {
            errors.push(FieldError::required(format!("{source_path}.claimName"), ""));
        }
        "ephemeral" => validate_claim_template(
            &source["volumeClaimTemplate"],
            &format!("{source_path}.volumeClaimTemplate"),
            errors,
        ),
        "downwardAPI" => projected::validate_downward_api(source, &source_path, errors),
        "projected" => projected::validate(source, &source_path, errors),
        "image" => {
            // A template may leave the reference to whoever creates its Pods.
            if path.starts_with("spec.volumes[") {
                check_required(source, &source_path, &["reference"], errors);
            }
            let policies = ["Always", "IfNotPresent", "Never"];
            check_one_of(source, &source_path, "pullPolicy", &policies, errors);
        }
        "csi" => validate_csi(source, &source_path, errors),
        other => {
            let fields = find_required_fields(other).unwrap_or_default();
            check_required(source, &source_path, fields, errors);
        }
    }
    for extra in specified {
        // Upstream's spelling of these two.
        let extra = match extra {
            "downwardAPI" => "downwarAPI",
            "cephfs" => "cephFS",
            other => other,
        };
        errors.push(FieldError::forbidden(
            format!("{path}.{extra}"),
            "may not specify more than 1 volume type",
        ));
    }
}

fn validate_csi(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let driver = text(source, "driver");
    if driver.len() > MAX_DRIVER_NAME_BYTES {
        errors.push(FieldError::too_long(format!("{path}.driver"), MAX_DRIVER_NAME_BYTES));
    }
    let mut validate_name = |field: &str, name: &str, normalized: &str| {
        let path = format!("{path}.{field}");
        if name.is_empty() {
            return errors.push(FieldError::required(path, ""));
        }
        let messages = names::validate_dns_subdomain(normalized).into_iter();
        errors.extend(messages.map(|message| FieldError::invalid(&path, name, message)));
    };
    validate_name("driver", driver, &driver.to_lowercase());
    if is_present(source, "nodePublishSecretRef") {
        let secret = text(&source["nodePublishSecretRef"], "name");
        validate_name("nodePublishSecretRef.name", secret, secret);
    }
}

fn validate_claim_template(template: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if template.is_null() {
        return errors.push(FieldError::required(path, ""));
    }
    let metadata_path = format!("{path}.metadata");
    crate::validation::meta::metadata::validate_labels_and_annotations(
        &template["metadata"],
        &metadata_path,
        errors,
    );
    let is_set = |value: &Value| !(value.is_null() || *value == "" || *value == 0);
    for (field, _) in crate::validation::meta::fields::entries(&template["metadata"])
        .filter(|(_, value)| is_set(value))
    {
        if !matches!(field.as_str(), "labels" | "annotations") {
            errors.push(FieldError::forbidden(format!("{metadata_path}.{field}"), "cannot be set"));
        }
    }
    let first = errors.len();
    crate::validation::storage::validate_claim(template, None, errors);
    errors[first..].iter_mut().for_each(|error| error.path = format!("{path}.{}", error.path));
}

/// Validates the claim names generated for a new Pod's ephemeral volumes.
pub fn validate_ephemeral_claim_names(pod: &Value, errors: &mut Vec<FieldError>) {
    let volumes = || list(&pod["spec"], "volumes").iter().enumerate();
    let mut generated = BTreeSet::new();
    for (index, volume) in volumes().filter(|(_, volume)| is_present(volume, "ephemeral")) {
        let name = text(volume, "name");
        let claim = crate::volume_binding::ephemeral_claim_name(crate::meta::name(pod), name);
        let invalid = |message| {
            FieldError::invalid(
                format!("spec.volumes[{index}].name"),
                name,
                format!("PVC name {claim:?}: {message}"),
            )
        };
        errors.extend(names::validate_dns_subdomain(&claim).into_iter().map(invalid));
        generated.insert(claim);
    }
    for (index, volume) in volumes() {
        let claim = text(&volume["persistentVolumeClaim"], "claimName");
        if generated.contains(claim) {
            let message = "must not reference a PVC that gets created for an ephemeral volume";
            errors.push(FieldError::invalid(
                format!("spec.volumes[{index}].persistentVolumeClaim.claimName"),
                claim,
                message,
            ));
        }
    }
}

/// Validates a Secret or ConfigMap volume. `name_field` is the field that names the object.
fn validate_object_source(
    source: &Value,
    name_field: &str,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if text(source, name_field).is_empty() {
        errors.push(FieldError::required(format!("{path}.{name_field}"), ""));
    }
    validate_mode(source, path, "defaultMode", errors);
    for (index, item) in list(source, "items").iter().enumerate() {
        validate_key_to_path(item, &format!("{path}.items[{index}]"), errors);
    }
}
