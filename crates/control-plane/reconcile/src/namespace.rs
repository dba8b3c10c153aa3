//! Computes the conditions of a terminating namespace (spec/api.md 6.6).
//!
//! Types, reasons and messages match upstream. Conditions of other types are preserved.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::NamespaceCondition,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use piecework_api::time::truncate_to_seconds;
use piecework_batch_api::team::ACCOUNT_ANNOTATION;

use crate::ownership::TRACKING_FINALIZER;

/// How long finalizers can keep a deleted object in the namespace of a member who is being removed.
pub const FINALIZER_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);

/// The objects of one resource that remain in the namespace.
#[derive(Debug, Clone)]
pub struct RemainingObjects {
    /// The plural resource name, such as `configmaps`.
    pub resource: String,
    /// "" for the core group.
    pub group: String,
    /// The finalizers of each object.
    pub finalizers: Vec<Vec<String>>,
}

/// Returns whether this Pod must be removed before the namespace's other objects.
///
/// That applies if it may still be running or has a foreign finalizer. A terminated Pod with only
/// the tracking finalizer does not block: its Job may be waiting for a replacement that can no
/// longer be created, so the Job has to be deleted first.
pub fn blocks_content_deletion(pod: &ObjectMeta, phase: &str) -> bool {
    let terminated = piecework_api::pod::is_terminal_phase(phase)
        || pod.deletion_grace_period_seconds == Some(0);
    !terminated || pod.finalizers.iter().flatten().any(|finalizer| finalizer != TRACKING_FINALIZER)
}

/// Returns whether to remove all finalizers of an object in a terminating namespace.
///
/// Members cannot add finalizers, but can keep those of controllers and operators waiting.
pub fn has_overdue_finalizers(namespace: &ObjectMeta, object: &ObjectMeta, now: Timestamp) -> bool {
    let deleted_at = object.deletion_timestamp.as_ref();
    namespace.annotations.as_ref().is_some_and(|all| all.contains_key(ACCOUNT_ANNOTATION))
        && object.finalizers.as_ref().is_some_and(|all| !all.is_empty())
        && deleted_at.is_some_and(|time| now.duration_since(time.0) >= FINALIZER_TIMEOUT)
}

