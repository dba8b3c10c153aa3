//! Edits a manifest that was written for another cluster, as the options of a run ask.
//!
//! Every edit is returned as a line for the user. Files are never changed.

mod data;
mod data_source;
pub(crate) mod devices;
mod drivers;
pub(crate) mod exported;
mod fixes;
pub(crate) mod objects;
pub(crate) mod overrides;
mod requests;
#[cfg(test)]
mod tests;
pub(crate) mod versions;
pub(crate) mod volumes;

use std::{collections::BTreeSet, path::PathBuf};

use piecework_client::untyped::Failure;

use crate::{data_usage::DataKind, document::Document};

pub(crate) use fixes::{adapt, can_adapt, convert};
pub use overrides::FieldOverride;

/// The options that change a manifest before it runs.
///
/// Each field has the meaning of the corresponding flag of `piecework run`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Adaptations {
    pub adapt: bool,
    pub volumes: Vec<(String, PathBuf)>,
    pub secrets: Vec<(String, PathBuf)>,
    pub config_maps: Vec<(String, PathBuf)>,
    pub overrides: Vec<FieldOverride>,
}

/// Applies `--volume`, `--secret` and `--configmap`, and describes each change. `namespace` is
/// that of objects which specify none.
///
/// # Errors
///
/// Fails if a name is repeated or matches no volume, or if a path is unreadable or invalid.
pub fn supply(
    documents: &mut Vec<Document>,
    options: &Adaptations,
    namespace: &str,
) -> Result<Vec<String>, Failure> {
    let mut changes = Vec::new();
    let mut seen = BTreeSet::new();
    for (name, path) in &options.volumes {
        if !seen.insert(name) {
            return Err(Failure::usage(format!("--volume {name} is given twice; remove one")));
        }
        changes.extend(volumes::replace(documents, name, path, namespace).map_err(|error| {
            Failure::usage(format!("--volume {name}={}: {error}", path.display()))
        })?);
    }
    changes.extend(data::supply(documents, DataKind::Secret, &options.secrets, namespace)?);
    changes.extend(data::supply(documents, DataKind::ConfigMap, &options.config_maps, namespace)?);
    Ok(changes)
}
