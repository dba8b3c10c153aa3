//! Edits a manifest that was written for another cluster: `--adapt`, `--volume` and `--secret`.
//!
//! Every edit is returned as a line for the user. Files are never changed.

mod fixes;
mod objects;
mod requests;
mod secrets;
#[cfg(test)]
mod tests;
mod volumes;

use std::{collections::BTreeSet, path::PathBuf};

use piecework_client::untyped::Failure;

use crate::document::Document;

pub(crate) use fixes::adapt;

/// The options that change a manifest before it runs.
///
/// Each field has the meaning of the corresponding flag of `piecework run`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Adaptations {
    pub adapt: bool,
    pub volumes: Vec<(String, PathBuf)>,
    pub secrets: Vec<(String, PathBuf)>,
}

/// Applies `--volume` and `--secret`, and describes each change. `namespace` is that of objects
/// which specify none.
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
    for (flag, arguments, apply) in [
        ("--volume", &options.volumes, volumes::replace as Supplier),
        ("--secret", &options.secrets, secrets::add),
    ] {
        let mut seen = BTreeSet::new();
        for (name, path) in arguments {
            if !seen.insert(name) {
                return Err(Failure::usage(format!("{flag} {name} is given twice; remove one")));
            }
            changes.extend(apply(documents, name, path, namespace).map_err(|error| {
                Failure::usage(format!("{flag} {name}={}: {error}", path.display()))
            })?);
        }
    }
    Ok(changes)
}

/// Applies one `NAME=PATH` argument, given the default namespace.
type Supplier = fn(&mut Vec<Document>, &str, &std::path::Path, &str) -> Result<Vec<String>, String>;
