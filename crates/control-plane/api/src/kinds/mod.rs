//! The registry of served kinds.
//!
//! Each kind is one row. Routes, discovery and OpenAPI follow from its [`Kind`] fields; defaulting,
//! validation and quota accounting follow from its [`Strategy`]. To add a kind, add a row to
//! `stored.rs` and write the functions that it names.
//!
//! The functions here know only the built-in kinds. A [`KindSet`] adds those of one server.

mod api_extensions;
mod autoscaling;
mod create_only;
mod custom;
mod empty;
mod metrics;
mod networking;
mod set;
mod stored;
mod unsupported;
mod workloads;

use std::borrow::Cow::Borrowed;

use create_only::CREATE_ONLY;
pub use custom::from_definition;
use empty::EMPTY_KINDS;
pub use metrics::METRICS_KINDS;
pub use set::{KindRef, KindSet};
use stored::KINDS;
pub use unsupported::{diagnose_unsupported, explain_unsupported};
pub use workloads::SCALE;

use crate::kind::DEFAULT_STRATEGY;
pub use crate::kind::{CustomStrategy, Kind, Propagation, SchemaId, Scope, Strategy, Subresource};

/// Verbs of most kinds' main resource, in discovery order (spec/api.md 3.3).
const STANDARD_VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

const STATUS: Subresource =
    Subresource { name: "status", verbs: &["get", "patch", "update"], response_kind: None };
const SCALE_SUBRESOURCE: Subresource =
    Subresource { name: "scale", response_kind: Some(("autoscaling", "v1", "Scale")), ..STATUS };

/// Default values that each row overrides.
pub const DEFAULT_KIND: Kind = Kind {
    group: Borrowed(""),
    version: Borrowed("v1"),
    kind: Borrowed(""),
    plural: Borrowed(""),
    singular: Borrowed(""),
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
    is_older_version: false,
    verbs: STANDARD_VERBS,
    strategy: &DEFAULT_STRATEGY,
    custom: None,
};

/// Returns all stored kinds in discovery order (core first).
pub fn kinds() -> &'static [Kind] {
    KINDS
}
/// Returns the stored kinds without their older versions, which serve the same objects.
pub fn preferred_kinds() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().filter(|kind| !kind.is_older_version)
}
/// Returns the stored kinds followed by the always-empty kinds.
pub fn served_kinds() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().chain(EMPTY_KINDS)
}
/// Returns the kinds that support only create and are never stored.
pub fn create_only_kinds() -> &'static [Kind] {
    CREATE_ONLY
}
/// Looks up a served kind by its URL components.
pub fn by_resource(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    served_kinds().find(|k| k.plural == plural && k.group == group && k.version == version)
}
/// Looks up a stored kind by `apiVersion` and `kind`.
pub fn by_kind(api_version: &str, kind: &str) -> Option<&'static Kind> {
    kinds().iter().find(|k| k.kind == kind && k.has_api_version(api_version))
}
/// Returns true if `api_version` and `kind` name a kind that never has objects.
pub fn is_always_empty(api_version: &str, kind: &str) -> bool {
    EMPTY_KINDS.iter().any(|k| k.kind == kind && k.has_api_version(api_version))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rows_are_unique_and_found_both_ways() {
        let mut seen = BTreeSet::new();
        for kind in served_kinds() {
            assert!(
                seen.insert((&*kind.group, &*kind.version, &*kind.plural)),
                "{} twice",
                kind.plural
            );
            assert_eq!(
                by_resource(&kind.group, &kind.version, &kind.plural).unwrap().kind,
                kind.kind
            );
            let plural = by_kind(&kind.api_version(), &kind.kind).map(|found| &found.plural);
            assert_eq!(plural, kind.verbs.contains(&"create").then_some(&kind.plural));
            assert!(kind.definition.ends_with(&format!(".{}", kind.kind)));
            assert_eq!(kind.singular, kind.kind.to_lowercase());
        }
        assert!(by_kind("batch/v1beta1", "CronJob").is_none(), "this version is not served");
    }

    #[test]
    fn every_writable_kind_has_its_own_strategy() {
        for kind in served_kinds() {
            let uses_default = std::ptr::eq(kind.strategy, &DEFAULT_STRATEGY);
            let has_no_rules = kind.is_always_empty() || kind.kind == "ServiceAccount";
            assert_eq!(uses_default, has_no_rules, "{}", kind.qualified_resource());
        }
    }

    #[test]
    fn create_discards_client_status() {
        // Nodes register together with their status.
        for kind in kinds()
            .iter()
            .filter(|kind| kind.subresource("status").is_some() && kind.kind != "Node")
        {
            let mut object = piecework_json::json!({"spec": {}, "status": {"fromClient": true}});
            crate::strategy::prepare_create(kind, &mut object, jiff::Timestamp::UNIX_EPOCH);
            assert!(object["status"]["fromClient"].is_null(), "{}", kind.kind);
        }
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
        assert_eq!(
            (cron_job.short_names, cron_job.default_propagation),
            (&["cj"][..], Propagation::Background)
        );
        let pod = by_kind("v1", "Pod").unwrap();
        assert_eq!(pod.qualified_resource(), "pods");
        assert!(
            pod.graceful
                && pod.subresource("log").is_some()
                && pod.subresource("exec").is_some()
                && pod.subresource("nonesuch").is_none()
        );
        assert!(!by_kind("coordination.k8s.io/v1", "Lease").unwrap().unconditional_update);
    }
}
