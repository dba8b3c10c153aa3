//! Helpers for owner references and object identity, shared by all controllers.

use k8s_openapi::{
    Metadata, Resource,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};

/// The finalizer that keeps a Job's Pod until it has been counted (spec/jobs.md 4.10).
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Returns a controller reference to `owner` with `blockOwnerDeletion` set.
pub fn build_controller_reference<K: Resource + Metadata<Ty = ObjectMeta>>(
    owner: &K,
) -> OwnerReference {
    OwnerReference {
        api_version: K::API_VERSION.into(),
        kind: K::KIND.into(),
        name: owner.metadata().name.clone().unwrap_or_default(),
        uid: uid(owner.metadata()).to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// Identifies the object and version that a decision was based on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectRef {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The cached version, used as a precondition by some actions.
    pub resource_version: String,
}

impl ObjectRef {
    /// Builds a reference from metadata. Missing fields become empty strings.
    pub fn from_meta(meta: &ObjectMeta) -> Self {
        ObjectRef {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: meta.resource_version.clone().unwrap_or_default(),
        }
    }
}

/// Returns the owner reference with `controller: true`, if any.
pub fn controller(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

/// Returns the UID, or an empty string if it is unset.
pub fn uid(meta: &ObjectMeta) -> &str {
    meta.uid.as_deref().unwrap_or_default()
}

/// Returns the resourceVersion as a store revision, or `None` if it is missing or not numeric.
pub fn revision(meta: &ObjectMeta) -> Option<u64> {
    meta.resource_version.as_deref()?.parse().ok()
}

/// Returns whether the object has this finalizer.
pub fn has_finalizer(meta: &ObjectMeta, finalizer: &str) -> bool {
    meta.finalizers.iter().flatten().any(|f| f == finalizer)
}
