//! Validates Nodes.

use std::{collections::BTreeSet, net::IpAddr};

use piecework_json::{Value, json};

use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{check_one_of, entries, find_duplicates, list, text},
        resource_names,
    },
};

/// Maximum number of addresses per Node. Subnets containing one cannot be assigned to Pods, so an
/// unbounded list could block all other nodes.
pub const MAX_NODE_ADDRESSES: usize = 1024;

/// Validates a Node's taints, resources, addresses and provider ID, in upstream's order.
pub fn validate(node: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    if old.is_none() {
        validate_taints(node, errors);
    }
    for field in ["capacity", "allocatable"] {
        for (name, amount) in entries(&node["status"][field]) {
            resource_names::validate_amount(
                name,
                amount,
                &format!("status.{field}.{name}"),
                errors,
            );
        }
    }
    let addresses = list(&node["status"], "addresses");
    if addresses.len()
        > MAX_NODE_ADDRESSES.max(old.map_or(0, |old| list(&old["status"], "addresses").len()))
    {
        errors.push(FieldError::too_many("status.addresses", addresses.len(), MAX_NODE_ADDRESSES));
    }
    for (index, address) in find_duplicates(addresses).filter(|_| old.is_some()) {
        let fields =
            [("Type", address["type"].to_string()), ("Address", address["address"].to_string())];
        errors.push(
            FieldError::duplicate(format!("status.addresses[{index}]"), "")
                .with_struct_value(&fields),
        );
    }
    validate_pod_cidrs(node, old, errors);
    if let Some(before) = old.map(|old| text(&old["spec"], "providerID"))
        && !before.is_empty()
        && text(&node["spec"], "providerID") != before
    {
        errors.push(FieldError::forbidden(
            "spec.providerID",
            "node updates may not change providerID except from \"\" to valid",
        ));
    }
    if old.is_some() {
        validate_taints(node, errors);
    }
}

fn validate_taints(node: &Value, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, taint) in list(&node["spec"], "taints").iter().enumerate() {
        // Upstream reports taints under `metadata`, where they used to be stored.
        let path = format!("metadata.taints[{index}]");
        let key = text(taint, "key");
        let value = text(taint, "value");
        let effect = text(taint, "effect");
        errors.extend(
            names::validate_qualified_name(key)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.key"), key, message)),
        );
        let messages = names::validate_label_value(value);
        if !messages.is_empty() {
            errors.push(FieldError::invalid(format!("{path}.value"), value, messages.join(";")));
        }
        if effect.is_empty() {
            errors.push(FieldError::required(format!("{path}.effect"), ""));
        }
        check_one_of(
            taint,
            &path,
            "effect",
            &["NoSchedule", "PreferNoSchedule", "NoExecute"],
            errors,
        );
        if !seen.insert((key, effect)) {
            let json = |text: &str| json!(text).to_string();
            let fields = [
                ("Key", json(key)),
                ("Value", json(value)),
                ("Effect", json(effect)),
                ("TimeAdded", taint["timeAdded"].to_string()),
            ];
            let detail = "taints must be unique by key and effect pair".to_owned();
            errors.push(FieldError {
                detail,
                ..FieldError::duplicate(path, "").with_struct_value(&fields)
            });
        }
    }
}

/// Validates `podCIDRs`: at most one per IP family, and immutable once set.
fn validate_pod_cidrs(node: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let cidrs = list(&node["spec"], "podCIDRs");
    let family = |range: &Value| {
        let (address, prefix) = range.as_str()?.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let max_prefix = if address.is_ipv4() { 32 } else { 128 };
        prefix.parse::<u8>().is_ok_and(|prefix| prefix <= max_prefix).then_some(address.is_ipv4())
    };
    for (index, range) in cidrs.iter().enumerate().filter(|(_, range)| family(range).is_none()) {
        let message = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
        errors.push(FieldError::invalid(format!("spec.podCIDRs[{index}]"), range.clone(), message));
    }
    if cidrs.len() > 2 || (cidrs.len() == 2 && family(&cidrs[0]) == family(&cidrs[1])) {
        errors.push(FieldError::invalid(
            "spec.podCIDRs",
            json!(cidrs),
            "may specify no more than one CIDR for each IP family",
        ));
    }
    for (index, range) in find_duplicates(cidrs) {
        errors.push(FieldError::duplicate(format!("spec.podCIDRs[{index}]"), range.clone()));
    }
    let before = old.map(|old| list(&old["spec"], "podCIDRs")).unwrap_or_default();
    if !before.is_empty() && before != cidrs {
        errors.push(FieldError::forbidden(
            "spec.podCIDRs",
            "node updates may not change podCIDR except from \"\" to valid",
        ));
    }
}
