//! Validates Nodes.

use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{entries, list, one_of, repeated, text},
        resource_names,
    },
};
use piecework_json::{Value, json};
use std::{collections::BTreeSet, net::IpAddr};

/// Addresses of one Node. No network with one of them can be given to Pods, so with thousands a node could keep all others out.
pub const MAX_NODE_ADDRESSES: usize = 1024;

/// A Node: taints, amounts, and the identity given by its provider, in upstream's order.
pub fn validate(node: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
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
