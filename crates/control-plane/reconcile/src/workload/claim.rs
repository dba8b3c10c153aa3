//! Decides which objects a workload keeps, adopts or releases (spec/workloads.md 1).

use std::sync::Arc;

use k8s_openapi::{Metadata, apimachinery::pkg::apis::meta::v1::ObjectMeta};

use crate::ownership::{self, ObjectRef};

/// The result of matching candidates against a workload.
#[derive(Debug)]
pub struct Claimed<'a, K> {
    /// The workload's objects after adoption, in input order.
    pub owned: Vec<&'a K>,
    /// Selected objects without a controller.
    pub adopt: Vec<ObjectRef>,
    /// Controlled objects that are no longer selected.
    pub release: Vec<ObjectRef>,
}

/// Classifies `candidates` from the owner's namespace. Objects of other controllers are ignored,
/// and an owner that is being deleted neither adopts nor releases.
pub fn claim<'a, K: Metadata<Ty = ObjectMeta>>(
    owner: &ObjectMeta,
    candidates: &'a [Arc<K>],
    selects: impl Fn(&ObjectMeta) -> bool,
) -> Claimed<'a, K> {
    let is_deleting = owner.deletion_timestamp.is_some();
    let mut claimed = Claimed { owned: Vec::new(), adopt: Vec::new(), release: Vec::new() };
    for object in candidates.iter().map(Arc::as_ref) {
        let meta = object.metadata();
        match ownership::controller(meta) {
            Some(controller) if controller.uid != ownership::uid(owner) => {}
            Some(_) if selects(meta) => claimed.owned.push(object),
            Some(_) if !is_deleting => claimed.release.push(ObjectRef::from_meta(meta)),
            None if !is_deleting && meta.deletion_timestamp.is_none() && selects(meta) => {
                claimed.adopt.push(ObjectRef::from_meta(meta));
                claimed.owned.push(object);
            }
            _ => {}
        }
    }
    claimed
}
