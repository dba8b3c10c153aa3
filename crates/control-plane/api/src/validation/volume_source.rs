//! Validates the paths and file modes in the volume sources of Pods and PersistentVolumes.

use piecework_json::Value;

use super::meta::fields::{check_one_of, int, text};
use crate::status::FieldError;

/// Valid values of `hostPath.type`.
pub const HOST_PATH_TYPES: &[&str] = &[
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];

/// All permission bits.
const MAX_MODE: i64 = 0o777;

/// Validates the NFS source of a Pod's volume or a PersistentVolume.
pub fn validate_nfs(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["server", "path"] {
        if text(source, field).is_empty() {
            errors.push(FieldError::required(format!("{path}.{field}"), ""));
        }
    }
    let export = text(source, "path");
    if !export.starts_with('/') {
        errors.push(FieldError::invalid(
            format!("{path}.path"),
            export,
            "must be an absolute path",
        ));
    }
}

pub fn validate_host_path(host: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let target = text(host, "path");
    if target.is_empty() {
        errors.push(FieldError::required(format!("{path}.path"), ""));
        return;
    }
    errors.extend(reject_parent_components(target, &format!("{path}.path")));
    check_one_of(host, path, "type", HOST_PATH_TYPES, errors);
}

pub fn validate_key_to_path(item: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if text(item, "key").is_empty() {
        errors.push(FieldError::required(format!("{path}.key"), ""));
    }
    validate_file_path(item, path, errors);
    validate_mode(item, path, "mode", errors);
}

/// Validates a file mode.
pub fn validate_mode(object: &Value, path: &str, field: &str, errors: &mut Vec<FieldError>) {
    if let Some(mode) = int(object, field).filter(|mode| !(0..=MAX_MODE).contains(mode)) {
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            mode,
            "must be a number between 0 and 0777 (octal), both inclusive",
        ));
    }
}

/// Validates the path of a file within a volume.
pub fn validate_file_path(item: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let target = text(item, "path");
    let path = format!("{path}.path");
    if target.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    errors.extend(validate_relative_path(target, &path));
    // Names starting with ".." are reserved for the node agent's atomic updates.
    if target.starts_with("..") && !target.starts_with("../") {
        errors.push(FieldError::invalid(path, target, "must not start with '..'"));
    }
}

/// Checks that a path is relative and has no `..` component.
pub fn validate_relative_path(target: &str, path: &str) -> Vec<FieldError> {
    let absolute = target
        .starts_with('/')
        .then(|| FieldError::invalid(path, target, "must be a relative path"));
    absolute.into_iter().chain(reject_parent_components(target, path)).collect()
}

fn reject_parent_components(target: &str, path: &str) -> Option<FieldError> {
    target
        .split('/')
        .any(|part| part == "..")
        .then(|| FieldError::invalid(path, target, "must not contain '..'"))
}
