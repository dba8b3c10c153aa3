//! Garbage collection decisions: cascading deletion, foreground deletion and orphaning
//! (spec/jobs.md 8, spec/api.md 6.6).
//!
//! Each object is evaluated on its own from the state of its owners and dependents. Deleting an
//! owner only causes its dependents to be re-evaluated.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::ownership::{self, ObjectRef, has_finalizer};

/// The finalizer that keeps an owner until its blocking dependents are deleted.
pub const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
/// The finalizer that keeps an owner until its dependents are orphaned.
pub const ORPHAN_FINALIZER: &str = "orphan";

/// The state of the owner named by an owner reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnerState {
    /// The owner exists with that UID and is not waiting for its dependents.
    Present,
    /// The owner is waiting for its dependents to be deleted (`foregroundDeletion`).
    Waiting,
    /// A live read confirmed that no object with that name and UID exists in the namespace.
    Absent,
}

/// A deletion propagation policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

/// An API request, conditional on the object's observed UID and resourceVersion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GcAction {
    /// Removes the references to these owners.
    DropOwners { object: ObjectRef, owner_uids: Vec<String> },
    /// Deletes the object with this propagation policy.
    Delete { object: ObjectRef, propagation: Propagation },
    /// Removes the finalizer, which lets a pending deletion proceed.
    RemoveFinalizer { object: ObjectRef, finalizer: &'static str },
}

/// An action and its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GcStep {
    /// Index into the `dependents` passed to [`collect`], or `None` for the object itself.
    pub dependent: Option<usize>,
    pub action: GcAction,
}

/// Returns the garbage collection steps for `object`, in order.
///
/// `owners` has one state per owner reference, in the same order. `dependents` are the objects that
/// reference `object`.
pub fn collect(
    object: &ObjectMeta,
    owners: &[OwnerState],
    dependents: &[&ObjectMeta],
) -> Vec<GcStep> {
    if object.deletion_timestamp.is_some() {
        return if has_finalizer(object, ORPHAN_FINALIZER) {
            orphan_dependents(object, dependents)
        } else if has_finalizer(object, FOREGROUND_FINALIZER) {
            finish_foreground(object, dependents)
        } else {
            Vec::new()
        };
    }
    let references = object.owner_references.as_deref().unwrap_or_default();
    let uids = |states: &[OwnerState]| -> Vec<String> {
        references
            .iter()
            .zip(owners)
            .filter(|(_, state)| states.contains(state))
            .map(|(reference, _)| reference.uid.clone())
            .collect()
    };
    let has_live_owner = owners.contains(&OwnerState::Present);
    let stale_uids = uids(&[OwnerState::Absent, OwnerState::Waiting]);
    if stale_uids.is_empty() {
        return Vec::new();
    }
    let action = if has_live_owner {
        GcAction::DropOwners { object: ObjectRef::from_meta(object), owner_uids: stale_uids }
    } else {
        GcAction::Delete {
            object: ObjectRef::from_meta(object),
            propagation: choose_propagation(object, owners, dependents),
        }
    };
    vec![GcStep { dependent: None, action }]
}

fn choose_propagation(
    object: &ObjectMeta,
    owners: &[OwnerState],
    dependents: &[&ObjectMeta],
) -> Propagation {
    let can_wait = !dependents.is_empty() && dependents.iter().all(is_not_waiting);
    if has_finalizer(object, ORPHAN_FINALIZER) {
        Propagation::Orphan
    } else if has_finalizer(object, FOREGROUND_FINALIZER)
        || (owners.contains(&OwnerState::Waiting) && can_wait)
    {
        Propagation::Foreground
    } else {
        Propagation::Background
    }
}

/// Returns whether the object is not in foreground deletion. Waiting for one that is could deadlock
/// on an ownership cycle.
fn is_not_waiting(dependent: &&ObjectMeta) -> bool {
    dependent.deletion_timestamp.is_none() || !has_finalizer(dependent, FOREGROUND_FINALIZER)
}

fn orphan_dependents(object: &ObjectMeta, dependents: &[&ObjectMeta]) -> Vec<GcStep> {
    let uid = ownership::uid(object).to_owned();
    let mut steps: Vec<GcStep> = dependents
        .iter()
        .enumerate()
        .map(|(index, dependent)| GcStep {
            dependent: Some(index),
            action: GcAction::DropOwners {
                object: ObjectRef::from_meta(dependent),
                owner_uids: vec![uid.clone()],
            },
        })
        .collect();
    steps.push(GcStep {
        dependent: None,
        action: GcAction::RemoveFinalizer {
            object: ObjectRef::from_meta(object),
            finalizer: ORPHAN_FINALIZER,
        },
    });
    steps
}

/// Returns whether `dependent` blocks the foreground deletion of `owner`.
pub fn blocks_deletion(dependent: &ObjectMeta, owner: &ObjectMeta) -> bool {
    let mut references = dependent.owner_references.iter().flatten();
    references.any(|reference| {
        reference.uid == ownership::uid(owner) && reference.block_owner_deletion == Some(true)
    })
}

/// Returns the UIDs of `object` and all owners whose foreground deletion transitively waits for it.
/// Waiting for any of them would deadlock.
///
/// `owner` resolves a reference from the given namespace.
pub fn find_waiting_owners(
    object: &ObjectMeta,
    owner: impl Fn(&OwnerReference, Option<&str>) -> Option<ObjectMeta>,
) -> BTreeSet<String> {
    let mut visited = BTreeSet::from([ownership::uid(object).to_owned()]);
    let mut pending = vec![object.clone()];
    while let Some(object) = pending.pop() {
        let owners = object
            .owner_references
            .iter()
            .flatten()
            .filter_map(|reference| owner(reference, object.namespace.as_deref()));
        pending.extend(owners.filter(|owner| {
            !is_not_waiting(&owner)
                && blocks_deletion(&object, owner)
                && visited.insert(ownership::uid(owner).to_owned())
        }));
    }
    visited
}

