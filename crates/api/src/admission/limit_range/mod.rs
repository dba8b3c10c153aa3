//! LimitRange: what containers get that say nothing, and which amounts are too small or too large.
//!
//! In: the LimitRanges of the namespace, a new Pod or claim. Out: the Pod completed; sentences for a 403. Never: a change of an amount that
//! was given.

use super::{
    pod_resources::{Amounts, amounts, effective},
    quota::print,
};
use crate::{kind::Kind, quantity::Quantity};
use piecework_json::{Text, Value, json};

/// Tells what was filled in.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

fn items<'a>(ranges: &'a [&Value], of_type: &'a str) -> impl Iterator<Item = &'a Value> {
    ranges.iter().flat_map(|range| range["spec"]["limits"].as_array().into_iter().flatten()).filter(move |item| item["type"] == of_type)
}

/// Fills in the default requests and limits of the Pod's containers.
pub fn complete(ranges: &[&Value], pod: &mut Value) {
    let (mut limits, mut requests) = (Vec::new(), Vec::new());
    for item in items(ranges, "Container") {
        for (list, field) in [(&mut limits, "default"), (&mut requests, "defaultRequest")] {
            list.extend(item[field].as_object().into_iter().flatten().map(|(name, amount)| (name.clone(), amount.clone())));
        }
    }
    if limits.is_empty() && requests.is_empty() {
        return;
    }
    let mut notes = Vec::new();
    for (field, word) in [("containers", "container"), ("initContainers", "init container")] {
        for container in pod["spec"].get_mut(field).and_then(Value::as_array_mut).into_iter().flatten().filter(|c| c.is_object()) {
            let name = container["name"].as_str().unwrap_or_default().to_owned();
            for (list, defaults) in [("request", &requests), ("limit", &limits)] {
                let set = fill(container, &format!("{list}s"), defaults);
                if !set.is_empty() {
                    notes.push(format!("{} {list} for {word} {name}", set.join(", ")));
                }
            }
        }
    }
    if !notes.is_empty() {
        pod["metadata"]["annotations"][ANNOTATION] = json!(format!("LimitRanger plugin set: {}", notes.join("; ")));
    }
}

/// Sets what is absent; the names of what was set.
fn fill(container: &mut Value, list: &str, defaults: &[(Text, Value)]) -> Vec<Text> {
    let mut set = Vec::new();
    for (name, amount) in defaults {
        if container["resources"][list][name].is_null() {
            container["resources"][list][name] = amount.clone();
            set.push(name.clone());
        }
    }
    set.sort();
    set
}

/// Why the namespace does not admit the object; empty when it does. Each thing is said once, and only of the first range that is broken, as
/// upstream does.
pub fn violations(ranges: &[&Value], kind: &Kind, object: &Value) -> Vec<String> {
    ranges.iter().map(|range| broken(range, kind, object)).find(|found| !found.is_empty()).unwrap_or_default()
}

fn broken(range: &Value, kind: &Kind, object: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for item in range["spec"]["limits"].as_array().into_iter().flatten() {
        (kind.strategy.check_limit_range)(item, object, &mut found);
    }
    let mut once: Vec<String> = Vec::new();
    for text in found {
        if !once.contains(&text) {
            once.push(text);
        }
    }
    once
}

/// Checks a Pod against one entry of a LimitRange.
pub(crate) fn check_pod(item: &Value, object: &Value, violations: &mut Vec<String>) {
    if item["type"] == "Container" {
        for container in ["containers", "initContainers"].iter().flat_map(|field| object["spec"][field].as_array().into_iter().flatten()) {
            let resources = &container["resources"];
            check(item, "Container", &amounts(&resources["requests"]), &amounts(&resources["limits"]), violations);
        }
    } else if item["type"] == "Pod" {
        check(item, "Pod", &effective(&object["spec"], "requests"), &effective(&object["spec"], "limits"), violations);
    }
}

