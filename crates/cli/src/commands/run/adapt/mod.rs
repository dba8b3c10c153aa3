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

pub(crate) use fixes::adapt;

use crate::{error::Failure, manifest::Document};

/// The options that change a manifest before it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct AdaptOptions {
    /// Change what ties the manifest to another cluster, and print each change
    #[arg(long)]
    pub adapt: bool,
    /// Use a local directory for the volume or claim NAME (repeatable)
    #[arg(long = "volume", value_name = "NAME=DIR", value_parser = parse_named_path)]
    pub volumes: Vec<(String, PathBuf)>,
    /// Create the Secret NAME from a file of KEY=VALUE lines (repeatable)
    #[arg(long = "secret", value_name = "NAME=ENVFILE", value_parser = parse_named_path)]
    pub secrets: Vec<(String, PathBuf)>,
}

fn parse_named_path(text: &str) -> Result<(String, PathBuf), &'static str> {
    let parts = text.split_once('=').filter(|(name, path)| !name.is_empty() && !path.is_empty());
    parts.map(|(name, path)| (name.into(), path.into())).ok_or("expected NAME=PATH")
}

/// Applies `--volume` and `--secret`, and describes each change. `namespace` is that of objects
/// which specify none.
///
/// # Errors
///
/// Fails if a name is repeated or matches no volume, or if a path is unreadable or invalid.
pub(crate) fn supply(
    documents: &mut Vec<Document>,
    options: &AdaptOptions,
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
