//! Table output for PersistentVolumeClaims, PersistentVolumes and StorageClasses.

use jiff::Timestamp;
use piecework_api::{admission::storage_class::is_default, meta};
use piecework_json::{Value, json};

use super::{AGE, Column, NAME, build_age_cell, text_or};

const UNSET: &str = "<unset>";

pub(super) const CLAIM_COLUMNS: &[Column] = &[
    NAME,
    ("Status", "string", false, "io.k8s.api.core.v1.PersistentVolumeClaimStatus#phase"),
    ("Volume", "string", false, "io.k8s.api.core.v1.PersistentVolumeClaimSpec#volumeName"),
    ("Capacity", "string", false, "io.k8s.api.core.v1.PersistentVolumeClaimStatus#capacity"),
    ("Access Modes", "string", false, "io.k8s.api.core.v1.PersistentVolumeClaimStatus#accessModes"),
    ("StorageClass", "string", false, "StorageClass of the pvc"),
    ("VolumeAttributesClass", "string", false, "VolumeAttributesClass of the pvc"),
    AGE,
    ("VolumeMode", "string", true, "io.k8s.api.core.v1.PersistentVolumeClaimSpec#volumeMode"),
];

pub(super) const VOLUME_COLUMNS: &[Column] = &[
    NAME,
    ("Capacity", "string", false, "io.k8s.api.core.v1.PersistentVolumeSpec#capacity"),
    ("Access Modes", "string", false, "io.k8s.api.core.v1.PersistentVolumeSpec#accessModes"),
    (
        "Reclaim Policy",
        "string",
        false,
        "io.k8s.api.core.v1.PersistentVolumeSpec#persistentVolumeReclaimPolicy",
    ),
    ("Status", "string", false, "io.k8s.api.core.v1.PersistentVolumeStatus#phase"),
    ("Claim", "string", false, "io.k8s.api.core.v1.PersistentVolumeSpec#claimRef"),
    ("StorageClass", "string", false, "StorageClass of the pv"),
    ("VolumeAttributesClass", "string", false, "VolumeAttributesClass of the pv"),
    ("Reason", "string", false, "io.k8s.api.core.v1.PersistentVolumeStatus#reason"),
    AGE,
    ("VolumeMode", "string", true, "io.k8s.api.core.v1.PersistentVolumeSpec#volumeMode"),
];

pub(super) const CLASS_COLUMNS: &[Column] = &[
    NAME,
    ("Provisioner", "string", false, "io.k8s.api.storage.v1.StorageClass#provisioner"),
    ("ReclaimPolicy", "string", false, "io.k8s.api.storage.v1.StorageClass#reclaimPolicy"),
    ("VolumeBindingMode", "string", false, "io.k8s.api.storage.v1.StorageClass#volumeBindingMode"),
    (
        "AllowVolumeExpansion",
        "string",
        false,
        "io.k8s.api.storage.v1.StorageClass#allowVolumeExpansion",
    ),
    AGE,
];

pub(super) fn format_claim(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &object["spec"];
    let status = &object["status"];
    let phase =
        if meta::is_deleting(object) { "Terminating" } else { text_or(&status["phase"], "") };
    let volume = text_or(&spec["volumeName"], "");
    let (capacity, modes) = if volume.is_empty() {
        (String::new(), String::new())
    } else {
        (
            text_or(&status["capacity"]["storage"], "0").to_owned(),
            format_access_modes(&status["accessModes"]),
        )
    };
    vec![
        json!(meta::name(object)),
        json!(phase),
        json!(volume),
        json!(capacity),
        json!(modes),
        json!(piecework_api::admission::storage_class::class_name(object).unwrap_or_default()),
        json!(text_or(&spec["volumeAttributesClassName"], UNSET)),
        build_age_cell(object, now),
        json!(text_or(&spec["volumeMode"], UNSET)),
    ]
}

pub(super) fn format_volume(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &object["spec"];
    let status = &object["status"];
    let phase =
        if meta::is_deleting(object) { "Terminating" } else { text_or(&status["phase"], "") };
    let claim = match &spec["claimRef"] {
        Value::Object(claim_ref) => {
            format!(
                "{}/{}",
                claim_ref.get("namespace").and_then(Value::as_str).unwrap_or(""),
                claim_ref.get("name").and_then(Value::as_str).unwrap_or("")
            )
        }
        _ => String::new(),
    };
    vec![
        json!(meta::name(object)),
        json!(text_or(&spec["capacity"]["storage"], "0")),
        json!(format_access_modes(&spec["accessModes"])),
        json!(text_or(&spec["persistentVolumeReclaimPolicy"], "")),
        json!(phase),
        json!(claim),
        json!(piecework_api::admission::storage_class::class_name(object).unwrap_or_default()),
        json!(text_or(&spec["volumeAttributesClassName"], UNSET)),
        json!(text_or(&status["reason"], "")),
        build_age_cell(object, now),
        json!(text_or(&spec["volumeMode"], UNSET)),
    ]
}

pub(super) fn format_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let name = meta::name(object);
    vec![
        json!(if is_default(object) { format!("{name} (default)") } else { name.to_owned() }),
        object["provisioner"].clone(),
        json!(text_or(&object["reclaimPolicy"], "Delete")),
        json!(text_or(&object["volumeBindingMode"], "Immediate")),
        json!(object["allowVolumeExpansion"] == true),
        build_age_cell(object, now),
    ]
}

/// Abbreviates access modes in upstream's order, such as `RWO,ROX`.
fn format_access_modes(modes: &Value) -> String {
    let names: Vec<&str> =
        modes.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let short = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let short = short.iter().filter(|(mode, _)| names.contains(mode)).map(|(_, short)| *short);
    short.collect::<Vec<_>>().join(",")
}