/// The type, reason and message of each condition while it is `False`.
const DEFAULT_CONDITIONS: [(&str, &str, &str); 5] = [
    (
        "NamespaceDeletionDiscoveryFailure",
        "ResourcesDiscovered",
        "All resources successfully discovered",
    ),
    (
        "NamespaceDeletionGroupVersionParsingFailure",
        "ParsedGroupVersions",
        "All legacy kube types successfully parsed",
    ),
    (FAILURE, "ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
    (REMAINING, "ContentRemoved", "All content successfully removed"),
    (FINALIZERS, "ContentHasNoFinalizers", "All content-preserving finalizers finished"),
];
const FAILURE: &str = "NamespaceDeletionContentFailure";
const REMAINING: &str = "NamespaceContentRemaining";
const FINALIZERS: &str = "NamespaceFinalizersRemaining";

/// Returns the updated conditions, or `None` if `current` is up to date. `failures` has a message
/// for each kind that could not be emptied.
pub fn compute_conditions(
    remaining: &[RemainingObjects],
    failures: &[String],
    current: &[NamespaceCondition],
    now: Timestamp,
) -> Option<Vec<NamespaceCondition>> {
    let mut resources: Vec<String> = remaining
        .iter()
        .map(|remaining| {
            format!(
                "{}.{} has {} resource instances",
                remaining.resource,
                remaining.group,
                remaining.finalizers.len()
            )
        })
        .collect();
    resources.sort();
    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    for finalizer in remaining.iter().flat_map(|remaining| &remaining.finalizers).flatten() {
        *finalizers.entry(finalizer).or_default() += 1;
    }
    let finalizers: Vec<String> = finalizers
        .iter()
        .map(|(name, count)| format!("{name} in {count} resource instances"))
        .collect();
    let failed = format!("Failed to delete all resource types, {} remaining", failures.len());
    let mut list = current.to_vec();
    for (type_, reason, message) in DEFAULT_CONDITIONS {
        let blocker = match type_ {
            FAILURE if !failures.is_empty() => {
                Some(("ContentDeletionFailed", failed.as_str(), failures))
            }
            REMAINING if !resources.is_empty() => {
                Some(("SomeResourcesRemain", "Some resources are remaining", resources.as_slice()))
            }
            FINALIZERS if !finalizers.is_empty() => Some((
                "SomeFinalizersRemain",
                "Some content in the namespace has finalizers remaining",
                finalizers.as_slice(),
            )),
            _ => None,
        };
        let (status, reason, message) = match blocker {
            Some((reason, prefix, list)) => {
                ("True", reason, format!("{prefix}: {}", list.join(", ")))
            }
            None => ("False", reason, message.to_owned()),
        };
        let old = list.iter_mut().find(|current| current.type_ == type_);
        let since = old
            .as_ref()
            .filter(|old| old.status == status)
            .and_then(|old| old.last_transition_time.clone());
        let new = NamespaceCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: since.or(Some(Time(truncate_to_seconds(now)))),
        };
        match old {
            Some(old) => *old = new,
            None => list.push(new),
        }
    }
    (current != list).then_some(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remaining(resource: &str, group: &str, finalizers: &[&[&str]]) -> RemainingObjects {
        let finalizers = finalizers
            .iter()
            .map(|list| list.iter().map(|name| (*name).to_owned()).collect())
            .collect();
        RemainingObjects { resource: resource.into(), group: group.into(), finalizers }
    }

    #[test]
    fn pods_are_deleted_first() {
        // (phase, grace period, finalizers, blocks)
        let rows: [(&str, i64, &[&str], bool); 6] = [
            ("Running", 30, &[], true),
            ("Running", 30, &[TRACKING_FINALIZER], true),
            ("Failed", 30, &[TRACKING_FINALIZER], false),
            ("Pending", 0, &[TRACKING_FINALIZER], false),
            ("Pending", 0, &["a.b/c"], true),
            ("Succeeded", 30, &[TRACKING_FINALIZER, "a.b/c"], true),
        ];
        for (phase, grace, finalizers, wait) in rows {
            let pod = ObjectMeta {
                deletion_grace_period_seconds: Some(grace),
                finalizers: Some(finalizers.iter().map(|name| (*name).to_owned()).collect()),
                ..ObjectMeta::default()
            };
            assert_eq!(
                blocks_content_deletion(&pod, phase),
                wait,
                "{phase} {grace} {finalizers:?}"
            );
        }
    }

    #[test]
    fn conditions_list_remaining_content() {
        let at = |second| Timestamp::from_second(second).expect("a valid timestamp");
        let objects = [
            remaining("jobs", "batch", &[&["a.b/c"], &["a.b/c", "d.e/f"]]),
            remaining("configmaps", "", &[&[]]),
        ];
        let first =
            compute_conditions(&objects, &[], &[], at(1)).expect("conditions should be added");
        let summarize = |list: &[NamespaceCondition], type_: &str| {
            let found = list
                .iter()
                .find(|condition| condition.type_ == type_)
                .cloned()
                .expect("all types are there");
            (
                found.status,
                found.reason.unwrap_or_default(),
                found.message.unwrap_or_default(),
                found.last_transition_time.map(|time| time.0),
            )
        };
        let resources = "Some resources are remaining: configmaps. has 1 resource instances, \
             jobs.batch has 2 resource instances";
        assert_eq!(
            summarize(&first, REMAINING),
            ("True".into(), "SomeResourcesRemain".into(), resources.into(), Some(at(1)))
        );
        let finalizers = "Some content in the namespace has finalizers remaining: a.b/c in 2 \
             resource instances, d.e/f in 1 resource instances";
        assert_eq!(summarize(&first, FINALIZERS).2, finalizers);
        assert_eq!(summarize(&first, "NamespaceDeletionContentFailure").0, "False");
        assert_eq!(compute_conditions(&objects, &[], &first, at(2)), None);
        let foreign = NamespaceCondition {
            type_: "Theirs".into(),
            status: "True".into(),
            ..NamespaceCondition::default()
        };
        let with_foreign = compute_conditions(&objects, &[], std::slice::from_ref(&foreign), at(1))
            .expect("conditions should be added");
        assert_eq!((&with_foreign[0], &with_foreign[1..]), (&foreign, &first[..]));
        // Only the finalizer condition transitions, so the other keeps its timestamp.
        let updated = compute_conditions(&objects[1..], &[], &first, at(3))
            .expect("conditions should change");
        assert_eq!(
            (
                summarize(&updated, REMAINING).3,
                summarize(&updated, FINALIZERS).0,
                summarize(&updated, FINALIZERS).3
            ),
            (Some(at(1)), "False".into(), Some(at(3)))
        );
    }
}
