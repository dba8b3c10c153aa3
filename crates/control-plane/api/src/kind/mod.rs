//! The types that describe a kind. The rows themselves are in [`crate::kinds`].
//!
//! Defaulting and validation depend only on these types, and the registry depends on those
//! modules, which keeps imports running one way.

mod strategy;

use std::{borrow::Cow, sync::Arc};

pub use strategy::Strategy;
pub(crate) use strategy::{DEFAULT_STRATEGY, QuotaEvaluator};

use crate::custom::{CustomDefinition, CustomVersion};

/// The scope of a kind's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Inside one namespace.
    Namespaced,
    /// Cluster-wide.
    Cluster,
}

/// A deletion propagation policy (spec/api.md 6.6, point 3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents stay and lose their owner reference.
    Orphan,
    /// The object is deleted immediately and its dependents afterwards.
    Background,
    /// Dependents are deleted before the object.
    Foreground,
}

/// A kind served by the API.
#[derive(Debug, Clone)]
pub struct Kind {
    /// API group, empty for the core group.
    pub group: Cow<'static, str>,
    /// API version, such as `v1`.
    pub version: Cow<'static, str>,
    /// Kind name, such as `Job`.
    pub kind: Cow<'static, str>,
    /// Resource name in URLs, such as `jobs`.
    pub plural: Cow<'static, str>,
    /// Singular resource name, such as `job`.
    pub singular: Cow<'static, str>,
    /// Abbreviations, such as `po` for Pods.
    pub short_names: &'static [&'static str],
    /// Discovery categories, such as `all` for `kubectl get all`.
    pub categories: &'static [&'static str],
    /// Namespaced or cluster-wide.
    pub scope: Scope,
    /// Name in the schema, e.g. `io.k8s.api.batch.v1.Job`. Empty for a custom kind.
    pub definition: &'static str,
    /// Subresources, such as `status`.
    pub subresources: &'static [Subresource],
    /// Propagation policy for a DELETE that specifies none.
    pub default_propagation: Propagation,
    /// DELETE is graceful (Pods only).
    pub graceful: bool,
    /// PUT without resourceVersion is allowed (spec/api.md 6.2).
    pub unconditional_update: bool,
    /// DELETE returns the object instead of a Status.
    pub delete_returns_object: bool,
    /// Selectable fields other than `metadata.name` and `metadata.namespace`, as
    /// `(label, JSON pointer)`.
    pub field_labels: &'static [(&'static str, &'static str)],
    /// The server maintains `metadata.generation`.
    pub has_generation: bool,
    /// PUT creates a missing object, as for Leases, Services and Events.
    pub create_on_update: bool,
    /// Another row serves the same objects in the preferred version of the group.
    pub is_older_version: bool,
    /// Verbs of the main resource, in discovery order.
    pub verbs: &'static [&'static str],
    /// Defaulting, validation and other behaviour specific to this kind.
    pub strategy: &'static Strategy,
    /// Set for a custom kind, whose behaviour comes from its definition instead of `strategy`.
    pub custom: Option<Arc<CustomStrategy>>,
}

/// The source of a custom kind's behaviour.
#[derive(Debug)]
pub struct CustomStrategy {
    pub(crate) definition: Arc<CustomDefinition>,
    pub(crate) version: Arc<CustomVersion>,
    pub(crate) schema_id: SchemaId,
}

/// Equal for two kinds only if they decode a stored object alike.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// The name of a built-in schema.
    BuiltIn(&'static str),
    /// One version in one generation of a definition.
    Custom(Arc<str>),
}

/// A subresource, such as `/status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subresource {
    /// `status`, `log`, `binding`, `eviction`, ...
    pub name: &'static str,
    /// Verbs as discovery prints them.
    pub verbs: &'static [&'static str],
    /// (group, version, kind) in discovery when it differs from the parent's.
    pub response_kind: Option<(&'static str, &'static str, &'static str)>,
}

impl Kind {
    /// Returns the schema and other settings of this version, if the kind is a custom one.
    pub fn custom(&self) -> Option<&CustomVersion> {
        self.custom.as_ref().map(|custom| &*custom.version)
    }
    /// Returns the CustomResourceDefinition of a custom kind.
    pub fn custom_definition(&self) -> Option<&CustomDefinition> {
        self.custom.as_ref().map(|custom| &*custom.definition)
    }
    /// Identifies the schema by which stored objects are decoded.
    pub fn schema_id(&self) -> SchemaId {
        match &self.custom {
            Some(custom) => custom.schema_id.clone(),
            None => SchemaId::BuiltIn(self.definition),
        }
    }
    /// Returns the `kind` of a list, such as `JobList`.
    pub fn list_kind(&self) -> String {
        match self.custom_definition() {
            Some(definition) => definition.names.list_kind.clone(),
            None => format!("{}List", self.kind),
        }
    }
    /// Returns the `apiVersion`, such as `v1` or `batch/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_string()
        } else {
            [&self.group, "/", &self.version].concat()
        }
    }
    /// Like comparing with [`Self::api_version`], but does not allocate.
    pub fn has_api_version(&self, api_version: &str) -> bool {
        if self.group.is_empty() {
            api_version == self.version
        } else {
            api_version.split_once('/') == Some((&self.group, &self.version))
        }
    }
    /// Returns the group-qualified resource name, such as `jobs.batch` or `pods`.
    pub fn qualified_resource(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_string()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }
    /// Returns true if objects of this kind are namespaced.
    pub fn is_namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }
    /// Returns true if the kind can be listed and watched but never has objects.
    pub fn is_always_empty(&self) -> bool {
        !self.verbs.contains(&"create")
    }
    /// Looks up a subresource by name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }
}
