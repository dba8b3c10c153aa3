//! Rules of Events, Leases, Nodes, Namespaces and PriorityClasses.
//!
//! In: the object (and the stored Node). Out: field errors. Never: rules of metadata (`metadata`).

use super::{
    metadata::{self, IMMUTABLE},
    read::{entries, int, list, one_of, repeated, text},
    resource_names,
};
use crate::{
    admission::priority::{HIGHEST_USER_PRIORITY, SYSTEM_CLASSES, SYSTEM_PREFIX},
    meta, names,
    status::FieldError,
};
use piecework_json::{Value, json};
use std::{collections::BTreeSet, net::IpAddr};

/// Upstream names the field twice.
const LEASE_STRATEGY: &str = "spec.strategy.strategy";

/// A Lease.
pub fn lease(lease: &Value, errors: &mut Vec<FieldError>) {
    let spec = &lease["spec"];
    if let Some(seconds) = int(spec, "leaseDurationSeconds").filter(|s| *s <= 0) {
        errors.push(FieldError::invalid("spec.leaseDurationSeconds", seconds, "must be greater than 0"));
    }
    if let Some(count) = int(spec, "leaseTransitions").filter(|c| *c < 0) {
        errors.push(FieldError::invalid("spec.leaseTransitions", count, super::read::NON_NEGATIVE));
    }
    let strategy = text(spec, "strategy");
    if strategy.contains('/') {
        errors.extend(names::qualified_name(strategy).into_iter().map(|why| FieldError::invalid(LEASE_STRATEGY, strategy, why)));
    } else if !spec["strategy"].is_null() && strategy != "OldestEmulationVersion" {
        errors.push(FieldError::not_supported(LEASE_STRATEGY, strategy, &["OldestEmulationVersion"]));
    }
    if !text(spec, "preferredHolder").is_empty() && strategy.is_empty() {
        errors.push(FieldError::forbidden("spec.preferredHolder", "may only be specified if `strategy` is defined"));
    }
}

/// Addresses of one Node. No network with one of them can be given to Pods, so with thousands a node could keep all others out.
pub const MAX_NODE_ADDRESSES: usize = 1024;

/// A Node: taints, amounts, and the identity given by its provider, in upstream's order.
pub fn node(node: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    if old.is_none() {
        taints(node, errors);
    }
    for field in ["capacity", "allocatable"] {
        for (name, amount) in entries(&node["status"][field]) {
            resource_names::amount(name, amount, &format!("status.{field}.{name}"), errors);
        }
    }
    let addresses = list(&node["status"], "addresses");
    if addresses.len() > MAX_NODE_ADDRESSES.max(old.map_or(0, |old| list(&old["status"], "addresses").len())) {
        errors.push(FieldError::too_many("status.addresses", addresses.len(), MAX_NODE_ADDRESSES));
    }
    for (index, address) in repeated(addresses).filter(|_| old.is_some()) {
        let shown = [("Type", address["type"].to_string()), ("Address", address["address"].to_string())];
        errors.push(FieldError::duplicate(format!("status.addresses[{index}]"), "").showing(&shown));
    }
    pod_ranges(node, old, errors);
    if let Some(before) = old.map(|old| text(&old["spec"], "providerID"))
        && !before.is_empty()
        && text(&node["spec"], "providerID") != before
    {
        errors.push(FieldError::forbidden("spec.providerID", "node updates may not change providerID except from \"\" to valid"));
    }
    if old.is_some() {
        taints(node, errors);
    }
}

fn taints(node: &Value, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, taint) in list(&node["spec"], "taints").iter().enumerate() {
        // Upstream looks for them in the metadata, where they once were.
        let path = format!("metadata.taints[{index}]");
        let (key, value, effect) = (text(taint, "key"), text(taint, "value"), text(taint, "effect"));
        errors.extend(names::qualified_name(key).into_iter().map(|why| FieldError::invalid(format!("{path}.key"), key, why)));
        let wrong = names::label_value(value);
        if !wrong.is_empty() {
            errors.push(FieldError::invalid(format!("{path}.value"), value, wrong.join(";")));
        }
        if effect.is_empty() {
            errors.push(FieldError::required(format!("{path}.effect"), ""));
        }
        one_of(taint, &path, "effect", &["NoSchedule", "PreferNoSchedule", "NoExecute"], errors);
        if !seen.insert((key, effect)) {
            let json = |text: &str| json!(text).to_string();
            let shown =
                [("Key", json(key)), ("Value", json(value)), ("Effect", json(effect)), ("TimeAdded", taint["timeAdded"].to_string())];
            let detail = "taints must be unique by key and effect pair".to_owned();
            errors.push(FieldError { detail, ..FieldError::duplicate(path, "").showing(&shown) });
        }
    }
}

