//! What a Job's policies say about one Pod, worked out anew from the texts of the specification (4.9.3, 4.9.5).
//!
//! In: stored objects. Out: plain answers. Never: the product's own matcher.

use serde_json::Value;

use super::object::{flag, text};

/// Whether a Pod only counts once it has really ended.
pub fn only_terminal(job: &Value) -> bool {
    job["spec"]["podReplacementPolicy"] == "Failed" || job["spec"]["podFailurePolicy"].is_object()
}

/// Whether the first rule that matches this failed Pod says `Ignore`.
pub fn ignored(job: &Value, pod: &Value) -> bool {
    let per_index = !job["spec"]["backoffLimitPerIndex"].is_null();
    let rules = job["spec"]["podFailurePolicy"]["rules"].as_array();
    let known = |rule: &&Value| rule["action"] != "FailIndex" || per_index;
    rules.into_iter().flatten().filter(known).find(|rule| matches(rule, pod)).is_some_and(|rule| rule["action"] == "Ignore")
}

fn matches(rule: &Value, pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();
    let disrupted = |pattern: &Value| {
        conditions.into_iter().flatten().any(|condition| text(&condition["type"]) == text(&pattern["type"]) && flag(condition))
    };
    if rule["onPodConditions"].as_array().is_some_and(|patterns| patterns.iter().any(disrupted)) {
        return true;
    }
    let wanted = rule["onExitCodes"]["values"].as_array();
    let listed = |code: i64| wanted.is_some_and(|values| values.iter().any(|value| value.as_i64() == Some(code)));
    let ends = pod["status"]["containerStatuses"].as_array();
    let codes =
        ends.into_iter().flatten().filter_map(|status| status["state"]["terminated"]["exitCode"].as_i64()).filter(|code| *code != 0);
    match text(&rule["onExitCodes"]["operator"]) {
        "In" => codes.into_iter().any(listed),
        "NotIn" => codes.into_iter().any(|code| !listed(code)),
        _ => false,
    }
}
