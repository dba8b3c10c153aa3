//! The one registry of kinds. Routes, codecs, discovery and OpenAPI follow from a row here; a kind's defaults, rules and table columns are
//! match arms elsewhere (docs/extending.md has the list).
//!
//! In: nothing. Out: static rows that describe each served kind. Never: a kind whose controller or store does not exist yet
//! (a published resource that does nothing would be a silent promise).

mod create_only;
mod empty;
mod stored;

use create_only::CREATE_ONLY;
use empty::EMPTY_KINDS;
use stored::KINDS;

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

/// Verbs of most kinds' main resource, in discovery order (spec/api.md 3.3).
const STANDARD_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

impl Kind {
    /// `v1` or `batch/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.into() } else { [self.group, "/", self.version].concat() }
    }
    fn has_api_version(&self, api_version: &str) -> bool {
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

/// What most kinds share; each row overrides what differs.
const PLAIN: Kind = Kind {
    group: "",
    version: "v1",
    kind: "",
    plural: "",
    singular: "",
    short_names: &[],
    categories: &[],
    scope: Scope::Namespaced,
    definition: "",
    subresources: &[],
    default_propagation: Propagation::Background,
    graceful: false,
    unconditional_update: true,
    delete_returns_object: false,
    field_labels: &[],
    has_generation: false,
    create_on_update: false,
    verbs: STANDARD_VERBS,
};

/// All kinds that objects can be made of, in discovery order (core first).
pub fn kinds() -> &'static [Kind] {
    KINDS
}
/// These, and after them those whose lists are always empty.
pub fn served() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().chain(EMPTY_KINDS)
}
/// What can be created and is answered at once, without being stored.
pub fn create_only() -> &'static [Kind] {
    CREATE_ONLY
}
/// By URL: group, version, plural.
pub fn by_resource(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    served().find(|k| k.plural == plural && k.group == group && k.version == version)
}
/// By what a manifest says: apiVersion and kind.
pub fn by_kind(api_version: &str, kind: &str) -> Option<&'static Kind> {
    kinds().iter().find(|k| k.kind == kind && k.has_api_version(api_version))
}
/// Whether `api_version` and `kind` name a kind that never has objects.
pub(crate) fn is_always_empty(api_version: &str, kind: &str) -> bool {
    EMPTY_KINDS.iter().any(|k| k.kind == kind && k.has_api_version(api_version))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn rows_are_unique_and_found_both_ways() {
        let mut seen = BTreeSet::new();
        for kind in served() {
            assert!(seen.insert((kind.group, kind.version, kind.plural)), "{} twice", kind.plural);
            assert_eq!(by_resource(kind.group, kind.version, kind.plural).unwrap().kind, kind.kind);
            let made = by_kind(&kind.api_version(), kind.kind).map(|found| found.plural);
            assert_eq!(made, Some(kind.plural).filter(|_| kind.verbs.contains(&"create")));
            assert!(kind.definition.ends_with(&format!(".{}", kind.kind)));
            assert_eq!(kind.singular, kind.kind.to_lowercase());
        }
        assert!(by_kind("batch/v1beta1", "CronJob").is_none(), "only what is served");
    }

    #[test]
    fn core_comes_first() {
        let first_other = kinds().iter().position(|k| !k.group.is_empty()).unwrap();
        assert!(kinds()[first_other..].iter().all(|k| !k.group.is_empty()));
    }

    #[test]
    fn names_in_messages() {
        let job = by_kind("batch/v1", "Job").unwrap();
        assert_eq!(job.qualified_resource(), "jobs.batch");
        assert_eq!(job.default_propagation, Propagation::Orphan);
        let cron_job = by_kind("batch/v1", "CronJob").unwrap();
        assert_eq!((cron_job.short_names, cron_job.default_propagation), (&["cj"][..], Propagation::Background));
        let pod = by_kind("v1", "Pod").unwrap();
        assert_eq!(pod.qualified_resource(), "pods");
        assert!(
            pod.graceful && pod.subresource("log").is_some() && pod.subresource("exec").is_some() && pod.subresource("nonesuch").is_none()
        );
        assert!(!by_kind("coordination.k8s.io/v1", "Lease").unwrap().unconditional_update);
    }
}