/// Removes the finalizer once no blocking dependents remain. Each dependent is deleted by its own
/// evaluation, which sees the owner as `Waiting`.
fn finish_foreground(object: &ObjectMeta, dependents: &[&ObjectMeta]) -> Vec<GcStep> {
    if dependents.iter().any(|dependent| blocks_deletion(dependent, object)) {
        return Vec::new();
    }
    vec![GcStep {
        dependent: None,
        action: GcAction::RemoveFinalizer {
            object: ObjectRef::from_meta(object),
            finalizer: FOREGROUND_FINALIZER,
        },
    }]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use OwnerState::{Absent, Present, Waiting};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;

    fn object(
        uid: &str,
        owners: &[(&str, bool)],
        finalizers: &[&str],
        deleting: bool,
    ) -> ObjectMeta {
        let reference = |(uid, block): &(&str, bool)| OwnerReference {
            uid: (*uid).into(),
            block_owner_deletion: Some(*block),
            ..OwnerReference::default()
        };
        ObjectMeta {
            uid: Some(uid.into()),
            owner_references: Some(owners.iter().map(reference).collect()),
            finalizers: Some(finalizers.iter().map(|f| (*f).to_owned()).collect()),
            deletion_timestamp: deleting.then_some(Time(jiff::Timestamp::UNIX_EPOCH)),
            ..ObjectMeta::default()
        }
    }

    fn describe(steps: Vec<GcStep>) -> Vec<String> {
        steps
            .into_iter()
            .map(|step| {
                let (object, action) = match step.action {
                    GcAction::DropOwners { object, owner_uids } => {
                        (object, format!("drop {}", owner_uids.join("+")))
                    }
                    GcAction::Delete { object, propagation } => {
                        (object, format!("delete {propagation:?}"))
                    }
                    GcAction::RemoveFinalizer { object, finalizer } => {
                        (object, format!("strip {finalizer}"))
                    }
                };
                format!("{}: {action}", object.uid)
            })
            .collect()
    }

    #[test]
    fn dependents_follow_their_owners() {
        let child = object("c", &[("x", true)], &[], false);
        // (owners' states, finalizers, has dependents, deleting, expected)
        type Row<'a> = (&'a [OwnerState], &'a [&'a str], bool, bool, &'a [&'a str]);
        let rows: [Row<'_>; 12] = [
            (&[], &[], true, false, &[]),
            (&[Present], &[], false, false, &[]),
            (&[Absent], &[], false, false, &["x: delete Background"]),
            (&[Absent, Absent], &[], false, false, &["x: delete Background"]),
            (&[Absent], &[], true, false, &["x: delete Background"]),
            (&[Absent], &[ORPHAN_FINALIZER], false, false, &["x: delete Orphan"]),
            (&[Absent], &[FOREGROUND_FINALIZER], false, false, &["x: delete Foreground"]),
            (&[Absent, Present], &[], false, false, &["x: drop o0"]),
            (&[Waiting, Absent, Present], &[], false, false, &["x: drop o0+o1"]),
            (&[Waiting], &[], false, false, &["x: delete Background"]),
            (&[Waiting], &[], true, false, &["x: delete Foreground"]),
            (&[Absent], &[], false, true, &[]),
        ];
        for (owners, finalizers, has_dependents, deleting, expected) in rows {
            let names: Vec<String> = (0..owners.len()).map(|i| format!("o{i}")).collect();
            let references: Vec<(&str, bool)> =
                names.iter().map(|name| (name.as_str(), true)).collect();
            let object = object("x", &references, finalizers, deleting);
            let dependents: &[&ObjectMeta] = if has_dependents { &[&child] } else { &[] };
            assert_eq!(
                describe(collect(&object, owners, dependents)),
                expected,
                "{owners:?} {finalizers:?} {has_dependents} {deleting}"
            );
        }
    }

    #[test]
    fn ownership_cycle_does_not_deadlock() {
        let first = object("a", &[("b", true)], &[FOREGROUND_FINALIZER], true);
        let second = object("b", &[("a", true)], &[], false);
        assert_eq!(describe(collect(&second, &[Waiting], &[&first])), ["b: delete Background"]);
        let sibling = object("c", &[("b", true)], &[], false);
        assert_eq!(
            describe(collect(&second, &[Waiting], &[&first, &sibling])),
            ["b: delete Background"]
        );
    }

    #[test]
    fn foreground_waits_for_blocking_dependents() {
        let owner = object("x", &[], &[FOREGROUND_FINALIZER], true);
        let blocking = object("b", &[("x", true)], &[], true);
        let non_blocking = object("l", &[("x", false)], &[], false);
        assert!(collect(&owner, &[], &[&blocking, &non_blocking]).is_empty());
        assert_eq!(
            describe(collect(&owner, &[], &[&non_blocking])),
            ["x: strip foregroundDeletion"]
        );
    }

    #[test]
    fn orphaning_drops_the_references_first() {
        let owner = object("x", &[], &[ORPHAN_FINALIZER], true);
        let child = object("c", &[("x", true), ("y", true)], &[], false);
        assert_eq!(describe(collect(&owner, &[], &[&child])), ["c: drop x", "x: strip orphan"]);
    }
}
