//! Rules of a Pod's volumes (spec/jobs.md 9.10), in upstream's order and words.
//!
//! In: the spec. Out: field errors, and the names that mounts may refer to. Never: rules of volume types that `supported` refuses.

use super::projected;
use crate::{
    names,
    quantity::Quantity,
    status::FieldError,
    validation::meta::fields::{int, list, one_of, present, text},
};
use piecework_json::Value;
use std::collections::BTreeSet;

pub const HOST_PATH_TYPES: &[&str] = &["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
/// All permission bits.
const MAX_MODE: i64 = 0o777;
/// The same of an emptyDir, which may be sticky.
const MAX_DIRECTORY_MODE: i64 = 0o1777;
/// Every type, in the order in which they are looked at: the first one given counts, the others are too many.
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

/// Checks every volume. Out: the names of those without a fault; a mount of another one is told that there is none.
pub fn all(spec: &Value, path: &str, errors: &mut Vec<FieldError>) -> BTreeSet<String> {
    let mut usable = BTreeSet::new();
    for (index, volume) in list(spec, "volumes").iter().enumerate() {
        let path = format!("{path}.volumes[{index}]");
        let name = text(volume, "name");
        let mut found = vec![];
        source(volume, &path, &mut found);
        let path = format!("{path}.name");
        if name.is_empty() {
            found.push(FieldError::required(&path, ""));
        } else {
            found.extend(names::dns_label(name).into_iter().map(|why| FieldError::invalid(&path, name, why)));
        }
        if usable.contains(name) {
            found.push(FieldError::duplicate(path, name));
        }
        if found.is_empty() {
            usable.insert(name.to_owned());
        }
        errors.append(&mut found);
    }
    usable
}

fn source(volume: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut given = TYPES.iter().copied().filter(|kind| present(volume, kind));
    let Some(first) = given.next() else {
        errors.push(FieldError::required(path, "must specify a volume type"));
        return;
    };
    let (source, at) = (&volume[first], format!("{path}.{first}"));
    match first {
        "emptyDir" if Quantity::parse(text(source, "sizeLimit")).is_ok_and(|limit| limit.negative()) => {
            errors.push(FieldError::forbidden(format!("{at}.sizeLimit"), "SizeLimit field must be a valid resource quantity"));
        }
        "emptyDir" if int(source, "mode").is_some_and(|mode| !(0..=MAX_DIRECTORY_MODE).contains(&mode)) => {
            let why = "must be a number between 0 and 01777 (octal), both inclusive";
            errors.push(FieldError::invalid(format!("{at}.mode"), source["mode"].clone(), why));
        }
        "hostPath" => host_path(source, &at, errors),
        "secret" => files(source, "secretName", &at, errors),
        "configMap" => files(source, "name", &at, errors),
        "persistentVolumeClaim" if text(source, "claimName").is_empty() => {
            errors.push(FieldError::required(format!("{at}.claimName"), ""));
        }
        "ephemeral" => claim_template(&source["volumeClaimTemplate"], &format!("{at}.volumeClaimTemplate"), errors),
        "downwardAPI" => projected::downward_api(source, &at, errors),
        "projected" => projected::all(source, &at, errors),
        _ => {}
    }
    for extra in given {
        // Upstream's spelling of these two.
        let extra = match extra {
            "downwardAPI" => "downwarAPI",
            "cephfs" => "cephFS",
            other => other,
        };
        errors.push(FieldError::forbidden(format!("{path}.{extra}"), "may not specify more than 1 volume type"));
    }
}

fn claim_template(template: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if template.is_null() {
        return errors.push(FieldError::required(path, ""));
    }
    let at = format!("{path}.metadata");
    crate::validation::meta::metadata::labels_and_annotations(&template["metadata"], &at, errors);
    let is_set = |value: &Value| !(value.is_null() || *value == "" || *value == 0);
    for (field, _) in crate::validation::meta::fields::entries(&template["metadata"]).filter(|(_, value)| is_set(value)) {
        if !matches!(field.as_str(), "labels" | "annotations") {
            errors.push(FieldError::forbidden(format!("{at}.{field}"), "cannot be set"));
        }
    }
    let first = errors.len();
    crate::validation::storage::claim(template, None, errors);
    errors[first..].iter_mut().for_each(|error| error.path = format!("{path}.{}", error.path));
}

/// The claims that are made for a new Pod get their names from it.
pub fn names_of_own_claims(pod: &Value, errors: &mut Vec<FieldError>) {
    let volumes = || list(&pod["spec"], "volumes").iter().enumerate();
    let mut own = BTreeSet::new();
    for (index, volume) in volumes().filter(|(_, volume)| present(volume, "ephemeral")) {
        let name = text(volume, "name");
        let claim = crate::volume_binding::own_claim_name(crate::meta::name(pod), name);
        let invalid = |why| FieldError::invalid(format!("spec.volumes[{index}].name"), name, format!("PVC name {claim:?}: {why}"));
        errors.extend(names::dns_subdomain(&claim).into_iter().map(invalid));
        own.insert(claim);
    }
    for (index, volume) in volumes() {
        let claim = text(&volume["persistentVolumeClaim"], "claimName");
        if own.contains(claim) {
            let why = "must not reference a PVC that gets created for an ephemeral volume";
            errors.push(FieldError::invalid(format!("spec.volumes[{index}].persistentVolumeClaim.claimName"), claim, why));
        }
    }
}

fn host_path(host: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let target = text(host, "path");
    if target.is_empty() {
        errors.push(FieldError::required(format!("{path}.path"), ""));
        return;
    }
    errors.extend(no_way_up(target, &format!("{path}.path")));
    one_of(host, path, "type", HOST_PATH_TYPES, errors);
}

/// A volume of files: the object that it names in `name`, and what is taken from it.
fn files(source: &Value, name: &str, path: &str, errors: &mut Vec<FieldError>) {
    if text(source, name).is_empty() {
        errors.push(FieldError::required(format!("{path}.{name}"), ""));
    }
    mode(source, path, "defaultMode", errors);
    for (index, item) in list(source, "items").iter().enumerate() {
        key_to_path(item, &format!("{path}.items[{index}]"), errors);
    }
}

pub(super) fn key_to_path(item: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if text(item, "key").is_empty() {
        errors.push(FieldError::required(format!("{path}.key"), ""));
    }
    file_path(item, path, errors);
    mode(item, path, "mode", errors);
}

/// Permissions of a file.
pub(super) fn mode(object: &Value, path: &str, field: &str, errors: &mut Vec<FieldError>) {
    if let Some(mode) = int(object, field).filter(|mode| !(0..=MAX_MODE).contains(mode)) {
        errors.push(FieldError::invalid(format!("{path}.{field}"), mode, "must be a number between 0 and 0777 (octal), both inclusive"));
    }
}

/// A path below the volume, for a file.
pub(super) fn file_path(item: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (target, path) = (text(item, "path"), format!("{path}.path"));
    if target.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    errors.extend(below(target, &path));
    // What begins like this is the node agent's, which replaces all files at once.
    if target.starts_with("..") && !target.starts_with("../") {
        errors.push(FieldError::invalid(path, target, "must not start with '..'"));
    }
}

/// A path that stays inside its volume: relative, without `..`.
pub(super) fn below(target: &str, path: &str) -> Vec<FieldError> {
    let absolute = target.starts_with('/').then(|| FieldError::invalid(path, target, "must be a relative path"));
    absolute.into_iter().chain(no_way_up(target, path)).collect()
}

fn no_way_up(target: &str, path: &str) -> Option<FieldError> {
    target.split('/').any(|part| part == "..").then(|| FieldError::invalid(path, target, "must not contain '..'"))
}
