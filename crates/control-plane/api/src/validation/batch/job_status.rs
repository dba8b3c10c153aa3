//! Validates writes to a Job's `/status`, in upstream's order (spec/jobs.md 3.4).
//!
//! Counters and UIDs are always checked. Other rules apply only to fields that the update changes.

use std::collections::BTreeSet;

use jiff::Timestamp;
use piecework_json::Value;

use crate::{
    index_set::CompletionIndexes,
    status::FieldError,
    validation::meta::fields::{
        check_non_negative, int, invalid_without_value, is_present, list, text,
    },
};

fn condition_is(status: &Value, kind: &str, value: &str) -> bool {
    list(status, "conditions").iter().any(|c| c["type"] == kind && c["status"] == value)
}
fn is_true(status: &Value, kind: &str) -> bool {
    condition_is(status, kind, "True")
}
fn is_finished(status: &Value) -> bool {
    is_true(status, "Complete") || is_true(status, "Failed")
}
fn number(status: &Value, field: &str) -> i64 {
    int(status, field).unwrap_or(0)
}
fn parse_time(status: &Value, field: &str) -> Option<Timestamp> {
    text(status, field).parse().ok()
}
fn count_uncounted_pods(status: &Value) -> usize {
    ["succeeded", "failed"]
        .iter()
        .map(|outcome| list(&status["uncountedTerminatedPods"], outcome).len())
        .sum()
}

/// The old and new status of a Job.
struct StatusUpdate<'a> {
    spec: &'a Value,
    status: &'a Value,
    old_status: &'a Value,
}

impl StatusUpdate<'_> {
    fn has_changed(&self, field: &str) -> bool {
        self.status[field] != self.old_status[field]
    }
    /// Returns true if the condition changed to or from `True`.
    fn has_condition_changed(&self, kind: &str) -> bool {
        is_true(self.status, kind) != is_true(self.old_status, kind)
    }
    fn has_condition(&self, kind: &str) -> bool {
        is_true(self.status, kind)
    }
    fn had_condition(&self, kind: &str) -> bool {
        is_true(self.old_status, kind)
    }
}

/// Validates a status update.
pub fn validate(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let change =
        StatusUpdate { spec: &new["spec"], status: &new["status"], old_status: &old["status"] };
    validate_counters(change.status, errors);
    validate_completion(&change, errors);
    validate_finished(&change, errors);
    validate_indexes(&change, errors);
    let status = change.status;
    let finishes = is_finished(change.status) != is_finished(change.old_status);
    if is_finished(status)
        && (finishes || change.has_changed("terminating"))
        && number(status, "terminating") > 0
    {
        errors.push(FieldError::invalid(
            "status.terminating",
            number(status, "terminating"),
            "terminating>0 is invalid for finished job",
        ));
    }
    if (change.has_changed("ready") || change.has_changed("active"))
        && number(status, "ready") > number(status, "active")
    {
        errors.push(FieldError::invalid(
            "status.ready",
            number(status, "ready"),
            "cannot set more ready pods than active",
        ));
    }
    for other in ["Failed", "FailureTarget"] {
        let touched = change.has_condition_changed("SuccessCriteriaMet")
            || change.has_condition_changed(other);
        if touched && change.has_condition("SuccessCriteriaMet") && change.has_condition(other) {
            errors.push(invalid_without_value(
                "status.conditions",
                format!("cannot set SuccessCriteriaMet=True and {other}=true conditions"),
            ));
        }
    }
    if change.has_condition_changed("Complete")
        && is_present(change.spec, "successPolicy")
        && change.has_condition("Complete")
        && !change.has_condition("SuccessCriteriaMet")
    {
        let detail =
            "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True";
        errors.push(invalid_without_value("status.conditions", detail));
    }
    validate_transitions(&change, errors);
}

