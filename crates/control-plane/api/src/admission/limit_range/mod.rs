//! LimitRange admission: default container resources and minimum, maximum and ratio constraints.
//!
//! Defaults only fill in missing amounts. Violations are returned as messages for a 403 response.

use piecework_json::{Text, Value, json};

use super::{
    pod_resources::{Amounts, compute_effective, parse_amounts},
    quota::format_amount,
};
use crate::{kind::Kind, quantity::Quantity, reserved::ACCOUNT_ANNOTATION};

/// Annotation that records which defaults were applied.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

fn iter_limits<'a>(ranges: &'a [&Value], limit_type: &'a str) -> impl Iterator<Item = &'a Value> {
    ranges
        .iter()
        .flat_map(|range| range["spec"]["limits"].as_array().into_iter().flatten())
        .filter(move |item| item["type"] == limit_type)
}

/// Fills in the default requests and limits of the Pod's containers.
pub fn apply_defaults(ranges: &[&Value], pod: &mut Value) {
    let mut limits = Vec::new();
    let mut requests = Vec::new();
    for item in iter_limits(ranges, "Container") {
        for (list, field) in [(&mut limits, "default"), (&mut requests, "defaultRequest")] {
            list.extend(
                item[field]
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(name, amount)| (name.clone(), amount.clone())),
            );
        }
    }
    if limits.is_empty() && requests.is_empty() {
        return;
    }
    let mut notes = Vec::new();
    for (field, container_type) in
        [("containers", "container"), ("initContainers", "init container")]
    {
        for container in pod["spec"]
            .get_mut(field)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
            .filter(|c| c.is_object())
        {
            let name = container["name"].as_str().unwrap_or_default().to_owned();
            for (list, defaults) in [("request", &requests), ("limit", &limits)] {
                let filled = fill_missing(container, &format!("{list}s"), defaults);
                if !filled.is_empty() {
                    notes.push(format!("{} {list} for {container_type} {name}", filled.join(", ")));
                }
            }
        }
    }
    if !notes.is_empty() {
        pod["metadata"]["annotations"][ANNOTATION] =
            json!(format!("LimitRanger plugin set: {}", notes.join("; ")));
    }
}

/// Sets missing resources to their defaults and returns their names, sorted.
fn fill_missing(container: &mut Value, list: &str, defaults: &[(Text, Value)]) -> Vec<Text> {
    let mut filled = Vec::new();
    for (name, amount) in defaults {
        if container["resources"][list][name].is_null() {
            container["resources"][list][name] = amount.clone();
            filled.push(name.clone());
        }
    }
    filled.sort();
    filled
}

/// Returns the object's LimitRange violations, or an empty list if it is admitted.
///
/// As upstream, only the first violated range is reported and duplicate messages are dropped.
pub fn find_violations(ranges: &[&Value], kind: &Kind, object: &Value) -> Vec<String> {
    ranges
        .iter()
        .map(|range| find_range_violations(range, kind, object))
        .find(|violations| !violations.is_empty())
        .unwrap_or_default()
}

fn find_range_violations(range: &Value, kind: &Kind, object: &Value) -> Vec<String> {
    let mut violations = Vec::new();
    for item in range["spec"]["limits"].as_array().into_iter().flatten() {
        (kind.strategy.check_limit_range)(item, object, &mut violations);
    }
    let mut unique: Vec<String> = Vec::new();
    for message in violations {
        if !unique.contains(&message) {
            unique.push(message);
        }
    }
    unique
}

/// Checks a Pod against one entry of a LimitRange.
pub(crate) fn check_pod(item: &Value, object: &Value, violations: &mut Vec<String>) {
    if item["type"] == "Container" {
        for container in ["containers", "initContainers"]
            .iter()
            .flat_map(|field| object["spec"][field].as_array().into_iter().flatten())
        {
            let resources = &container["resources"];
            check_constraints(
                item,
                "Container",
                &parse_amounts(&resources["requests"]),
                &parse_amounts(&resources["limits"]),
                violations,
            );
        }
        // A debug container has no limits of its own, and can use all of the Pod's.
        if object["metadata"]["annotations"][ACCOUNT_ANNOTATION].is_string() {
            for name in parse_amounts(&object["spec"]["resources"]["limits"]).keys() {
                let mut bounds = json!({});
                for field in ["max", "maxLimitRequestRatio"] {
                    bounds[field][name.as_str()] = item[field][name.as_str()].clone();
                }
                check_totals(&bounds, &object["spec"], violations);
            }
        }
    } else if item["type"] == "Pod" {
        check_totals(item, &object["spec"], violations);
    }
}

fn check_totals(item: &Value, spec: &Value, violations: &mut Vec<String>) {
    let [requests, limits] = ["requests", "limits"].map(|list| compute_effective(spec, list));
    check_constraints(item, "Pod", &requests, &limits, violations);
}

