//! Merges the agent's Pod conditions with those written by other components.
//!
//! Other conditions are preserved, and `lastTransitionTime` changes only when the status does.

use jiff::Timestamp;
use k8s_openapi::{api::core::v1::PodCondition, apimachinery::pkg::apis::meta::v1::Time};
use piecework_api::time::truncate_to_seconds;

/// The standard conditions in upstream's order. All other conditions come before them.
const STANDARD_ORDER: [&str; 5] =
    ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];

/// The desired value of one condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionUpdate {
    pub type_: &'static str,
    pub status: bool,
    pub reason: Option<&'static str>,
    pub message: Option<String>,
}

impl ConditionUpdate {
    /// Creates a `True` condition without a reason or message.
    pub fn new_true(type_: &'static str) -> Self {
        ConditionUpdate { type_, status: true, reason: None, message: None }
    }

    /// Creates a `False` condition.
    pub fn new_false(type_: &'static str, reason: &'static str, message: Option<String>) -> Self {
        ConditionUpdate { type_, status: false, reason: Some(reason), message }
    }
}

/// Applies `updates` to `conditions` and sorts the result in upstream's order.
pub fn merge(
    mut conditions: Vec<PodCondition>,
    updates: Vec<ConditionUpdate>,
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<PodCondition> {
    for update in updates {
        let status = if update.status { "True" } else { "False" };
        let old = conditions.iter().position(|condition| condition.type_ == update.type_);
        let transition = old
            .map(|index| &conditions[index])
            .filter(|condition| condition.status == status)
            .and_then(|condition| condition.last_transition_time.clone())
            .unwrap_or_else(|| Time(truncate_to_seconds(now)));
        let condition = PodCondition {
            type_: update.type_.to_owned(),
            status: status.to_owned(),
            reason: update.reason.map(str::to_owned),
            message: update.message,
            last_transition_time: Some(transition),
            last_probe_time: None,
            observed_generation: generation,
        };
        match old {
            Some(index) => conditions[index] = condition,
            None => conditions.push(condition),
        }
    }
    conditions.sort_by_key(|condition| {
        STANDARD_ORDER.iter().position(|name| *name == condition.type_).map_or(0, |index| index + 1)
    });
    conditions
}