/// Validates the counters and uncounted Pod UIDs.
fn validate_counters(status: &Value, errors: &mut Vec<FieldError>) {
    for field in ["active", "succeeded", "failed", "ready", "terminating"] {
        check_non_negative(status, "status", field, errors);
    }
    let mut seen = BTreeSet::new();
    for outcome in ["succeeded", "failed"] {
        for (index, uid) in list(&status["uncountedTerminatedPods"], outcome).iter().enumerate() {
            let path = format!("status.uncountedTerminatedPods.{outcome}[{index}]");
            let uid = uid.as_str().unwrap_or_default();
            if uid.is_empty() {
                errors.push(FieldError::invalid(path, uid, "must not be empty"));
            } else if !seen.insert(uid) {
                errors.push(FieldError::duplicate(path, uid));
            }
        }
    }
}

/// Validates the terminal conditions and the completion time.
fn validate_completion(change: &StatusUpdate, errors: &mut Vec<FieldError>) {
    let status = change.status;
    let complete = change.has_condition("Complete");
    for other in ["Failed", "FailureTarget"] {
        if (change.has_condition_changed("Complete") || change.has_condition_changed(other))
            && complete
            && change.has_condition(other)
        {
            errors.push(invalid_without_value(
                "status.conditions",
                format!("cannot set Complete=True and {other}=true conditions"),
            ));
        }
    }
    let invalid_time = |detail: &str| {
        FieldError::invalid("status.completionTime", status["completionTime"].clone(), detail)
    };
    if change.has_condition_changed("Complete") || change.has_changed("completionTime") {
        match (complete, is_present(status, "completionTime")) {
            (false, true) => errors.push(invalid_time(
                "cannot set completionTime when there is no Complete=True condition",
            )),
            (true, false) => errors.push(FieldError::required(
                "status.completionTime",
                "completionTime is required for Complete jobs",
            )),
            _ => {}
        }
    }
    if (change.has_changed("startTime") || change.has_changed("completionTime"))
        && let (Some(start), Some(end)) =
            (parse_time(status, "startTime"), parse_time(status, "completionTime"))
        && end < start
    {
        errors.push(invalid_time("must be equal to or after `startTime`"));
    }
    for (terminal, interim) in [("Failed", "FailureTarget"), ("Complete", "SuccessCriteriaMet")] {
        if (change.has_condition_changed(terminal) || change.has_condition_changed(interim))
            && change.has_condition(terminal)
            && !change.has_condition(interim)
        {
            let detail = format!(
                "cannot set {terminal}=True condition without the {interim}=true condition"
            );
            errors.push(invalid_without_value("status.conditions", detail));
        }
    }
}

fn validate_finished(change: &StatusUpdate, errors: &mut Vec<FieldError>) {
    let status = change.status;
    if !is_finished(status) {
        return;
    }
    let finishes = !is_finished(change.old_status);
    if (finishes || change.has_changed("active")) && number(status, "active") > 0 {
        errors.push(FieldError::invalid(
            "status.active",
            number(status, "active"),
            "active>0 is invalid for finished job",
        ));
    }
    // A suspended Job with zero completions finishes without starting.
    let needs_no_start =
        change.spec["suspend"] == true && int(change.spec, "completions") == Some(0);
    if (finishes || change.has_changed("startTime"))
        && !is_present(status, "startTime")
        && !needs_no_start
    {
        errors.push(FieldError::required(
            "status.startTime",
            "startTime is required for finished job",
        ));
    }
    if (finishes || change.has_changed("uncountedTerminatedPods"))
        && count_uncounted_pods(status) > 0
    {
        let value = status["uncountedTerminatedPods"].clone();
        errors.push(FieldError::invalid(
            "status.uncountedTerminatedPods",
            value,
            "must be empty for finished job",
        ));
    }
}

