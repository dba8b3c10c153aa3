//! Validates a Job's `spec.scheduling` (spec/scheduling.md).

use piecework_json::Value;

use crate::{
    status::FieldError,
    validation::meta::fields::{int, invalid_without_value, is_present},
};

/// Validates the scheduling policy of a Job or Job template.
pub fn validate(spec: &Value, errors: &mut Vec<FieldError>) {
    let scheduling = &spec["scheduling"];
    for (field, first, second) in
        [("schedulingPolicy", "basic", "gang"), ("disruptionMode", "single", "all")]
    {
        let choice = &scheduling[field];
        if !choice.is_null() && is_present(choice, first) == is_present(choice, second) {
            errors.push(invalid_without_value(
                format!("spec.scheduling.{field}"),
                format!("must specify exactly one of: `{first}`, `{second}`"),
            ));
        }
    }
    // A CronJob's template is not defaulted.
    let parallelism = int(spec, "parallelism").unwrap_or(1);
    let min_count = int(&scheduling["schedulingPolicy"]["gang"], "minCount");
    if is_present(&scheduling["disruptionMode"], "all") {
        let conflict = if !is_present(&scheduling["schedulingPolicy"], "gang") {
            Some("requires schedulingPolicy.gang")
        } else if int(spec, "completions") > Some(parallelism) {
            Some("requires all Pods to run at once: set parallelism to completions")
        } else if min_count.is_some_and(|count| count < parallelism) {
            Some("requires all Pods to run at once: remove minCount")
        } else if is_present(spec, "backoffLimitPerIndex") {
            Some("retries all indexes together: replace backoffLimitPerIndex with backoffLimit")
        } else {
            None
        };
        let path = "spec.scheduling.disruptionMode.all";
        errors.extend(conflict.map(|detail| FieldError::forbidden(path, detail)));
    }
    let Some(min_count) = min_count else { return };
    let path = "spec.scheduling.schedulingPolicy.gang.minCount";
    if min_count < 1 {
        errors.push(FieldError::invalid(path, min_count, "must be greater than or equal to 1"));
    } else if min_count > parallelism {
        let detail = format!("must be less than or equal to parallelism ({parallelism})");
        errors.push(FieldError::invalid(path, min_count, detail));
    }
}
