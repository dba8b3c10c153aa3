//! Decides the effect of a DELETE from grace periods, finalizers and the propagation policy
//! (spec/api.md 6.6).
//!
//! The functions are pure. An object is removed only when it has no finalizers left.

use std::time::Duration;

use jiff::Timestamp;
use piecework_api::{
    custom,
    defaults::TERMINATION_GRACE_PERIOD_SECONDS,
    kinds::{Kind, Propagation},
    meta, strategy,
};
use piecework_batch_api::team;
use piecework_json::{Value, json};

use crate::strategy::KindStrategy;

/// Objects of a collection that are deleted concurrently, so that they share an fsync.
pub const MAX_CONCURRENT_DELETIONS: usize = 32;

#[derive(Debug, Clone, Default)]
pub(crate) struct DeleteOptions {
    pub(crate) grace_period_seconds: Option<i64>,
    pub(crate) propagation: Option<Propagation>,
    /// The legacy option: true means Orphan and false means Background.
    pub(crate) orphan_dependents: Option<bool>,
    pub(crate) uid: Option<String>,
    pub(crate) resource_version: Option<String>,
    pub(crate) dry_run: bool,
    /// The options as the client sent them, for webhooks.
    pub(crate) sent: Value,
}

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
/// Maximum grace period in seconds. Longer ones produce timestamps that clients cannot format.
pub const MAX_GRACE_SECONDS: i64 = 100 * 365 * 24 * 3600;

/// Outcome of a DELETE for one object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum DeletionPlan {
    /// Remove the object immediately.
    Remove,
    /// Store the object marked for deletion. A controller or node agent completes it.
    Store(Value),
    /// Already being deleted, and nothing in the options changes that.
    Keep,
}

/// Returns the effect of a DELETE and any warnings for the client.
pub(crate) fn plan(
    kind: &Kind,
    object: &Value,
    options: &DeleteOptions,
    now: Timestamp,
) -> (DeletionPlan, Vec<String>) {
    let deleting = meta::is_deleting(object);
    // Only an update may remove a definition, because it hands the names over to others.
    if deleting && KindStrategy::for_kind(kind).is_definition {
        return (DeletionPlan::Keep, Vec::new());
    }
    let grace =
        if kind.graceful { options.grace_period_seconds.map(clamp_grace_period) } else { None };
    // During a grace period, a DELETE that does not shorten it changes nothing, not even the
    // finalizers.
    let current_grace = object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
    if deleting
        && kind.graceful
        && current_grace > 0
        && grace.is_none_or(|requested| requested >= current_grace)
    {
        return (DeletionPlan::Keep, Vec::new());
    }
    let mut marked = object.clone();
    let warnings = set_policy_finalizer(kind, &mut marked, options);
    if !deleting {
        let seconds = if kind.graceful { initial_grace_period(object, grace) } else { 0 };
        mark_deleting(kind, &mut marked, now, seconds);
    } else if kind.graceful {
        shorten_grace_period(&mut marked, grace, now);
    }
    let plan = if is_removable(kind, &marked) {
        DeletionPlan::Remove
    } else if marked == *object {
        DeletionPlan::Keep
    } else {
        DeletionPlan::Store(marked)
    };
    (plan, warnings)
}

/// Returns whether a terminating object can be removed: it has no finalizers and no grace period
/// left.
pub(crate) fn is_removable(kind: &Kind, object: &Value) -> bool {
    let has_spec_finalizers = KindStrategy::for_kind(kind).is_namespace
        && object["spec"]["finalizers"].as_array().is_some_and(|list| !list.is_empty());
    meta::is_deleting(object)
        && meta::finalizers(object).is_empty()
        && object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && !has_spec_finalizers
}

/// Adds a `deletionTimestamp` to a Pod that was removed immediately. Clients such as Airflow use it
/// to tell a deletion from a label change.
pub(crate) fn mark_removed(kind: &Kind, object: &mut Value, now: Timestamp) {
    if kind.graceful && !meta::is_deleting(object) {
        mark_deleting(kind, object, now, 0);
    }
}

/// Caps a grace period. As upstream, a negative one becomes one second.
fn clamp_grace_period(seconds: i64) -> i64 {
    if seconds < 0 { 1 } else { seconds.min(MAX_GRACE_SECONDS) }
}

