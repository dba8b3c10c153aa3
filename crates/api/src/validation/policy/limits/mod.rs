//! Rules of ResourceQuotas and LimitRanges.
//!
//! In: the object (and the stored one). Out: field errors. Never: amounts in use (that is `admission`).

use crate::{
    names,
    quantity::Quantity,
    status::FieldError,
    validation::{
        meta::{
            fields::{entries, list, text},
            metadata::IMMUTABLE,
            resource_names,
        },
        pod::resources::parse,
    },
};
use piecework_json::{Value, json};
use std::collections::BTreeSet;

const SCOPES: &[&str] = &["Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "PriorityClass", "CrossNamespacePodAffinity"];
/// What a quota for Pods of some scope may limit beside their number; with BestEffort nothing.
const POD_AMOUNTS: &[&str] = &["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// A ResourceQuota.
pub fn resource_quota(quota: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &quota["spec"];
    amounts(&spec["hard"], "spec.hard", errors);
    let scopes: Vec<&str> = list(spec, "scopes").iter().filter_map(Value::as_str).collect();
    // Once each: every error holds the whole list.
    if scopes.iter().any(|scope| !SCOPES.contains(scope)) {
        errors.push(FieldError::invalid("spec.scopes", json!(scopes), "unsupported scope"));
    }
    if scopes.iter().any(|scope| !fits(scope, &spec["hard"])) {
        errors.push(FieldError::invalid("spec.scopes", json!(scopes), "unsupported scope applied to resource"));
    }
    conflicts(&scopes, spec, "spec.scopes", errors);
    selector(spec, errors);
    for field in ["hard", "used"] {
        amounts(&quota["status"][field], &format!("status.{field}"), errors);
    }
    let set = |quota: &Value| list(&quota["spec"], "scopes").iter().filter_map(Value::as_str).map(str::to_owned).collect::<BTreeSet<_>>();
    if old.is_some_and(|old| set(old) != set(quota)) {
        errors.push(FieldError::invalid("spec.scopes", spec["scopes"].clone(), IMMUTABLE));
    }
}

/// The terms of `scopeSelector`. Upstream does not say which of them is wrong.
fn selector(spec: &Value, errors: &mut Vec<FieldError>) {
    const PATH: &str = "spec.scopeSelector.matchExpressions";
    let terms = list(&spec["scopeSelector"], "matchExpressions");
    if terms.iter().any(|term| !fits(text(term, "scopeName"), &spec["hard"])) {
        errors.push(FieldError::invalid(PATH, spec["scopeSelector"].clone(), "unsupported scope applied to resource"));
    }
    for term in terms {
        let (scope, operator, values) = (text(term, "scopeName"), text(term, "operator"), list(term, "values").len());
        if !SCOPES.contains(&scope) {
            errors.push(FieldError::invalid(format!("{PATH}.scopeName"), scope, "unsupported scope"));
        }
        if scope != "PriorityClass" && SCOPES.contains(&scope) && operator != "Exists" {
            let why = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.push(FieldError::invalid(format!("{PATH}.operator"), operator, why));
        }
        match operator {
            "In" | "NotIn" if values == 0 => errors.push(FieldError::required(
                format!("{PATH}.values"),
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            )),
            "Exists" | "DoesNotExist" if values > 0 => errors.push(FieldError::invalid(
                format!("{PATH}.values"),
                term["values"].clone(),
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
            )),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => errors.push(FieldError::invalid(format!("{PATH}.operator"), operator, "not a valid selector operator")),
        }
    }
    let scopes: Vec<&str> = terms.iter().map(|term| text(term, "scopeName")).collect();
    conflicts(&scopes, spec, PATH, errors);
}

/// Whether Pods of the scope can have all that the quota limits.
fn fits(scope: &str, hard: &Value) -> bool {
    let known = entries(hard).map(|(name, _)| name.as_str()).filter(|name| resource_names::standard_for_quota(name));
    !SCOPES.contains(&scope) || known.into_iter().all(|name| name == "pods" || (scope != "BestEffort" && POD_AMOUNTS.contains(&name)))
}

fn conflicts(scopes: &[&str], spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (one, other) in [("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating")] {
        if scopes.contains(&one) && scopes.contains(&other) {
            errors.push(FieldError::invalid(path, spec["scopes"].clone(), "conflicting scopes"));
        }
    }
}

fn amounts(map: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (name, value) in entries(map) {
        let path = format!("{path}[{name}]");
        resource_names::quota(name, &path, errors);
        resource_names::amount(name, value, &path, errors);
    }
}

/// A LimitRange.
pub fn limit_range(range: &Value, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, item) in list(&range["spec"], "limits").iter().enumerate() {
        let path = format!("spec.limits[{index}]");
        let of_type = text(item, "type");
        type_name(of_type, &format!("{path}.type"), errors);
        if !seen.insert(of_type) {
            errors.push(FieldError::duplicate(format!("{path}.type"), of_type));
        }
        resources(item, &["max", "min"], &path, errors);
        if of_type == "Pod" {
            for field in ["default", "defaultRequest"].into_iter().filter(|field| entries(&item[*field]).next().is_some()) {
                errors.push(FieldError::forbidden(format!("{path}.{field}"), "may not be specified when `type` is 'Pod'"));
            }
        } else {
            resources(item, &["default", "defaultRequest"], &path, errors);
        }
        if of_type == "PersistentVolumeClaim" && item["min"]["storage"].is_null() && item["max"]["storage"].is_null() {
            let why = "either minimum or maximum storage value is required, but neither was provided";
            errors.push(FieldError::required(format!("{path}.limits"), why));
        }
        resources(item, &["maxLimitRequestRatio"], &path, errors);
        let fields: &[&str] = if of_type == "Pod" { &["min", "max"] } else { &["min", "max", "default", "defaultRequest"] };
        let named: BTreeSet<_> =
            fields.iter().chain(&["maxLimitRequestRatio"]).flat_map(|field| entries(&item[*field])).map(|(name, _)| name).collect();
        for name in named {
            ordered(item, name, of_type != "Pod", &path, errors);
            ratio(item, name, &path, errors);
            exact(item, name, &path, errors);
        }
    }
}

fn type_name(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    let wrong = names::qualified_name(name);
    if wrong.is_empty() && !name.contains('/') && !matches!(name, "Container" | "Pod" | "PersistentVolumeClaim") {
        errors.push(FieldError::invalid(path, name, "must be a standard limit type or fully qualified"));
    }
    errors.extend(wrong.into_iter().map(|why| FieldError::invalid(path, name, why)));
}

fn resources(item: &Value, fields: &[&str], path: &str, errors: &mut Vec<FieldError>) {
    for field in fields {
        for (name, value) in entries(&item[*field]) {
            let path = format!("{path}.{field}[{name}]");
            if matches!(text(item, "type"), "Pod" | "Container") {
                resource_names::container(name, &path, errors);
            } else {
                resource_names::any(name, &path, errors);
            }
            if let Err(why) = parse(value) {
                errors.push(FieldError::invalid(path, value.clone(), why.to_string()));
            }
        }
    }
}

fn amount(item: &Value, field: &str, name: &str) -> Option<Quantity> {
    Some(&item[field][name]).filter(|value| !value.is_null()).and_then(|value| parse(value).ok())
}

/// Smaller amounts must not be above larger ones.
fn ordered(item: &Value, name: &str, defaults: bool, path: &str, errors: &mut Vec<FieldError>) {
    // Smaller, larger, the field that is blamed, the field whose value is shown, what the two are called.
    const ORDER: [[&str; 6]; 6] = [
        ["min", "max", "min", "min", "min value", "max value"],
        ["min", "defaultRequest", "defaultRequest", "defaultRequest", "min value", "default request value"],
        ["defaultRequest", "max", "defaultRequest", "defaultRequest", "default request value", "max value"],
        ["defaultRequest", "default", "defaultRequest", "defaultRequest", "default request value", "default limit value"],
        ["min", "default", "default", "min", "min value", "default value"],
        ["default", "max", "default", "max", "default value", "max value"],
    ];
    for [small, large, blamed, shown, low_name, high_name] in ORDER.into_iter().take(if defaults { ORDER.len() } else { 1 }) {
        if let (Some(low), Some(high)) = (amount(item, small, name), amount(item, large, name))
            && low > high
        {
            let text = |field: &str| item[field][name].as_str().unwrap_or_default();
            let why = format!("{low_name} {} is greater than {high_name} {}", text(small), text(large));
            errors.push(FieldError::invalid(format!("{path}.{blamed}[{name}]"), item[shown][name].clone(), why));
        }
    }
}

/// How far a limit may be above its request: at least 1, at most what minimum and maximum leave.
fn ratio(item: &Value, name: &str, path: &str, errors: &mut Vec<FieldError>) {
    let Some(ratio) = amount(item, "maxLimitRequestRatio", name) else { return };
    let value = &item["maxLimitRequestRatio"][name];
    let (path, shown) = (format!("{path}.maxLimitRequestRatio[{name}]"), value.as_str().unwrap_or_default());
    if ratio < Quantity::from_value(1) {
        errors.push(FieldError::invalid(&path, value.clone(), format!("ratio {shown} is less than 1")));
    }
    if let (Some(min), Some(max)) = (amount(item, "min", name), amount(item, "max", name)) {
        #[allow(clippy::cast_precision_loss)]
        let number = |quantity: Quantity| quantity.nano as f64;
        let most = number(max) / number(min);
        if number(ratio) / number(Quantity::from_value(1)) > most {
            errors.push(FieldError::invalid(path, value.clone(), format!("ratio {shown} is greater than max/min = {most:.6}")));
        }
    }
}

/// Of what cannot be promised twice, a container is given as much as it may use.
fn exact(item: &Value, name: &str, path: &str, errors: &mut Vec<FieldError>) {
    if let (Some(limit), Some(request)) = (amount(item, "default", name), amount(item, "defaultRequest", name))
        && resource_names::exclusive(name)
        && text(item, "type") != "Pod"
        && limit != request
    {
        let shown = |field: &str| item[field][name].as_str().unwrap_or_default();
        let why = format!("default value {} must equal to defaultRequest value {} in {name}", shown("default"), shown("defaultRequest"));
        errors.push(FieldError::invalid(format!("{path}.defaultRequest[{name}]"), item["defaultRequest"][name].clone(), why));
    }
}

#[cfg(test)]
mod tests;
