//! A snapshot of owner references, shared by owners that orphan their dependents at about the same
//! time.
//!
//! It is valid only for owners that were deleted before its first list. Otherwise their newest
//! dependents could be missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use piecework_reconcile::ownership;

use super::kinds::Dependent;
use crate::registry::ServedKind;

/// The combined metadata lists of all kinds in a namespace.
#[derive(Default)]
pub struct OwnershipListing {
    /// The revision of the first, and therefore oldest, list.
    revision: Option<u64>,
    /// UIDs of objects that were being deleted at that revision.
    deleting: BTreeSet<String>,
    /// Dependents and their kinds, by owner UID.
    dependents: BTreeMap<String, Vec<Dependent>>,
}

impl OwnershipListing {
    /// Adds the objects of one kind, listed at `revision`.
    pub fn add(
        &mut self,
        kind: &Arc<ServedKind>,
        revision: Option<u64>,
        objects: impl IntoIterator<Item = ObjectMeta>,
    ) {
        let first = *self.revision.get_or_insert(revision.unwrap_or(0));
        for object in objects {
            if object.deletion_timestamp.is_some()
                && ownership::revision(&object).is_some_and(|deleted| deleted <= first)
            {
                self.deleting.insert(ownership::uid(&object).to_owned());
            }
            let owners: BTreeSet<&str> =
                object.owner_references.iter().flatten().map(|owner| owner.uid.as_str()).collect();
            for owner in owners {
                self.dependents
                    .entry(owner.to_owned())
                    .or_default()
                    .push((kind.clone(), object.clone()));
            }
        }
    }

    /// Returns `true` if the listing has every dependent that existed when `owner` was deleted.
    pub fn covers(&self, owner: &ObjectMeta) -> bool {
        self.deleting.contains(ownership::uid(owner))
    }

    /// Returns the listed dependents of `owner`.
    pub fn dependents(&self, owner: &ObjectMeta) -> &[Dependent] {
        self.dependents.get(ownership::uid(owner)).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn does_not_cover_owner_deleted_while_listing() {
        let object = |uid: &str, version: u32, deleted: bool, owner: &str| -> ObjectMeta {
            let deleted = deleted.then_some("2026-01-01T00:00:00Z");
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "o", "uid": owner});
            piecework_codec::from_value(json!({
                "uid": uid,
                "resourceVersion": version.to_string(),
                "deletionTimestamp": deleted,
                "ownerReferences": [owner, owner],
            }))
            .unwrap()
        };
        let kind = Arc::new(crate::registry::namespaced_kinds().remove(0));
        let mut listing = OwnershipListing::default();
        listing.add(
            &kind,
            Some(10),
            [object("before", 10, true, "x"), object("stays", 3, false, "x")],
        );
        listing.add(&kind, Some(12), [object("during", 11, true, "y")]);
        for (uid, is_covered) in
            [("before", true), ("stays", false), ("during", false), ("after", false)]
        {
            assert_eq!(listing.covers(&object(uid, 20, true, "")), is_covered, "{uid}");
        }
        let dependents_of = |uid: &str| -> Vec<String> {
            let found = listing.dependents(&object(uid, 20, true, "")).iter();
            found.map(|(_, meta)| meta.uid.clone().unwrap()).collect()
        };
        assert_eq!(dependents_of("x"), ["before", "stays"]);
        assert_eq!(
            (dependents_of("y"), dependents_of("z")),
            (vec!["during".to_owned()], Vec::new())
        );
    }
}
