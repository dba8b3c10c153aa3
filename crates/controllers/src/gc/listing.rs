//! What lived in a namespace at one moment: one look at everything serves all owners that are let go at about the same time.
//!
//! In: lists of metadata, one after the other for each kind. Out: the dependents of an owner. Never: of an owner that was deleted after the
//! first list: its newest dependents might be missing.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use piecework_reconcile::ownership;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Listing {
    /// Of the first list: the others are not older.
    revision: Option<u64>,
    /// UIDs of objects that were being deleted by then.
    deleting: BTreeSet<String>,
    /// By the UID of an owner, with their kinds.
    dependents: BTreeMap<String, Vec<(usize, ObjectMeta)>>,
}

impl Listing {
    /// `revision`: that of the list.
    pub fn add(&mut self, kind: usize, revision: Option<u64>, objects: impl IntoIterator<Item = ObjectMeta>) {
        let first = *self.revision.get_or_insert(revision.unwrap_or(0));
        for object in objects {
            if object.deletion_timestamp.is_some() && ownership::revision(&object).is_some_and(|deleted| deleted <= first) {
                self.deleting.insert(ownership::uid(&object).to_owned());
            }
            let owners: BTreeSet<&str> = object.owner_references.iter().flatten().map(|owner| owner.uid.as_str()).collect();
            for owner in owners {
                self.dependents.entry(owner.to_owned()).or_default().push((kind, object.clone()));
            }
        }
    }

    /// Whether everything that depended on the owner when it was deleted is here.
    pub fn serves(&self, owner: &ObjectMeta) -> bool {
        self.deleting.contains(ownership::uid(owner))
    }

    pub fn dependents(&self, owner: &ObjectMeta) -> &[(usize, ObjectMeta)] {
        self.dependents.get(ownership::uid(owner)).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn an_owner_deleted_during_the_lists_is_not_served() {
        let object = |uid: &str, version: u32, deleted: bool, owner: &str| -> ObjectMeta {
            let deleted = deleted.then_some("2026-01-01T00:00:00Z");
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "o", "uid": owner});
            piecework_codec::from_value(json!({
                "uid": uid, "resourceVersion": version.to_string(), "deletionTimestamp": deleted, "ownerReferences": [owner, owner]
            }))
            .unwrap()
        };
        let mut listing = Listing::default();
        listing.add(0, Some(10), [object("before", 10, true, "x"), object("stays", 3, false, "x")]);
        listing.add(1, Some(12), [object("during", 11, true, "y")]);
        for (uid, served) in [("before", true), ("stays", false), ("during", false), ("after", false)] {
            assert_eq!(listing.serves(&object(uid, 20, true, "")), served, "{uid}");
        }
        let of = |uid: &str| -> Vec<(usize, String)> {
            let found = listing.dependents(&object(uid, 20, true, "")).iter();
            found.map(|(kind, meta)| (*kind, meta.uid.clone().unwrap())).collect()
        };
        assert_eq!(of("x"), [(0, "before".to_owned()), (0, "stays".to_owned())]);
        assert_eq!((of("y"), of("z")), (vec![(1, "during".to_owned())], Vec::new()));
    }
}