/// The addresses of a node's Pods: given once, one range for each family.
fn pod_ranges(node: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let all = list(&node["spec"], "podCIDRs");
    let family = |range: &Value| {
        let (address, prefix) = range.as_str()?.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let most = if address.is_ipv4() { 32 } else { 128 };
        prefix.parse::<u8>().is_ok_and(|prefix| prefix <= most).then_some(address.is_ipv4())
    };
    for (index, range) in all.iter().enumerate().filter(|(_, range)| family(range).is_none()) {
        let why = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
        errors.push(FieldError::invalid(format!("spec.podCIDRs[{index}]"), range.clone(), why));
    }
    if all.len() > 2 || (all.len() == 2 && family(&all[0]) == family(&all[1])) {
        errors.push(FieldError::invalid("spec.podCIDRs", json!(all), "may specify no more than one CIDR for each IP family"));
    }
    for (index, range) in repeated(all) {
        errors.push(FieldError::duplicate(format!("spec.podCIDRs[{index}]"), range.clone()));
    }
    let before = old.map(|old| list(&old["spec"], "podCIDRs")).unwrap_or_default();
    if !before.is_empty() && before != all {
        errors.push(FieldError::forbidden("spec.podCIDRs", "node updates may not change podCIDR except from \"\" to valid"));
    }
}

/// A new Namespace: finalizers of its content.
pub fn namespace(namespace: &Value, errors: &mut Vec<FieldError>) {
    for finalizer in list(&namespace["spec"], "finalizers") {
        errors.extend(metadata::finalizer_name(finalizer.as_str().unwrap_or_default(), "spec.finalizers"));
    }
}

/// What a Namespace's status says has to fit its metadata.
pub fn namespace_status(namespace: &Value, errors: &mut Vec<FieldError>) {
    let (expected, state) = if meta::deleting(namespace) { ("Terminating", "not empty") } else { ("Active", "empty") };
    let phase = text(&namespace["status"], "phase");
    if phase != expected {
        let why = format!("may only be '{expected}' if `deletionTimestamp` is {state}");
        errors.push(FieldError::invalid("status.Phase", phase, why));
    }
}

/// A PriorityClass: names and values of the system are the system's; what Pods were given does not change.
pub fn priority_class(class: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let (name, value) = (meta::name(class), int(class, "value").unwrap_or(0));
    if name.starts_with(SYSTEM_PREFIX) {
        let wrong = match SYSTEM_CLASSES.iter().find(|(system, _, _)| *system == name) {
            None => Some(format!("{name} is not a known system priority class")),
            Some((_, expected, _)) if *expected != value => Some(format!("value of {name} PriorityClass must be {expected}")),
            Some(_) if class["globalDefault"] == true => Some(format!("globalDefault of {name} PriorityClass must be false")),
            Some(_) => None,
        };
        if let Some(wrong) = wrong {
            let why = format!("priority class names with 'system-' prefix are reserved for system use only. error: {wrong}");
            errors.push(FieldError::forbidden("metadata.name", why));
        }
    } else if value > HIGHEST_USER_PRIORITY {
        errors.push(FieldError::forbidden("value", format!("maximum allowed value of a user defined priority is {HIGHEST_USER_PRIORITY}")));
    }
    let policy = text(class, "preemptionPolicy");
    if !matches!(policy, "" | "Never" | "PreemptLowerPriority") {
        errors.push(FieldError::not_supported("preemptionPolicy", policy, &["PreemptLowerPriority", "Never"]));
    }
    if let Some(old) = old {
        if old["value"] != class["value"] {
            errors.push(FieldError::forbidden("value", "may not be changed in an update."));
        }
        if old["preemptionPolicy"] != class["preemptionPolicy"] {
            errors.push(FieldError::invalid("preemptionPolicy", class["preemptionPolicy"].clone(), IMMUTABLE));
        }
    }
}
