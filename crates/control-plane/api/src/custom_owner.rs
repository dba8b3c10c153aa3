//! The custom resource on whose behalf an operator has created an object.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

/// A controller reference to a custom resource. `Display` gives `KIND/NAME`, as in `JobSet/train`.
///
/// Whoever created the object chose these values, so escape them in paths and on terminals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CustomOwner {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub uid: String,
}

impl CustomOwner {
    /// Returns the controller of an object, if that is a custom resource.
    pub fn from_metadata(metadata: &ObjectMeta) -> Option<Self> {
        let mut references = metadata.owner_references.iter().flatten();
        let found = references.find(|reference| reference.controller == Some(true))?.clone();
        let api_version = found.api_version;
        let kind = found.kind;
        let name = found.name;
        let uid = found.uid;
        Some(Self { api_version, kind, name, uid }).filter(Self::is_custom)
    }

    /// Like [`Self::from_metadata`], for a whole object in JSON.
    pub fn from_object(object: &piecework_json::Value) -> Option<Self> {
        piecework_json::from_value(crate::meta::controller(object)?).ok().filter(Self::is_custom)
    }

    /// No built-in kind that controls Jobs has a dot in its group, and every custom one does.
    fn is_custom(&self) -> bool {
        self.split_api_version().0.contains('.')
    }

    /// Returns the group and the version.
    pub fn split_api_version(&self) -> (&str, &str) {
        self.api_version.split_once('/').unwrap_or_default()
    }

    /// Returns the name for a command line, such as `jobset.jobset.x-k8s.io/train`.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}/{}", self.kind.to_lowercase(), self.split_api_version().0, self.name)
    }
}

impl fmt::Display for CustomOwner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.kind, self.name)
    }
}
