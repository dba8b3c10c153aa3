//! Evaluates a Job's Pod failure and replacement policies. Implemented from spec/jobs.md 4.9.3 and
//! 4.9.5, independently of the controller.

use serde_json::Value;

use super::object::{as_str, find_true_condition, is_command, is_deleting, is_true, phase};

/// Returns whether the Job counts a Pod only once it has reached a terminal phase.
pub fn counts_only_terminal_pods(job: &Value) -> bool {
    job["spec"]["podReplacementPolicy"] == "Failed" || job["spec"]["podFailurePolicy"].is_object()
}

/// Returns whether the first rule that matches the failed Pod has the action `Ignore`.
pub fn is_failure_ignored(job: &Value, pod: &Value) -> bool {
    let per_index = !job["spec"]["backoffLimitPerIndex"].is_null();
    let rules = job["spec"]["podFailurePolicy"]["rules"].as_array();
    let is_applicable = |rule: &&Value| rule["action"] != "FailIndex" || per_index;
    rules
        .into_iter()
        .flatten()
        .filter(is_applicable)
        .find(|rule| rule_matches(rule, pod))
        .is_some_and(|rule| rule["action"] == "Ignore")
}

/// Returns whether the Job's Pods stop and restart together.
pub fn disrupts_all(job: &Value) -> bool {
    job["spec"]["scheduling"]["disruptionMode"]["all"].is_object()
}

/// Returns whether the scheduler evicted the Pod because its gang could not be completed. That is
/// not a failure.
pub fn is_gang_released(pod: &Value) -> bool {
    find_true_condition(pod, "DisruptionTarget")
        .is_some_and(|condition| condition["reason"] == "GangReleasedByScheduler")
}

/// Returns whether the Pod runs a command that was ended from outside (ADR 0055).
pub fn is_interrupted(pod: &Value) -> bool {
    let is_disrupted = is_deleting(pod) || find_true_condition(pod, "DisruptionTarget").is_some();
    let is_abandoned = is_disrupted && phase(pod) != "Succeeded";
    read_interruption(pod)
        .unwrap_or(is_command(pod) && (is_abandoned || pod["spec"]["nodeName"].is_null()))
}

/// Returns whether the node considers a command interrupted, if it has decided.
pub fn read_interruption(pod: &Value) -> Option<bool> {
    let conditions = pod["status"]["conditions"].as_array()?;
    conditions
        .iter()
        .find(|condition| condition["type"] == "piecework.dev/Interrupted")
        .map(is_true)
}

fn rule_matches(rule: &Value, pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();
    let has_condition = |pattern: &Value| {
        conditions.into_iter().flatten().any(|condition| {
            as_str(&condition["type"]) == as_str(&pattern["type"]) && is_true(condition)
        })
    };
    if rule["onPodConditions"].as_array().is_some_and(|patterns| patterns.iter().any(has_condition))
    {
        return true;
    }
    let exit_codes = rule["onExitCodes"]["values"].as_array();
    let is_listed = |code: i64| {
        exit_codes.is_some_and(|values| values.iter().any(|value| value.as_i64() == Some(code)))
    };
    let statuses = pod["status"]["containerStatuses"].as_array();
    let codes = statuses
        .into_iter()
        .flatten()
        .filter_map(|status| status["state"]["terminated"]["exitCode"].as_i64())
        .filter(|code| *code != 0);
    match as_str(&rule["onExitCodes"]["operator"]) {
        "In" => codes.into_iter().any(is_listed),
        "NotIn" => codes.into_iter().any(|code| !is_listed(code)),
        _ => false,
    }
}
