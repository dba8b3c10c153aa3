//! Validates resource names and amounts against upstream's lists of standard resources.

use piecework_json::Value;

use super::fields::{NON_NEGATIVE, parse_quantity};
use crate::{names, status::FieldError};

/// Standard container resources.
const CONTAINER: &[&str] = &["cpu", "memory", "ephemeral-storage"];
/// Additional compute and storage resources that a quota may limit.
const QUOTA_AMOUNTS: &[&str] = &[
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
/// Object counts that a quota may limit.
const COUNTS: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const HUGE_PAGES: &str = "hugepages-";
const REQUESTS: &str = "requests.";

/// Returns true for a standard quota resource name.
pub fn is_standard_for_quota(name: &str) -> bool {
    let huge = name.strip_prefix(REQUESTS).unwrap_or(name).starts_with(HUGE_PAGES);
    huge || [CONTAINER, QUOTA_AMOUNTS, COUNTS].iter().any(|list| list.contains(&name))
}

/// Checks that a resource name is standard or domain-qualified. Returns true if it is valid.
pub fn validate_name(name: &str, path: &str, errors: &mut Vec<FieldError>) -> bool {
    let before = errors.len();
    errors.extend(
        names::validate_qualified_name(name)
            .into_iter()
            .map(|error| FieldError::invalid(path, name, error)),
    );
    if errors.len() == before
        && !name.contains('/')
        && name != "storage"
        && !is_standard_for_quota(name)
    {
        errors.push(FieldError::invalid(
            path,
            name,
            "must be a standard resource type or fully qualified",
        ));
    }
    errors.len() == before
}

/// Validates a key of a quota's `hard` or `used`.
pub fn validate_quota_name(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    validate_name(name, path, errors);
    if !name.contains('/') && !is_standard_for_quota(name) {
        errors.push(FieldError::invalid(path, name, "must be a standard resource for quota"));
    }
}

/// Validates a container resource name.
pub fn validate_container_name(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    validate_name(name, path, errors);
    if !name.contains('/') {
        if !CONTAINER.contains(&name) && !name.starts_with(HUGE_PAGES) {
            errors.push(FieldError::invalid(
                path,
                name,
                "must be a standard resource for containers",
            ));
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.push(FieldError::invalid(
            path,
            name,
            "doesn't follow extended resource name standard",
        ));
    }
}

/// Checks that an amount is non-negative, and an integer for counts and extended resources.
pub fn validate_amount(name: &str, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match parse_quantity(value) {
        Err(error) => errors.push(FieldError::invalid(path, value.clone(), error.to_string())),
        Ok(amount) => {
            if amount.is_negative() {
                errors.push(FieldError::invalid(path, value.clone(), NON_NEGATIVE));
            }
            if !amount.is_integer() && (COUNTS.contains(&name) || is_extended(name)) {
                errors.push(FieldError::invalid(path, value.clone(), "must be an integer"));
            }
        }
    }
}

/// Returns true if the resource cannot be overcommitted.
pub fn is_exclusive(name: &str) -> bool {
    !is_native(name) || name.starts_with(HUGE_PAGES)
}

fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Returns true for an extended resource. Its name must also be valid with the quota prefix
/// `requests.`.
fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with(REQUESTS)
        && names::validate_qualified_name(&format!("{REQUESTS}{name}")).is_empty()
}
