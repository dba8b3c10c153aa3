//! Rules of writes to a Job's `/status` (spec/jobs.md 3.4), in upstream's order.
//!
//! In: the new and the stored Job. Out: field errors. Never: a rule about values that this update did not touch, except the plain ones.

use super::indexes;
use crate::{
    status::FieldError,
    validation::meta::fields::{int, invalid_whole, list, non_negative, present, text},
};
use jiff::Timestamp;
use piecework_json::Value;
use std::collections::BTreeSet;

fn condition_is(status: &Value, kind: &str, value: &str) -> bool {
    list(status, "conditions").iter().any(|c| c["type"] == kind && c["status"] == value)
}
fn is_true(status: &Value, kind: &str) -> bool {
    condition_is(status, kind, "True")
}
fn finished(status: &Value) -> bool {
    is_true(status, "Complete") || is_true(status, "Failed")
}
fn number(status: &Value, field: &str) -> i64 {
    int(status, field).unwrap_or(0)
}
fn instant(status: &Value, field: &str) -> Option<Timestamp> {
    text(status, field).parse().ok()
}
fn uncounted(status: &Value) -> usize {
    ["succeeded", "failed"].iter().map(|outcome| list(&status["uncountedTerminatedPods"], outcome).len()).sum()
}

/// A status that is written over another one.
struct Write<'a> {
    spec: &'a Value,
    status: &'a Value,
    before: &'a Value,
}

impl Write<'_> {
    fn changed(&self, field: &str) -> bool {
        self.status[field] != self.before[field]
    }
    /// Whether a condition becomes true, or is no longer.
    fn turned(&self, kind: &str) -> bool {
        is_true(self.status, kind) != is_true(self.before, kind)
    }
    fn is(&self, kind: &str) -> bool {
        is_true(self.status, kind)
    }
    fn was(&self, kind: &str) -> bool {
        is_true(self.before, kind)
    }
}

/// All rules.
pub fn update(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let write = Write { spec: &new["spec"], status: &new["status"], before: &old["status"] };
    plain(write.status, errors);
    ends(&write, errors);
    when_finished(&write, errors);
    index_lists(&write, errors);
    let (status, finishes) = (write.status, finished(write.status) != finished(write.before));
    if finished(status) && (finishes || write.changed("terminating")) && number(status, "terminating") > 0 {
        errors.push(FieldError::invalid("status.terminating", number(status, "terminating"), "terminating>0 is invalid for finished job"));
    }
    if (write.changed("ready") || write.changed("active")) && number(status, "ready") > number(status, "active") {
        errors.push(FieldError::invalid("status.ready", number(status, "ready"), "cannot set more ready pods than active"));
    }
    for other in ["Failed", "FailureTarget"] {
        let touched = write.turned("SuccessCriteriaMet") || write.turned(other);
        if touched && write.is("SuccessCriteriaMet") && write.is(other) {
            errors.push(invalid_whole("status.conditions", format!("cannot set SuccessCriteriaMet=True and {other}=true conditions")));
        }
    }
    if write.turned("Complete") && present(write.spec, "successPolicy") && write.is("Complete") && !write.is("SuccessCriteriaMet") {
        let detail = "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True";
        errors.push(invalid_whole("status.conditions", detail));
    }
    transitions(&write, errors);
}

