//! The types that describe a kind. The rows themselves are in [`crate::kinds`].
//!
//! Defaulting, validation and printing depend only on these types, and the registry depends on
//! those modules, which keeps imports running one way.

mod strategy;

pub use strategy::Strategy;
pub(crate) use strategy::{Column, DEFAULT_STRATEGY, NAME_COLUMN, Printer, QuotaEvaluator};

/// Where objects of a kind live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Inside one namespace.
    Namespaced,
    /// Beside the namespaces.
    Cluster,
}

/// What DELETE does when no propagation policy is given (spec/api.md 6.6, point 3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents stay and lose their owner reference.
    Orphan,
    /// The object goes at once, dependents afterwards.
    Background,
    /// Dependents go first.
    Foreground,
}

/// One served kind.
#[derive(Debug, Clone, Copy)]
pub struct Kind {
    /// "" for the core group.
    pub group: &'static str,
    /// `v1`.
    pub version: &'static str,
    /// `Job`.
    pub kind: &'static str,
    /// `jobs`: the resource name in URLs.
    pub plural: &'static str,
    /// `job`.
    pub singular: &'static str,
    /// `po` for pods.
    pub short_names: &'static [&'static str],
    /// `all` where `kubectl get all` shows the kind.
    pub categories: &'static [&'static str],
    /// Namespaced or cluster-wide.
    pub scope: Scope,
    /// Name in the schema, e.g. `io.k8s.api.batch.v1.Job`.
    pub definition: &'static str,
    /// Paths below one object.
    pub subresources: &'static [Subresource],
    /// DELETE without a policy.
    pub default_propagation: Propagation,
    /// DELETE is graceful (Pods only).
    pub graceful: bool,
    /// PUT without resourceVersion is allowed (not for Leases and PodDisruptionBudgets).
    pub unconditional_update: bool,
    /// DELETE answers with the object instead of a Status (pods, services, serviceaccounts, namespaces, ...).
    pub delete_returns_object: bool,
    /// Field labels beside metadata.name and metadata.namespace: (label, JSON pointer into the object).
    pub field_labels: &'static [(&'static str, &'static str)],
    /// metadata.generation is kept.
    pub has_generation: bool,
    /// PUT of what does not exist creates it (Leases, Services, Events, RBAC, ...).
    pub create_on_update: bool,
    /// Verbs of the main resource, in discovery order.
    pub verbs: &'static [&'static str],
    /// Defaulting, validation, printing and other behaviour specific to this kind.
    pub strategy: &'static Strategy,
}

/// A path below one object, such as `/status`.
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
    /// `v1` or `batch/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.into() } else { [self.group, "/", self.version].concat() }
    }
    pub(crate) fn has_api_version(&self, api_version: &str) -> bool {
        if self.group.is_empty() { api_version == self.version } else { api_version.split_once('/') == Some((self.group, self.version)) }
    }
    /// `jobs.batch`, `pods`: how messages name the resource.
    pub fn qualified_resource(&self) -> String {
        if self.group.is_empty() { self.plural.into() } else { format!("{}.{}", self.plural, self.group) }
    }
    /// Whether objects live in a namespace.
    pub fn namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }
    /// Whether the kind can be listed and watched, but never has objects.
    pub fn is_always_empty(&self) -> bool {
        !self.verbs.contains(&"create")
    }
    /// The subresource of that name, if the kind has it.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }
}