/// Checks a PersistentVolumeClaim against one entry of a LimitRange.
pub(crate) fn check_claim(item: &Value, object: &Value, violations: &mut Vec<String>) {
    if item["type"] != "PersistentVolumeClaim" {
        return;
    }
    let requests = parse_amounts(&object["spec"]["resources"]["requests"]);
    check_constraints(
        &json!({"min": item["min"]}),
        "PersistentVolumeClaim",
        &requests,
        &Amounts::new(),
        violations,
    );
    // Limits on a claim have no effect, so the maximum applies to the request.
    let max_violations = parse_amounts(&item["max"]).into_iter().filter_map(|(name, maximum)| {
        let constraint = Constraint {
            label: "maximum",
            limit_type: "PersistentVolumeClaim",
            name: &name,
            text: quantity_str(item, "max", &name),
        };
        let Some(request) = requests.get(&name) else {
            return Some(constraint.format_missing("request"));
        };
        (*request > maximum).then(|| constraint.format_violation("request", *request))
    });
    violations.extend(max_violations);
}

fn quantity_str<'a>(item: &'a Value, list: &str, name: &str) -> &'a str {
    item[list][name].as_str().unwrap_or_default()
}

/// A minimum or maximum for one resource, used to format violation messages.
struct Constraint<'a> {
    label: &'a str,
    limit_type: &'a str,
    name: &'a str,
    text: &'a str,
}

impl Constraint<'_> {
    fn format_missing(&self, amount: &str) -> String {
        let Constraint { label, limit_type, name, text } = self;
        format!("{label} {name} usage per {limit_type} is {text}.  No {amount} is specified")
    }

    fn format_violation(&self, amount: &str, actual: Quantity) -> String {
        let Constraint { label, limit_type, name, text } = self;
        format!(
            "{label} {name} usage per {limit_type} is {text}, but {amount} is {}",
            format_amount(name, actual)
        )
    }
}

/// Returns the first violation of the minimum for resource `name`.
fn check_min(
    item: &Value,
    limit_type: &str,
    name: &str,
    requests: &Amounts,
    limits: &Amounts,
) -> Option<String> {
    let minimum = parse_amounts(&item["min"]).get(name).copied()?;
    let constraint =
        Constraint { label: "minimum", limit_type, name, text: quantity_str(item, "min", name) };
    let Some(request) = requests.get(name) else {
        return Some(constraint.format_missing("request"));
    };
    if *request < minimum {
        return Some(constraint.format_violation("request", *request));
    }
    limits
        .get(name)
        .filter(|limit| **limit < minimum)
        .map(|limit| constraint.format_violation("limit", *limit))
}

/// Returns the first violation of the maximum for resource `name`.
fn check_max(
    item: &Value,
    limit_type: &str,
    name: &str,
    requests: &Amounts,
    limits: &Amounts,
) -> Option<String> {
    let maximum = parse_amounts(&item["max"]).get(name).copied()?;
    let constraint =
        Constraint { label: "maximum", limit_type, name, text: quantity_str(item, "max", name) };
    let Some(limit) = limits.get(name) else { return Some(constraint.format_missing("limit")) };
    if *limit > maximum {
        return Some(constraint.format_violation("limit", *limit));
    }
    requests
        .get(name)
        .filter(|request| **request > maximum)
        .map(|request| constraint.format_violation("request", *request))
}

fn check_constraints(
    item: &Value,
    limit_type: &str,
    requests: &Amounts,
    limits: &Amounts,
    violations: &mut Vec<String>,
) {
    violations.extend(
        parse_amounts(&item["min"])
            .keys()
            .filter_map(|name| check_min(item, limit_type, name, requests, limits)),
    );
    violations.extend(
        parse_amounts(&item["max"])
            .keys()
            .filter_map(|name| check_max(item, limit_type, name, requests, limits)),
    );
    for (name, ratio) in parse_amounts(&item["maxLimitRequestRatio"]) {
        let text = quantity_str(item, "maxLimitRequestRatio", &name);
        let positive_amount =
            |amounts: &Amounts| amounts.get(&name).copied().filter(|amount| amount.nano > 0);
        match (positive_amount(requests), positive_amount(limits)) {
            (Some(request), Some(limit)) => {
                if exceeds_ratio(limit, request, ratio) {
                    let millionths =
                        limit.nano.saturating_mul(1_000_000).saturating_add(request.nano / 2)
                            / request.nano.max(1);
                    let provided =
                        format!("{}.{:06}", millionths / 1_000_000, millionths % 1_000_000);
                    violations.push(format!(
                        "{name} max limit to request ratio per {limit_type} \
                         is {text}, but provided ratio is {provided}"
                    ));
                }
            }
            (None, _) => violations.push(format!(
                "{name} max limit to request ratio per {limit_type} is \
                     {text}, but no request is specified or request is 0"
            )),
            (_, None) => violations.push(format!(
                "{name} max limit to request ratio per {limit_type} is \
                     {text}, but no limit is specified or limit is 0"
            )),
        }
    }
}

/// Evaluates `limit > request * ratio` in integer arithmetic.
fn exceeds_ratio(limit: Quantity, request: Quantity, ratio: Quantity) -> bool {
    const NANO: i128 = 1_000_000_000;
    let whole = ratio.nano / NANO;
    let rest = ratio.nano % NANO;
    let allowed =
        request.nano.saturating_mul(whole).saturating_add(request.nano.saturating_mul(rest) / NANO);
    limit.nano > allowed
}

#[cfg(test)]
mod tests;
