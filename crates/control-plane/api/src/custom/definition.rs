//! A CustomResourceDefinition in the form that serves requests.

use std::{cmp::Ordering, sync::Arc};

use piecework_json::Value;

use super::{Conversion, CustomVersion, Names, lifecycle, version};
use crate::{kind::Scope, meta, status::FieldError, validation::meta::fields::text};

/// A parsed CustomResourceDefinition.
#[derive(Debug, Clone)]
pub struct CustomDefinition {
    /// `PLURAL.GROUP`.
    pub name: String,
    pub uid: String,
    pub generation: i64,
    pub group: String,
    /// The accepted names, or the requested ones until the definition is established.
    pub names: Names,
    pub scope: Scope,
    /// All versions, served or not, in the order of [`compare_versions`].
    pub versions: Vec<Arc<CustomVersion>>,
    /// The version in which objects are written.
    pub storage_version: String,
    pub conversion: Conversion,
    /// The resource is served.
    pub established: bool,
    /// The definition is being deleted, so no object may be created.
    pub terminating: bool,
}

impl CustomDefinition {
    /// Parses a defaulted definition and compiles its schemas, patterns and rules.
    ///
    /// # Errors
    ///
    /// Fails if a version or the conversion is invalid, which validation rules out.
    pub fn parse(crd: &Value) -> Result<Self, Vec<FieldError>> {
        let spec = &crd["spec"];
        let mut errors = Vec::new();
        let mut versions = version::parse_all(spec, &mut errors);
        let conversion = Conversion::parse(&spec["conversion"], &mut errors);
        let Some(conversion) = conversion.filter(|_| errors.is_empty()) else { return Err(errors) };
        versions.sort_by(|left, right| compare_versions(&left.name, &right.name));
        let established = lifecycle::is_established(crd);
        let names = if established { &crd["status"]["acceptedNames"] } else { &spec["names"] };
        let storage_version = lifecycle::list_storage_versions(spec).next().unwrap_or_default();
        Ok(CustomDefinition {
            name: meta::name(crd).to_owned(),
            uid: meta::uid(crd).to_owned(),
            generation: crd["metadata"]["generation"].as_i64().unwrap_or(0),
            group: text(spec, "group").to_owned(),
            names: Names::parse(names),
            scope: if spec["scope"] == "Cluster" { Scope::Cluster } else { Scope::Namespaced },
            versions: versions.into_iter().map(Arc::new).collect(),
            storage_version: storage_version.to_owned(),
            conversion,
            established,
            terminating: meta::is_deleting(crd),
        })
    }

    /// Looks up a version, served or not.
    pub fn version(&self, name: &str) -> Option<&Arc<CustomVersion>> {
        self.versions.iter().find(|version| version.name == name)
    }
}

/// Orders version names from the most preferred: `v2`, `v1`, `v2beta1`, `v1alpha1`, then other
/// names alphabetically.
pub fn compare_versions(left: &str, right: &str) -> Ordering {
    rank_version(right).cmp(&rank_version(left)).then_with(|| left.cmp(right))
}

/// Returns the stability, major and minor number of a name such as `v1beta2`.
fn rank_version(name: &str) -> Option<(u8, u64, u64)> {
    let rest = name.strip_prefix('v')?;
    let (stability, (major, minor)) = match (rest.split_once("alpha"), rest.split_once("beta")) {
        (Some(numbers), _) => (0, numbers),
        (_, Some(numbers)) => (1, numbers),
        _ => (2, (rest, "0")),
    };
    Some((stability, major.parse().ok()?, minor.parse().ok()?))
}
