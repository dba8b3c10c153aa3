//! Validates Leases.

use piecework_json::Value;

use crate::{
    names,
    status::FieldError,
    validation::meta::fields::{NON_NEGATIVE, int, text},
};

/// Upstream repeats the field name in this path.
const LEASE_STRATEGY: &str = "spec.strategy.strategy";

/// Validates a Lease's spec.
pub fn validate(lease: &Value, _old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &lease["spec"];
    if let Some(seconds) = int(spec, "leaseDurationSeconds").filter(|s| *s <= 0) {
        errors.push(FieldError::invalid(
            "spec.leaseDurationSeconds",
            seconds,
            "must be greater than 0",
        ));
    }
    if let Some(count) = int(spec, "leaseTransitions").filter(|c| *c < 0) {
        errors.push(FieldError::invalid("spec.leaseTransitions", count, NON_NEGATIVE));
    }
    let strategy = text(spec, "strategy");
    if strategy.contains('/') {
        errors.extend(
            names::validate_qualified_name(strategy)
                .into_iter()
                .map(|message| FieldError::invalid(LEASE_STRATEGY, strategy, message)),
        );
    } else if !spec["strategy"].is_null() && strategy != "OldestEmulationVersion" {
        errors.push(FieldError::not_supported(
            LEASE_STRATEGY,
            strategy,
            &["OldestEmulationVersion"],
        ));
    }
    if !text(spec, "preferredHolder").is_empty() && strategy.is_empty() {
        errors.push(FieldError::forbidden(
            "spec.preferredHolder",
            "may only be specified if `strategy` is defined",
        ));
    }
}
