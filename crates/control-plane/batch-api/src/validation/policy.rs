//! Validates the annotations and names by which ResourceQuotas and LimitRanges set a team's policy.

use piecework_api::{admission::quota::RELEASED_PODS_ANNOTATION, meta, status::FieldError};
use piecework_json::Value;

use crate::{
    extensions::PREFIX,
    run_time::{self, DEFAULT_RUN_TIME_ANNOTATION, MAX_RUN_TIME_ANNOTATION},
    team::policy::{self, MEMBERS_ANNOTATION},
};

pub(super) fn validate_quota(quota: &Value, errors: &mut Vec<FieldError>) {
    validate_policy_annotations(quota, &[MEMBERS_ANNOTATION, RELEASED_PODS_ANNOTATION], errors);
    validate_copyable(quota, errors);
}

pub(super) fn validate_limit_range(range: &Value, errors: &mut Vec<FieldError>) {
    let known = [MEMBERS_ANNOTATION, DEFAULT_RUN_TIME_ANNOTATION, MAX_RUN_TIME_ANNOTATION];
    validate_policy_annotations(range, &known, errors);
    validate_copyable(range, errors);
    validate_run_times(range, errors);
}

/// A misspelled annotation would drop a limit, or apply an exception to all members.
fn validate_policy_annotations(object: &Value, known: &[&str], errors: &mut Vec<FieldError>) {
    for (name, _) in meta::annotations(object).into_iter().flatten() {
        let detail = if name.starts_with(PREFIX) && !known.contains(&name.as_str()) {
            format!("unknown annotation: use one of {}", known.join(", "))
        } else if name == MEMBERS_ANNOTATION && meta::namespace(object) != policy::NAMESPACE {
            format!("has an effect only in the namespace {}", policy::NAMESPACE)
        } else {
            continue;
        };
        errors.push(FieldError::forbidden(format!("metadata.annotations[{name}]"), detail));
    }
}

/// Rejects a team's policy that could not be copied to members' namespaces.
fn validate_copyable(object: &Value, errors: &mut Vec<FieldError>) {
    if meta::namespace(object) != policy::NAMESPACE {
        return;
    }
    if meta::name(object).len() > policy::MAX_NAME_LENGTH {
        let detail = format!("must be no more than {} characters", policy::MAX_NAME_LENGTH);
        errors.push(FieldError::invalid("metadata.name", meta::name(object), detail));
    }
    for name in ["resourcequotas", "count/resourcequotas", "count/limitranges"] {
        if !object["spec"]["hard"][name].is_null() {
            let detail = "could reject the copies of the policy; members cannot create this kind";
            errors.push(FieldError::forbidden(format!("spec.hard[{name}]"), detail));
        }
    }
}

fn validate_run_times(range: &Value, errors: &mut Vec<FieldError>) {
    let annotations = &range["metadata"]["annotations"];
    let max = annotations[MAX_RUN_TIME_ANNOTATION].as_str().and_then(run_time::parse);
    for name in [DEFAULT_RUN_TIME_ANNOTATION, MAX_RUN_TIME_ANNOTATION] {
        let Some(value) = annotations[name].as_str() else { continue };
        let detail = match run_time::parse(value) {
            None => "must be a duration of at least 1s, such as 90m or 168h",
            Some(seconds) if max.is_some_and(|max| seconds > max) => "must not exceed the maximum",
            Some(_) => continue,
        };
        errors.push(FieldError::invalid(format!("metadata.annotations[{name}]"), value, detail));
    }
}