/// Checks a PersistentVolumeClaim against one entry of a LimitRange.
pub(crate) fn check_claim(item: &Value, object: &Value, violations: &mut Vec<String>) {
    if item["type"] != "PersistentVolumeClaim" {
        return;
    }
    let requests = amounts(&object["spec"]["resources"]["requests"]);
    check(&json!({"min": item["min"]}), "PersistentVolumeClaim", &requests, &Amounts::new(), violations);
    // Limits of a claim mean nothing.
    let most = amounts(&item["max"]).into_iter().filter_map(|(name, maximum)| {
        let bound = Bound { word: "maximum", what: "PersistentVolumeClaim", name: &name, text: shown(item, "max", &name) };
        let Some(request) = requests.get(&name) else { return Some(bound.not_said("request")) };
        (*request > maximum).then(|| bound.broken("request", *request))
    });
    violations.extend(most);
}

fn shown<'a>(item: &'a Value, list: &str, name: &str) -> &'a str {
    item[list][name].as_str().unwrap_or_default()
}

/// One line of a range, for the sentences about it.
struct Bound<'a> {
    word: &'a str,
    what: &'a str,
    name: &'a str,
    text: &'a str,
}

impl Bound<'_> {
    fn not_said(&self, amount: &str) -> String {
        let Bound { word, what, name, text } = self;
        format!("{word} {name} usage per {what} is {text}.  No {amount} is specified")
    }

    fn broken(&self, amount: &str, found: Quantity) -> String {
        let Bound { word, what, name, text } = self;
        format!("{word} {name} usage per {what} is {text}, but {amount} is {}", print(name, found))
    }
}

/// The first thing that is wrong about a minimum.
fn too_little(item: &Value, what: &str, name: &str, requests: &Amounts, limits: &Amounts) -> Option<String> {
    let minimum = amounts(&item["min"]).get(name).copied()?;
    let bound = Bound { word: "minimum", what, name, text: shown(item, "min", name) };
    let Some(request) = requests.get(name) else { return Some(bound.not_said("request")) };
    if *request < minimum {
        return Some(bound.broken("request", *request));
    }
    limits.get(name).filter(|limit| **limit < minimum).map(|limit| bound.broken("limit", *limit))
}

/// The first thing that is wrong about a maximum.
fn too_much(item: &Value, what: &str, name: &str, requests: &Amounts, limits: &Amounts) -> Option<String> {
    let maximum = amounts(&item["max"]).get(name).copied()?;
    let bound = Bound { word: "maximum", what, name, text: shown(item, "max", name) };
    let Some(limit) = limits.get(name) else { return Some(bound.not_said("limit")) };
    if *limit > maximum {
        return Some(bound.broken("limit", *limit));
    }
    requests.get(name).filter(|request| **request > maximum).map(|request| bound.broken("request", *request))
}

fn check(item: &Value, what: &str, requests: &Amounts, limits: &Amounts, found: &mut Vec<String>) {
    found.extend(amounts(&item["min"]).keys().filter_map(|name| too_little(item, what, name, requests, limits)));
    found.extend(amounts(&item["max"]).keys().filter_map(|name| too_much(item, what, name, requests, limits)));
    for (name, ratio) in amounts(&item["maxLimitRequestRatio"]) {
        let text = shown(item, "maxLimitRequestRatio", &name);
        let of = |amounts: &Amounts| amounts.get(&name).copied().filter(|amount| amount.nano > 0);
        match (of(requests), of(limits)) {
            (Some(request), Some(limit)) => {
                if exceeds(limit, request, ratio) {
                    let millionths = limit.nano.saturating_mul(1_000_000).saturating_add(request.nano / 2) / request.nano.max(1);
                    let provided = format!("{}.{:06}", millionths / 1_000_000, millionths % 1_000_000);
                    found.push(format!("{name} max limit to request ratio per {what} is {text}, but provided ratio is {provided}"));
                }
            }
            (None, _) => {
                found.push(format!("{name} max limit to request ratio per {what} is {text}, but no request is specified or request is 0"))
            }
            (_, None) => {
                found.push(format!("{name} max limit to request ratio per {what} is {text}, but no limit is specified or limit is 0"))
            }
        }
    }
}

/// `limit > request * ratio`, exactly.
fn exceeds(limit: Quantity, request: Quantity, ratio: Quantity) -> bool {
    const NANO: i128 = 1_000_000_000;
    let (whole, rest) = (ratio.nano / NANO, ratio.nano % NANO);
    let allowed = request.nano.saturating_mul(whole).saturating_add(request.nano.saturating_mul(rest) / NANO);
    limit.nano > allowed
}

#[cfg(test)]
mod tests;
