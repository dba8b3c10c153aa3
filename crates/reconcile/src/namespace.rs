//! What the conditions of a namespace say while it is being emptied (spec/api.md 6.6; types, reasons and messages are upstream's).
//!
//! In: what is left in it, the conditions so far, the time. Out: these conditions with all five, if any of the five says something else
//! now. Never: a transition time that moves without a transition, a condition of somebody else lost.

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::NamespaceCondition,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use piecework_api::time::whole_seconds;
use std::collections::BTreeMap;

use crate::ownership::TRACKING_FINALIZER;

/// Objects of one resource that are still there.
#[derive(Debug, Clone)]
pub struct Left {
    /// `configmaps`
    pub resource: String,
    /// "" for the core group.
    pub group: String,
    /// Of each object.
    pub finalizers: Vec<Vec<String>>,
}

/// Whether everything else in the namespace has to wait for this Pod: it may still run, and rely on the rest, or somebody holds it. One
/// that has ended and only waits to be counted does not: its Job may wait for a replacement, which cannot be made any more, and has to go
/// first.
pub fn others_wait_for(pod: &ObjectMeta, phase: &str) -> bool {
    let ended = piecework_api::pod::is_final(phase) || pod.deletion_grace_period_seconds == Some(0);
    !ended || pod.finalizers.iter().flatten().any(|finalizer| finalizer != TRACKING_FINALIZER)
}

/// (type, reason and message while nothing is wrong)
const WELL: [(&str, &str, &str); 5] = [
    ("NamespaceDeletionDiscoveryFailure", "ResourcesDiscovered", "All resources successfully discovered"),
    ("NamespaceDeletionGroupVersionParsingFailure", "ParsedGroupVersions", "All legacy kube types successfully parsed"),
    ("NamespaceDeletionContentFailure", "ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
    (REMAINING, "ContentRemoved", "All content successfully removed"),
    (FINALIZERS, "ContentHasNoFinalizers", "All content-preserving finalizers finished"),
];
const REMAINING: &str = "NamespaceContentRemaining";
const FINALIZERS: &str = "NamespaceFinalizersRemaining";

/// None: `known` says all that already.
pub fn conditions(left: &[Left], known: &[NamespaceCondition], now: Timestamp) -> Option<Vec<NamespaceCondition>> {
    let mut resources: Vec<String> =
        left.iter().map(|left| format!("{}.{} has {} resource instances", left.resource, left.group, left.finalizers.len())).collect();
    resources.sort();
    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    for finalizer in left.iter().flat_map(|left| &left.finalizers).flatten() {
        *finalizers.entry(finalizer).or_default() += 1;
    }
    let finalizers: Vec<String> = finalizers.iter().map(|(name, count)| format!("{name} in {count} resource instances")).collect();
    let mut list = known.to_vec();
    for (type_, reason, message) in WELL {
        let wrong = match type_ {
            REMAINING if !resources.is_empty() => Some(("SomeResourcesRemain", "Some resources are remaining", &resources)),
            FINALIZERS if !finalizers.is_empty() => {
                Some(("SomeFinalizersRemain", "Some content in the namespace has finalizers remaining", &finalizers))
            }
            _ => None,
        };
        let (status, reason, message) = match wrong {
            Some((reason, what, list)) => ("True", reason, format!("{what}: {}", list.join(", "))),
            None => ("False", reason, message.to_owned()),
        };
        let old = list.iter_mut().find(|known| known.type_ == type_);
        let since = old.as_ref().filter(|old| old.status == status).and_then(|old| old.last_transition_time.clone());
        let new = NamespaceCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: since.or(Some(Time(whole_seconds(now)))),
        };
        match old {
            Some(old) => *old = new,
            None => list.push(new),
        }
    }
    (known != list).then_some(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn left(resource: &str, group: &str, finalizers: &[&[&str]]) -> Left {
        let finalizers = finalizers.iter().map(|list| list.iter().map(|name| (*name).to_owned()).collect()).collect();
        Left { resource: resource.into(), group: group.into(), finalizers }
    }

    #[test]
    fn pods_go_before_the_rest() {
        // (phase, grace period, finalizers, the others wait)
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
            assert_eq!(others_wait_for(&pod, phase), wait, "{phase} {grace} {finalizers:?}");
        }
    }

    #[test]
    fn what_is_left_is_named() {
        let at = |second| Timestamp::from_second(second).expect("a small number");
        let held = [left("jobs", "batch", &[&["a.b/c"], &["a.b/c", "d.e/f"]]), left("configmaps", "", &[&[]])];
        let first = conditions(&held, &[], at(1)).expect("nothing was said yet");
        let says = |list: &[NamespaceCondition], type_: &str| {
            let found = list.iter().find(|condition| condition.type_ == type_).cloned().expect("all types are there");
            (
                found.status,
                found.reason.unwrap_or_default(),
                found.message.unwrap_or_default(),
                found.last_transition_time.map(|time| time.0),
            )
        };
        let resources = "Some resources are remaining: configmaps. has 1 resource instances, jobs.batch has 2 resource instances";
        assert_eq!(says(&first, REMAINING), ("True".into(), "SomeResourcesRemain".into(), resources.into(), Some(at(1))));
        let finalizers =
            "Some content in the namespace has finalizers remaining: a.b/c in 2 resource instances, d.e/f in 1 resource instances";
        assert_eq!(says(&first, FINALIZERS).2, finalizers);
        assert_eq!(says(&first, "NamespaceDeletionContentFailure").0, "False");
        assert_eq!(conditions(&held, &first, at(2)), None);
        let theirs = NamespaceCondition { type_: "Theirs".into(), status: "True".into(), ..NamespaceCondition::default() };
        let with_theirs = conditions(&held, std::slice::from_ref(&theirs), at(1)).expect("nothing was said yet");
        assert_eq!((&with_theirs[0], &with_theirs[1..]), (&theirs, &first[..]));
        // Without its finalizers the rest is still there, since the same time.
        let then = conditions(&held[1..], &first, at(3)).expect("something else");
        assert_eq!(
            (says(&then, REMAINING).3, says(&then, FINALIZERS).0, says(&then, FINALIZERS).3),
            (Some(at(1)), "False".into(), Some(at(3)))
        );
    }
}
