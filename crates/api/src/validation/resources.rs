//! Rules of resource requests and limits (spec/jobs.md 9.10), in upstream's order and words.
//!
//! In: a `resources` map. Out: field errors. Never: whether a node has that much (the scheduler's business).

use super::{read::entries, resource_names};
use crate::{quantity::Quantity, status::FieldError};
use piecework_json::Value;

/// Every rule of the resources at `path`.
pub fn all(resources: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (name, limit) in entries(&resources["limits"]) {
        named(name, limit, &format!("{path}.limits[{name}]"), errors);
    }
    for (name, request) in entries(&resources["requests"]) {
        named(name, request, &format!("{path}.requests[{name}]"), errors);
        let limit = &resources["limits"][name];
        let overcommits = !resource_names::exclusive(name);
        let shown = || limit.as_str().map_or_else(|| limit.to_string(), str::to_owned);
        match (quantity(request), quantity(limit)) {
            (Some(wanted), Some(most)) if wanted != most && !overcommits => errors.push(FieldError::invalid(
                format!("{path}.requests"),
                request.clone(),
                format!("must be equal to {name} limit of {}", shown()),
            )),
            (Some(wanted), Some(most)) if wanted > most => errors.push(FieldError::invalid(
                format!("{path}.requests"),
                request.clone(),
                format!("must be less than or equal to {name} limit of {}", shown()),
            )),
            (_, None) if !overcommits => {
                errors.push(FieldError::required(format!("{path}.limits"), "Limit must be set for non overcommitable resources"));
            }
            _ => {}
        }
    }
    let all: Vec<&str> = entries(&resources["limits"]).chain(entries(&resources["requests"])).map(|(name, _)| name.as_str()).collect();
    if all.iter().any(|name| huge_pages(name)) && !all.iter().any(|name| matches!(*name, "cpu" | "memory")) {
        errors.push(FieldError::forbidden(path, "HugePages require cpu or memory"));
    }
}

fn named(name: &str, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    resource_names::container(name, path, errors);
    resource_names::amount(name, value, path, errors);
}

/// A quantity as text or as a JSON number.
pub fn parse(value: &Value) -> Result<Quantity, String> {
    match value {
        Value::String(text) => Quantity::parse(text),
        other => Quantity::parse(&other.to_string()),
    }
}

fn quantity(value: &Value) -> Option<Quantity> {
    if value.is_null() { None } else { parse(value).ok() }
}

fn huge_pages(name: &str) -> bool {
    name.starts_with("hugepages-")
}
