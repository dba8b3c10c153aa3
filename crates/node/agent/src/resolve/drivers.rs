//! Finds the directory that stands in for the volume of a storage driver.
//!
//! The components that a Pod's author chooses are mounted as a `subPath`, so not even a link leads
//! out of the tree that the administrator has mapped.

use std::{collections::BTreeMap, path::PathBuf};

use piecework_api::driver_volume::DriverVolume;

use super::ConfigError;

/// Returns the tree that `mappings` open to a Pod of `namespace`, and `volume`'s directory in it.
///
/// # Errors
///
/// Fails if the driver is not mapped, or an attribute in the path is missing or is no file name.
pub fn resolve_directory(
    mappings: &BTreeMap<String, String>,
    volume: &DriverVolume,
    namespace: &str,
) -> Result<(PathBuf, PathBuf), ConfigError> {
    let driver = &volume.driver;
    let template = mappings.get(driver).ok_or_else(|| {
        ConfigError(format!("this node has no driver {driver}; {}", volume.suggest_mapping()))
    })?;
    let mut root = None;
    let mut path = PathBuf::from("/");
    for part in template.split('/').filter(|part| !part.is_empty()) {
        let name = match part.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            None => part,
            Some("namespace") => namespace,
            Some(key) => {
                let name = volume.attributes.get(key).map_or("", String::as_str);
                if matches!(name, "" | "." | "..") || name.contains('/') {
                    return Err(ConfigError(format!(
                        "the driver {driver} needs a directory's name as the attribute {key}"
                    )));
                }
                root.get_or_insert_with(|| path.clone());
                name
            }
        };
        path.push(name);
    }
    Ok((root.unwrap_or_else(|| path.clone()), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_cannot_leave_the_directory_of_the_namespace() {
        let mappings = BTreeMap::from([("d".into(), "/srv/{namespace}/{bucket}".into())]);
        let resolve = |bucket: &str| {
            let attributes =
                [("bucket".into(), bucket.into()), ("namespace".into(), "other".into())].into();
            let volume = DriverVolume { driver: "d".into(), attributes, read_only: false };
            resolve_directory(&mappings, &volume, "own")
        };
        assert_eq!(resolve("a"), Ok((PathBuf::from("/srv/own"), PathBuf::from("/srv/own/a"))));
        for bucket in ["", ".", "..", "../other", "/etc", "a/link"] {
            assert!(resolve(bucket).is_err(), "{bucket}");
        }
    }
}
