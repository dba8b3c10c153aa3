//! What a DELETE does to an object (spec/api.md 6.6): grace periods, finalizers, cascade policies. Pure.
//!
//! In: kind, stored object, options, now. Out: remove, store this, or keep as it is. Never: I/O; an object that still has finalizers
//! removed.

use std::time::Duration;

use jiff::Timestamp;
use piecework_api::{
    defaults::TERMINATION_GRACE_PERIOD_SECONDS,
    kinds::{Kind, Propagation},
    meta, strategy,
};
use piecework_json::{Value, json};

use crate::strategy::KindStrategy;

/// Objects of a collection that are deleted at the same time, and so share a sync.
pub const DELETIONS_AT_ONCE: usize = 32;

#[derive(Debug, Clone, Default)]
pub(crate) struct DeleteOptions {
    pub(crate) grace_period_seconds: Option<i64>,
    pub(crate) propagation: Option<Propagation>,
    /// The old form: true is Orphan, false Background.
    pub(crate) orphan_dependents: Option<bool>,
    pub(crate) uid: Option<String>,
    pub(crate) resource_version: Option<String>,
    pub(crate) dry_run: bool,
}

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
/// Longest grace period that is honoured, in seconds: beyond it, times leave the range that clients can print.
pub const MAX_GRACE_SECONDS: i64 = 100 * 365 * 24 * 3600;

/// Outcome of a DELETE for one object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Plan {
    /// Gone at once.
    Remove,
    /// Marked as being deleted; somebody else finishes.
    Store(Value),
    /// Already being deleted, and nothing in the options changes that.
    Keep,
}

/// Decides. The second value holds warnings for the client.
pub(crate) fn plan(kind: &Kind, object: &Value, options: &DeleteOptions, now: Timestamp) -> (Plan, Vec<String>) {
    let deleting = meta::deleting(object);
    let grace = if kind.graceful { options.grace_period_seconds.map(shortened) } else { None };
    // While a grace period runs, a deletion that does not shorten it changes nothing, the finalizers neither.
    let left = object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
    if deleting && kind.graceful && left > 0 && grace.is_none_or(|asked| asked >= left) {
        return (Plan::Keep, Vec::new());
    }
    let mut marked = object.clone();
    let warnings = set_policy_finalizer(kind, &mut marked, options);
    if !deleting {
        let seconds = if kind.graceful { first_grace(object, grace) } else { 0 };
        mark(kind, &mut marked, now, seconds);
    } else if kind.graceful {
        shorten(&mut marked, grace, now);
    }
    let plan = if complete(kind, &marked) {
        Plan::Remove
    } else if marked == *object {
        Plan::Keep
    } else {
        Plan::Store(marked)
    };
    (plan, warnings)
}

/// Whether nothing holds an object that is being deleted any more: no finalizer and no running grace period.
pub(crate) fn complete(kind: &Kind, object: &Value) -> bool {
    let namespace_held =
        KindStrategy::for_kind(kind).is_namespace && object["spec"]["finalizers"].as_array().is_some_and(|list| !list.is_empty());
    meta::deleting(object)
        && meta::finalizers(object).is_empty()
        && object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && !namespace_held
}

/// Gives a Pod that went at once the mark that it never had: clients such as Airflow tell by it a deletion from the loss of a label.
pub(crate) fn mark_removed(kind: &Kind, object: &mut Value, now: Timestamp) {
    if kind.graceful && !meta::deleting(object) {
        mark(kind, object, now, 0);
    }
}

/// Negative is one second, as upstream has it.
fn shortened(seconds: i64) -> i64 {
    if seconds < 0 { 1 } else { seconds.min(MAX_GRACE_SECONDS) }
}

/// The grace period of a first deletion: none for a Pod that runs nowhere or has ended.
fn first_grace(pod: &Value, asked: Option<i64>) -> i64 {
    let unscheduled = pod["spec"]["nodeName"].as_str().unwrap_or("").is_empty();
    let ended = piecework_api::pod::says_ended(pod);
    if unscheduled || ended {
        return 0;
    }
    asked.unwrap_or_else(|| shortened(pod["spec"]["terminationGracePeriodSeconds"].as_i64().unwrap_or(TERMINATION_GRACE_PERIOD_SECONDS)))
}

fn mark(kind: &Kind, object: &mut Value, now: Timestamp, grace: i64) {
    let at = now.checked_add(Duration::from_secs(grace.unsigned_abs())).unwrap_or(now);
    let generation = object["metadata"]["generation"].as_i64();
    let metadata = &mut object["metadata"];
    metadata["deletionTimestamp"] = Value::from(strategy::time(at));
    if KindStrategy::for_kind(kind).is_namespace {
        object["status"]["phase"] = json!("Terminating");
        return;
    }
    metadata["deletionGracePeriodSeconds"] = json!(grace);
    if let Some(generation) = generation.filter(|_| kind.has_generation) {
        metadata["generation"] = json!(generation + 1);
    }
}

/// A later deletion may only shorten the grace period. If what it asks for is over already, whoever ends the Pod still gets a second.
fn shorten(object: &mut Value, asked: Option<i64>, now: Timestamp) {
    let metadata = &mut object["metadata"];
    let before = metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
    let Some(asked) = asked.filter(|asked| *asked < before) else { return };
    let ends: Option<Timestamp> = metadata["deletionTimestamp"].as_str().and_then(|text| text.parse().ok());
    let sooner = ends.and_then(|ends| ends.checked_sub(Duration::from_secs((before - asked).unsigned_abs())).ok());
    if let Some(sooner) = sooner {
        metadata["deletionTimestamp"] = Value::from(strategy::time(sooner.max(now)));
    }
    let over = sooner.is_some_and(|sooner| sooner < now);
    metadata["deletionGracePeriodSeconds"] = json!(if over { asked.min(1) } else { asked });
}

fn set_policy_finalizer(kind: &Kind, object: &mut Value, options: &DeleteOptions) -> Vec<String> {
    let kind_strategy = KindStrategy::for_kind(kind);
    // Only the garbage collector would remove the finalizer.
    if !kind_strategy.garbage_collected {
        return Vec::new();
    }
    let mut finalizers: Vec<String> = meta::finalizers(object).into_iter().map(str::to_owned).collect();
    let explicit =
        options.propagation.or(options.orphan_dependents.map(|orphan| if orphan { Propagation::Orphan } else { Propagation::Background }));
    let mut warnings = Vec::new();
    let policy = match explicit {
        Some(policy) => policy,
        // A finalizer that is already there decides.
        None if finalizers.iter().any(|f| f == ORPHAN || f == FOREGROUND) => return warnings,
        None => {
            if kind.default_propagation == Propagation::Orphan {
                warnings.extend(kind_strategy.default_orphan_warning.map(str::to_owned));
            }
            kind.default_propagation
        }
    };
    let wanted = match policy {
        Propagation::Orphan => Some(ORPHAN),
        Propagation::Foreground => Some(FOREGROUND),
        Propagation::Background => None,
    };
    finalizers.retain(|finalizer| (finalizer != ORPHAN && finalizer != FOREGROUND) || Some(finalizer.as_str()) == wanted);
    if let Some(wanted) = wanted.filter(|wanted| !finalizers.iter().any(|finalizer| finalizer == wanted)) {
        finalizers.push(wanted.to_owned());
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