/// Returns the grace period of a first deletion. It is zero for an unscheduled or terminated Pod.
fn initial_grace_period(pod: &Value, requested: Option<i64>) -> i64 {
    let unscheduled = pod["spec"]["nodeName"].as_str().unwrap_or("").is_empty();
    let is_terminated = piecework_api::pod::is_terminal_json(pod);
    if unscheduled || is_terminated {
        return 0;
    }
    let limit = team::read_annotation(pod).map_or(MAX_GRACE_SECONDS, |_| team::MAX_GRACE_SECONDS);
    requested.map(|seconds| seconds.min(limit)).unwrap_or_else(|| {
        clamp_grace_period(
            pod["spec"]["terminationGracePeriodSeconds"]
                .as_i64()
                .unwrap_or(TERMINATION_GRACE_PERIOD_SECONDS),
        )
    })
}

fn mark_deleting(kind: &Kind, object: &mut Value, now: Timestamp, grace: i64) {
    let deadline = now.checked_add(Duration::from_secs(grace.unsigned_abs())).unwrap_or(now);
    let generation = object["metadata"]["generation"].as_i64();
    let metadata = &mut object["metadata"];
    metadata["deletionTimestamp"] = Value::from(strategy::time(deadline));
    if KindStrategy::for_kind(kind).is_namespace {
        object["status"]["phase"] = json!("Terminating");
        return;
    }
    if KindStrategy::for_kind(kind).is_definition {
        return custom::mark_terminating(object, now);
    }
    metadata["deletionGracePeriodSeconds"] = json!(grace);
    if let Some(generation) = generation.filter(|_| kind.has_generation) {
        metadata["generation"] = json!(generation + 1);
    }
}

/// Shortens the grace period. If a nonzero period has already elapsed, the node agent still gets
/// one second.
fn shorten_grace_period(object: &mut Value, requested: Option<i64>, now: Timestamp) {
    let metadata = &mut object["metadata"];
    let before = metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
    let Some(requested) = requested.filter(|requested| *requested < before) else { return };
    let deadline: Option<Timestamp> =
        metadata["deletionTimestamp"].as_str().and_then(|text| text.parse().ok());
    let new_deadline = deadline.and_then(|deadline| {
        deadline.checked_sub(Duration::from_secs((before - requested).unsigned_abs())).ok()
    });
    if let Some(new_deadline) = new_deadline {
        metadata["deletionTimestamp"] = Value::from(strategy::time(new_deadline.max(now)));
    }
    let has_elapsed = new_deadline.is_some_and(|new_deadline| new_deadline < now);
    metadata["deletionGracePeriodSeconds"] =
        json!(if has_elapsed { requested.min(1) } else { requested });
}

fn set_policy_finalizer(kind: &Kind, object: &mut Value, options: &DeleteOptions) -> Vec<String> {
    let kind_strategy = KindStrategy::for_kind(kind);
    // Only the garbage collector would remove the finalizer.
    if !kind_strategy.garbage_collected {
        return Vec::new();
    }
    let mut finalizers: Vec<String> =
        meta::finalizers(object).into_iter().map(str::to_owned).collect();
    let explicit = options.propagation.or(options
        .orphan_dependents
        .map(|orphan| if orphan { Propagation::Orphan } else { Propagation::Background }));
    let mut warnings = Vec::new();
    let policy = match explicit {
        Some(policy) => policy,
        // An existing finalizer determines the policy.
        None if finalizers.iter().any(|f| f == ORPHAN || f == FOREGROUND) => return warnings,
        None => {
            if kind.default_propagation == Propagation::Orphan {
                warnings.extend(kind_strategy.default_orphan_warning.map(str::to_owned));
            }
            kind.default_propagation
        }
    };
    let required = match policy {
        Propagation::Orphan => Some(ORPHAN),
        // A dependent that stays would let a member block a drain.
        Propagation::Foreground if kind.graceful && team::read_annotation(object).is_some() => None,
        Propagation::Foreground => Some(FOREGROUND),
        Propagation::Background => None,
    };
    finalizers.retain(|finalizer| {
        (finalizer != ORPHAN && finalizer != FOREGROUND) || Some(finalizer.as_str()) == required
    });
    if let Some(required) =
        required.filter(|required| !finalizers.iter().any(|finalizer| finalizer == required))
    {
        finalizers.push(required.to_owned());
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        if finalizers.is_empty() {
            metadata.remove("finalizers");
        } else {
            metadata.insert("finalizers", json!(finalizers));
        }
    }
    warnings
}

#[cfg(test)]
mod tests;
