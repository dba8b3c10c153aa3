//! Validates resource requests and limits, in upstream's order and wording (spec/jobs.md 9.10).

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{
    admission::pod_resources,
    huge_pages,
    quantity::Quantity,
    status::FieldError,
    validation::meta::{
        fields::{entries, list, parse_quantity, text},
        resource_names,
    },
};

/// Validates the `resources` at `path`.
pub fn validate(resources: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (name, limit) in entries(&resources["limits"]) {
        validate_resource(name, limit, &format!("{path}.limits[{name}]"), errors);
    }
    for (name, request) in entries(&resources["requests"]) {
        validate_resource(name, request, &format!("{path}.requests[{name}]"), errors);
        let limit = &resources["limits"][name];
        let overcommits = !resource_names::is_exclusive(name);
        let limit_text = || limit.as_str().map_or_else(|| limit.to_string(), str::to_owned);
        match (parse_optional_quantity(request), parse_optional_quantity(limit)) {
            (Some(requested), Some(max)) if requested != max && !overcommits => {
                errors.push(FieldError::invalid(
                    format!("{path}.requests"),
                    request.clone(),
                    format!("must be equal to {name} limit of {}", limit_text()),
                ))
            }
            (Some(requested), Some(max)) if requested > max => errors.push(FieldError::invalid(
                format!("{path}.requests"),
                request.clone(),
                format!("must be less than or equal to {name} limit of {}", limit_text()),
            )),
            (_, None) if !overcommits => {
                errors.push(FieldError::required(
                    format!("{path}.limits"),
                    "Limit must be set for non overcommitable resources",
                ));
            }
            _ => {}
        }
    }
    let names: Vec<&str> = entries(&resources["limits"])
        .chain(entries(&resources["requests"]))
        .map(|(name, _)| name.as_str())
        .collect();
    if names.iter().any(|name| is_huge_pages(name))
        && !names.iter().any(|name| matches!(*name, "cpu" | "memory"))
    {
        errors.push(FieldError::forbidden(path, "HugePages require cpu or memory"));
    }
}

/// Validates a map from resource names to amounts.
pub fn validate_amounts(amounts: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (name, amount) in entries(amounts) {
        validate_resource(name, amount, &format!("{path}[{name}]"), errors);
    }
}

/// Validates Pod-level resources (KEP-2837). `path` is the path of the spec.
pub fn validate_pod_level(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (resources, path) = (&spec["resources"], format!("{path}.resources"));
    if resources.is_null() {
        return;
    }
    let before = errors.len();
    for part in ["requests", "limits"] {
        for (name, _) in entries(&resources[part])
            .filter(|(name, _)| !matches!(name.as_str(), "cpu" | "memory") && !is_huge_pages(name))
        {
            errors.push(FieldError::not_supported(
                format!("{path}.{part}[{name}]"),
                name.as_str(),
                &["cpu", "hugepages-", "memory"],
            ));
        }
    }
    if errors.len() > before {
        return;
    }
    validate(resources, &path, errors);
    for (name, total) in pod_resources::sum_containers(spec, "requests") {
        let request = &resources["requests"][name.as_str()];
        if parse_optional_quantity(request).is_some_and(|request| request < total) {
            let message = format!(
                "must be greater than or equal to aggregate container requests of {}",
                crate::admission::quota::format_amount(&name, total)
            );
            errors.push(FieldError::invalid(
                format!("{path}.requests[{name}]"),
                request.clone(),
                message,
            ));
        }
    }
    for (index, container) in list(spec, "containers").iter().enumerate() {
        for (name, container_limit) in entries(&container["resources"]["limits"]) {
            let max = &resources["limits"][name];
            if parse_optional_quantity(max)
                .is_some_and(|max| parse_optional_quantity(container_limit) > Some(max))
            {
                let message = format!(
                    "must be less than or equal to pod limits of {}",
                    max.as_str().unwrap_or_default()
                );
                errors.push(FieldError::invalid(
                    format!("{path}.containers[{index}][{name}].limits"),
                    container_limit.clone(),
                    message,
                ));
            }
        }
    }
}

/// Validates `resizePolicy`. As upstream, only duplicate errors include the list index.
pub fn validate_resize_policy(
    spec: &Value,
    container: &Value,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let policies = list(container, "resizePolicy");
    let path = format!("{path}.resizePolicy");
    let mut seen = BTreeSet::new();
    for (index, policy) in policies.iter().enumerate() {
        if !seen.insert(text(policy, "resourceName")) {
            errors.push(FieldError::duplicate(
                format!("{path}[{index}]"),
                text(policy, "resourceName"),
            ));
        }
        for (field, allowed) in [
            ("resourceName", ["cpu", "memory"]),
            ("restartPolicy", ["NotRequired", "RestartContainer"]),
        ] {
            match text(policy, field) {
                "" => errors.push(FieldError::required(&path, "")),
                value if !allowed.contains(&value) => {
                    errors.push(FieldError::not_supported(&path, value, &allowed))
                }
                _ => {}
            }
        }
        if spec["restartPolicy"] == "Never" && policy["restartPolicy"] != "NotRequired" {
            errors.push(FieldError::invalid(
                &path,
                text(policy, "restartPolicy"),
                "must be 'NotRequired' when `restartPolicy` is 'Never'",
            ));
        }
    }
}

fn validate_resource(name: &str, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    resource_names::validate_container_name(name, path, errors);
    resource_names::validate_amount(name, value, path, errors);
    if is_huge_pages(name)
        && let Some(amount) = parse_optional_quantity(value)
        && huge_pages::parse_page_size(name)
            .is_none_or(|size| !amount.value().unsigned_abs().is_multiple_of(size))
    {
        let amount = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let message = format!("{amount} is not positive integer multiple of {name}");
        errors.push(FieldError::invalid(path, amount.as_str(), message));
    }
}

fn parse_optional_quantity(value: &Value) -> Option<Quantity> {
    if value.is_null() { None } else { parse_quantity(value).ok() }
}

fn is_huge_pages(name: &str) -> bool {
    name.starts_with(huge_pages::RESOURCE_PREFIX)
}
