//! Finds the directory that stands in for the volume of a storage driver.
//!
//! A Pod's author chooses at most single components of the path, and so cannot leave the tree that
//! the administrator has mapped.

use std::{collections::BTreeMap, path::PathBuf};

use piecework_api::driver_volume::DriverVolume;

/// Returns the directory that `mappings` give to `volume` in a Pod of `namespace`.
///
/// # Errors
///
/// Fails if the driver is not mapped, or an attribute in the path is missing or is no file name.
pub fn resolve_directory(
    mappings: &BTreeMap<String, String>,
    volume: &DriverVolume,
    namespace: &str,
) -> Result<PathBuf, String> {
    let driver = &volume.driver;
    let template = mappings
        .get(driver)
        .ok_or_else(|| format!("this node has no driver {driver}; {}", volume.suggest_mapping()))?;
    let mut path = PathBuf::from("/");
    for part in template.split('/').filter(|part| !part.is_empty()) {
        path.push(match part.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            None => part,
            Some("namespace") => namespace,
            Some(key) => {
                let name = volume.attributes.get(key).map_or("", String::as_str);
                if matches!(name, "" | "." | "..") || name.contains('/') {
                    return Err(format!(
                        "the driver {driver} needs a directory's name as the attribute {key}"
                    ));
                }
                name
            }
        });
    }
    Ok(path)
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
        assert_eq!(resolve("a"), Ok(PathBuf::from("/srv/own/a")));
        for bucket in ["", ".", "..", "../other", "/etc", "a/link"] {
            assert!(resolve(bucket).is_err(), "{bucket}");
        }
    }
}