/// Counters and UIDs.
fn plain(status: &Value, errors: &mut Vec<FieldError>) {
    for field in ["active", "succeeded", "failed", "ready", "terminating"] {
        non_negative(status, "status", field, errors);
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

/// How it ends, and when.
fn ends(write: &Write, errors: &mut Vec<FieldError>) {
    let (status, complete) = (write.status, write.is("Complete"));
    for other in ["Failed", "FailureTarget"] {
        if (write.turned("Complete") || write.turned(other)) && complete && write.is(other) {
            errors.push(invalid_whole("status.conditions", format!("cannot set Complete=True and {other}=true conditions")));
        }
    }
    let misplaced = |detail: &str| FieldError::invalid("status.completionTime", status["completionTime"].clone(), detail);
    if write.turned("Complete") || write.changed("completionTime") {
        match (complete, present(status, "completionTime")) {
            (false, true) => errors.push(misplaced("cannot set completionTime when there is no Complete=True condition")),
            (true, false) => errors.push(FieldError::required("status.completionTime", "completionTime is required for Complete jobs")),
            _ => {}
        }
    }
    if (write.changed("startTime") || write.changed("completionTime"))
        && let (Some(start), Some(end)) = (instant(status, "startTime"), instant(status, "completionTime"))
        && end < start
    {
        errors.push(misplaced("must be equal to or after `startTime`"));
    }
    for (terminal, interim) in [("Failed", "FailureTarget"), ("Complete", "SuccessCriteriaMet")] {
        if (write.turned(terminal) || write.turned(interim)) && write.is(terminal) && !write.is(interim) {
            let detail = format!("cannot set {terminal}=True condition without the {interim}=true condition");
            errors.push(invalid_whole("status.conditions", detail));
        }
    }
}

fn when_finished(write: &Write, errors: &mut Vec<FieldError>) {
    let status = write.status;
    if !finished(status) {
        return;
    }
    let finishes = !finished(write.before);
    if (finishes || write.changed("active")) && number(status, "active") > 0 {
        errors.push(FieldError::invalid("status.active", number(status, "active"), "active>0 is invalid for finished job"));
    }
    // A suspended Job that wants no Pods ends without a start.
    let needs_no_start = write.spec["suspend"] == true && int(write.spec, "completions") == Some(0);
    if (finishes || write.changed("startTime")) && !present(status, "startTime") && !needs_no_start {
        errors.push(FieldError::required("status.startTime", "startTime is required for finished job"));
    }
    if (finishes || write.changed("uncountedTerminatedPods")) && uncounted(status) > 0 {
        let shown = status["uncountedTerminatedPods"].clone();
        errors.push(FieldError::invalid("status.uncountedTerminatedPods", shown, "must be empty for finished job"));
    }
}

fn index_lists(write: &Write, errors: &mut Vec<FieldError>) {
    let (spec, status) = (write.spec, write.status);
    let (completed, failed) = (text(status, "completedIndexes"), text(status, "failedIndexes"));
    let per_index = present(spec, "backoffLimitPerIndex");
    let completions = int(spec, "completions");
    for (field, text, read) in [("completedIndexes", completed, true), ("failedIndexes", failed, per_index)] {
        if let Some(completions) = completions.filter(|_| read && write.changed(field))
            && let Err(why) = indexes::parse(text, completions)
        {
            errors.push(FieldError::invalid(format!("status.{field}"), text, format!("error parsing {field}: {why}")));
        }
    }
    if write.changed("completedIndexes") && !completed.is_empty() && spec["completionMode"] != "Indexed" {
        let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errors.push(FieldError::invalid("status.completedIndexes", completed, detail));
    }
    if write.changed("failedIndexes") && present(status, "failedIndexes") && !per_index {
        let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
        errors.push(FieldError::invalid("status.failedIndexes", failed, detail));
    }
    // What cannot be read was told of above.
    let readable = |text: &str| indexes::readable(text, completions.unwrap_or(0));
    if (write.changed("completedIndexes") || write.changed("failedIndexes"))
        && let Some(index) = indexes::overlap(&readable(completed), &readable(failed))
    {
        let detail = format!("failedIndexes and completedIndexes overlap at index: {index}");
        errors.push(FieldError::invalid("status.failedIndexes", failed, detail));
    }
}

/// What may not go back.
fn transitions(write: &Write, errors: &mut Vec<FieldError>) {
    let (spec, status, before) = (write.spec, write.status, write.before);
    let disabled = |kind: &str, what: &str| {
        let gone = write.was(kind) && !write.is(kind);
        gone.then(|| invalid_whole("status.conditions", format!("cannot disable the {what}{kind}=True condition")))
    };
    errors.extend(["Failed", "Complete", "FailureTarget"].into_iter().filter_map(|kind| disabled(kind, "terminal ")));
    let shrinks = |field: &str| number(status, field) < number(before, field);
    if shrinks("failed") {
        errors.push(FieldError::invalid("status.failed", number(status, "failed"), "cannot decrease the failed counter"));
    }
    // Also after a scale-down that is not yet in the status when parallelism changes once more: the controller could never write again.
    let cut = || indexes::parse(text(before, "completedIndexes"), int(spec, "completions").unwrap_or(i64::MAX)).is_err();
    let elastic = spec["completionMode"] == "Indexed" && (spec["completions"] == spec["parallelism"] || cut());
    if shrinks("succeeded") && !elastic {
        errors.push(FieldError::invalid("status.succeeded", number(status, "succeeded"), "cannot decrease the succeeded counter"));
    }
    if present(before, "completionTime") && present(status, "completionTime") && write.changed("completionTime") {
        errors.push(FieldError::invalid("status.completionTime", status["completionTime"].clone(), "field is immutable"));
    }
    // A Job that is resumed starts anew (spec/jobs.md 3.1), and its controller may say both at once.
    let resumed = write.was("Suspended") && condition_is(status, "Suspended", "False");
    if present(before, "startTime") && write.changed("startTime") && spec["suspend"] != true && !resumed {
        let detail = "field is immutable for unsuspended job once set";
        errors.push(FieldError::invalid("status.startTime", status["startTime"].clone(), detail));
    }
    errors.extend(disabled("SuccessCriteriaMet", ""));
    if write.was("Complete") && !write.was("SuccessCriteriaMet") && write.is("SuccessCriteriaMet") {
        let detail = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
        errors.push(invalid_whole("status.conditions", detail));
    }
}
