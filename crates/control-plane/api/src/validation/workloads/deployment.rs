//! Validates Deployments.

use piecework_json::Value;

use super::replica_set;
use crate::{
    status::FieldError,
    validation::meta::{
        counts,
        fields::{check_non_negative, int, is_present, text},
    },
};

/// Validates a new or updated Deployment.
pub fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &new["spec"];
    replica_set::validate(new, old, errors);
    validate_strategy(&spec["strategy"], errors);
    for field in ["revisionHistoryLimit", "progressDeadlineSeconds"] {
        check_non_negative(spec, "spec", field, errors);
    }
    if let Some(deadline) = int(spec, "progressDeadlineSeconds")
        && deadline <= int(spec, "minReadySeconds").unwrap_or(0)
    {
        let detail = "must be greater than minReadySeconds";
        errors.push(FieldError::invalid("spec.progressDeadlineSeconds", deadline, detail));
    }
}

fn validate_strategy(strategy: &Value, errors: &mut Vec<FieldError>) {
    match text(strategy, "type") {
        "RollingUpdate" => validate_rolling_update(&strategy["rollingUpdate"], errors),
        "Recreate" if is_present(strategy, "rollingUpdate") => {
            let detail = "must be unset when `type` is 'Recreate'";
            errors.push(FieldError::forbidden("spec.strategy.rollingUpdate", detail));
        }
        "Recreate" => {}
        other => {
            let types = ["Recreate", "RollingUpdate"];
            errors.push(FieldError::not_supported("spec.strategy", other, &types));
        }
    }
}

fn validate_rolling_update(limits: &Value, errors: &mut Vec<FieldError>) {
    let unavailable = &limits["maxUnavailable"];
    let surge = &limits["maxSurge"];
    let path = "spec.strategy.rollingUpdate.maxUnavailable";
    counts::validate_share(unavailable, path, errors);
    counts::validate(surge, "spec.strategy.rollingUpdate.maxSurge", errors);
    if counts::is_zero(unavailable) && counts::is_zero(surge) {
        let detail = "must be positive when `maxSurge` is 0";
        errors.push(FieldError::invalid(path, unavailable.clone(), detail));
    }
}
