//! Rules of resource requests and limits (spec/jobs.md 9.10), in upstream's order and words.
//!
//! In: a `resources` map. Out: field errors. Never: whether a node has that much (the scheduler's business).

use crate::{
    admission::pod_resources,
    quantity::{Quantity, QuantityError},
    status::FieldError,
    validation::meta::{
        fields::{entries, list, text},
        resource_names,
    },
};
use piecework_json::Value;
use std::collections::BTreeSet;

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

/// What a Pod has for all its containers together (KEP-2837). `path`: of its spec.
pub fn of_pod(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (resources, path) = (&spec["resources"], format!("{path}.resources"));
    if resources.is_null() {
        return;
    }
    let before = errors.len();
    for part in ["requests", "limits"] {
        for (name, _) in entries(&resources[part]).filter(|(name, _)| !matches!(name.as_str(), "cpu" | "memory") && !huge_pages(name)) {
            errors.push(FieldError::not_supported(format!("{path}.{part}[{name}]"), name.as_str(), &["cpu", "hugepages-", "memory"]));
        }
    }
    if errors.len() > before {
        return;
    }
    all(resources, &path, errors);
    for (name, together) in pod_resources::of_containers(spec, "requests") {
        let request = &resources["requests"][name.as_str()];
        if quantity(request).is_some_and(|request| request < together) {
            let why = format!(
                "must be greater than or equal to aggregate container requests of {}",
                crate::admission::quota::print(&name, together)
            );
            errors.push(FieldError::invalid(format!("{path}.requests[{name}]"), request.clone(), why));
        }
    }
    for (index, container) in list(spec, "containers").iter().enumerate() {
        for (name, own) in entries(&container["resources"]["limits"]) {
            let most = &resources["limits"][name];
            if quantity(most).is_some_and(|most| quantity(own) > Some(most)) {
                let why = format!("must be less than or equal to pod limits of {}", most.as_str().unwrap_or_default());
                errors.push(FieldError::invalid(format!("{path}.containers[{index}][{name}].limits"), own.clone(), why));
            }
        }
    }
}

/// What would become of a container if it were resized. Upstream's paths have no index, but for a duplicate.
pub fn resize_policy(spec: &Value, container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (policies, path) = (list(container, "resizePolicy"), format!("{path}.resizePolicy"));
    let mut seen = BTreeSet::new();
    for (index, policy) in policies.iter().enumerate() {
        if !seen.insert(text(policy, "resourceName")) {
            errors.push(FieldError::duplicate(format!("{path}[{index}]"), text(policy, "resourceName")));
        }
        for (field, allowed) in [("resourceName", ["cpu", "memory"]), ("restartPolicy", ["NotRequired", "RestartContainer"])] {
            match text(policy, field) {
                "" => errors.push(FieldError::required(&path, "")),
                value if !allowed.contains(&value) => errors.push(FieldError::not_supported(&path, value, &allowed)),
                _ => {}
            }
        }
        if spec["restartPolicy"] == "Never" && policy["restartPolicy"] != "NotRequired" {
            errors.push(FieldError::invalid(&path, text(policy, "restartPolicy"), "must be 'NotRequired' when `restartPolicy` is 'Never'"));
        }
    }
}

fn named(name: &str, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    resource_names::container(name, path, errors);
    resource_names::amount(name, value, path, errors);
}

/// A quantity as text or as a JSON number.
pub fn parse(value: &Value) -> Result<Quantity, QuantityError> {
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
