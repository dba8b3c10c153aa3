//! Which resources may be named where, and which amounts of them make sense (upstream's lists).
//!
//! In: a name and an amount, the path of the field. Out: field errors. Never: what this version honours of them (`supported`).

use super::fields::NON_NEGATIVE;
use crate::{names, status::FieldError, validation::pod::resources::parse};
use piecework_json::Value;

/// What containers ask for.
const CONTAINER: &[&str] = &["cpu", "memory", "ephemeral-storage"];
/// Other amounts that a quota may limit.
const QUOTA_AMOUNTS: &[&str] = &[
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
/// Numbers of objects.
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

/// Whether quotas know the name by heart.
pub fn standard_for_quota(name: &str) -> bool {
    let huge = name.strip_prefix(REQUESTS).unwrap_or(name).starts_with(HUGE_PAGES);
    huge || [CONTAINER, QUOTA_AMOUNTS, COUNTS].iter().any(|list| list.contains(&name))
}

/// Any resource: a standard one, or one with a domain. False: it is neither.
pub fn any(name: &str, path: &str, errors: &mut Vec<FieldError>) -> bool {
    let before = errors.len();
    errors.extend(names::qualified_name(name).into_iter().map(|why| FieldError::invalid(path, name, why)));
    if errors.len() == before && !name.contains('/') && name != "storage" && !standard_for_quota(name) {
        errors.push(FieldError::invalid(path, name, "must be a standard resource type or fully qualified"));
    }
    errors.len() == before
}

/// A key of a quota's `hard` and `used`.
pub fn quota(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    any(name, path, errors);
    if !name.contains('/') && !standard_for_quota(name) {
        errors.push(FieldError::invalid(path, name, "must be a standard resource for quota"));
    }
}

/// What a container can be limited in.
pub fn container(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    any(name, path, errors);
    if !name.contains('/') {
        if !CONTAINER.contains(&name) && !name.starts_with(HUGE_PAGES) {
            errors.push(FieldError::invalid(path, name, "must be a standard resource for containers"));
        }
    } else if !native(name) && !extended(name) {
        errors.push(FieldError::invalid(path, name, "doesn't follow extended resource name standard"));
    }
}

/// Not below zero, and whole where things are counted.
pub fn amount(name: &str, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match parse(value) {
        Err(why) => errors.push(FieldError::invalid(path, value.clone(), why.to_string())),
        Ok(amount) => {
            if amount.negative() {
                errors.push(FieldError::invalid(path, value.clone(), NON_NEGATIVE));
            }
            if !amount.whole() && (COUNTS.contains(&name) || extended(name)) {
                errors.push(FieldError::invalid(path, value.clone(), "must be an integer"));
            }
        }
    }
}

/// What only one container can have at a time: no node promises more of it than there is.
pub fn exclusive(name: &str) -> bool {
    !native(name) || name.starts_with(HUGE_PAGES)
}

fn native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// One that somebody else's device plugin counts; its name must fit into a quota, too.
fn extended(name: &str) -> bool {
    !native(name) && !name.starts_with(REQUESTS) && names::qualified_name(&format!("{REQUESTS}{name}")).is_empty()
}