fn validate_indexes(change: &StatusUpdate, errors: &mut Vec<FieldError>) {
    let spec = change.spec;
    let status = change.status;
    let completed = text(status, "completedIndexes");
    let failed = text(status, "failedIndexes");
    let per_index = is_present(spec, "backoffLimitPerIndex");
    let completions = int(spec, "completions");
    for (field, text, applies) in
        [("completedIndexes", completed, true), ("failedIndexes", failed, per_index)]
    {
        if let Some(completions) = completions.filter(|_| applies && change.has_changed(field))
            && let Err(error) = CompletionIndexes::parse_strict(text, completions)
        {
            errors.push(FieldError::invalid(
                format!("status.{field}"),
                text,
                format!("error parsing {field}: {error}"),
            ));
        }
    }
    if change.has_changed("completedIndexes")
        && !completed.is_empty()
        && spec["completionMode"] != "Indexed"
    {
        let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errors.push(FieldError::invalid("status.completedIndexes", completed, detail));
    }
    if change.has_changed("failedIndexes") && is_present(status, "failedIndexes") && !per_index {
        let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
        errors.push(FieldError::invalid("status.failedIndexes", failed, detail));
    }
    // Parse errors were reported above.
    let parse = |text: &str| CompletionIndexes::parse_valid_items(text, completions.unwrap_or(0));
    if (change.has_changed("completedIndexes") || change.has_changed("failedIndexes"))
        && let Some(index) = parse(completed).intersection(&parse(failed)).iter().next()
    {
        let detail = format!("failedIndexes and completedIndexes overlap at index: {index}");
        errors.push(FieldError::invalid("status.failedIndexes", failed, detail));
    }
}

/// Rejects changes that undo terminal conditions, counters or timestamps.
fn validate_transitions(change: &StatusUpdate, errors: &mut Vec<FieldError>) {
    let spec = change.spec;
    let status = change.status;
    let old_status = change.old_status;
    let check_not_disabled = |kind: &str, qualifier: &str| {
        let cleared = change.had_condition(kind) && !change.has_condition(kind);
        cleared.then(|| {
            invalid_without_value(
                "status.conditions",
                format!("cannot disable the {qualifier}{kind}=True condition"),
            )
        })
    };
    errors.extend(
        ["Failed", "Complete", "FailureTarget"]
            .into_iter()
            .filter_map(|kind| check_not_disabled(kind, "terminal ")),
    );
    let shrinks = |field: &str| number(status, field) < number(old_status, field);
    if shrinks("failed") {
        errors.push(FieldError::invalid(
            "status.failed",
            number(status, "failed"),
            "cannot decrease the failed counter",
        ));
    }
    // Also allow a decrease if parallelism changed again before a scale-down reached the status.
    // Otherwise the controller could never update it.
    let was_scaled_down = || {
        CompletionIndexes::parse_strict(
            text(old_status, "completedIndexes"),
            int(spec, "completions").unwrap_or(i64::MAX),
        )
        .is_err()
    };
    let elastic = spec["completionMode"] == "Indexed"
        && (spec["completions"] == spec["parallelism"] || was_scaled_down());
    if shrinks("succeeded") && !elastic {
        errors.push(FieldError::invalid(
            "status.succeeded",
            number(status, "succeeded"),
            "cannot decrease the succeeded counter",
        ));
    }
    if is_present(old_status, "completionTime")
        && is_present(status, "completionTime")
        && change.has_changed("completionTime")
    {
        errors.push(FieldError::invalid(
            "status.completionTime",
            status["completionTime"].clone(),
            "field is immutable",
        ));
    }
    // Resuming resets the start time (spec/jobs.md 3.1), and the controller may write both changes
    // at once.
    let resumed = change.had_condition("Suspended") && condition_is(status, "Suspended", "False");
    if is_present(old_status, "startTime")
        && change.has_changed("startTime")
        && spec["suspend"] != true
        && !resumed
    {
        let detail = "field is immutable for unsuspended job once set";
        errors.push(FieldError::invalid("status.startTime", status["startTime"].clone(), detail));
    }
    errors.extend(check_not_disabled("SuccessCriteriaMet", ""));
    if change.had_condition("Complete")
        && !change.had_condition("SuccessCriteriaMet")
        && change.has_condition("SuccessCriteriaMet")
    {
        let detail =
            "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
        errors.push(invalid_without_value("status.conditions", detail));
    }
}
