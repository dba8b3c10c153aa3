//! Computes a Pod's total resource requests and limits (spec/jobs.md 11).
//!
//! Malformed quantities are skipped because validation rejects them.

use std::collections::BTreeMap;

use piecework_json::Value;

use crate::quantity::Quantity;

/// Quantities keyed by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses a resource list such as `resources.requests`, skipping malformed entries.
pub fn amounts(map: &Value) -> Amounts {
    let entries = map.as_object().into_iter().flatten();
    entries
        .filter_map(|(name, text)| Some((name.to_string(), Quantity::parse(text.as_str()?).ok()?)))
        .collect()
}

/// Adds each amount in `other` to `total`.
pub fn add(total: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        let sum = total.get(name).copied().unwrap_or_default().plus(*amount);
        total.insert(name.clone(), sum);
    }
}

/// Aggregates the containers' `requests` or `limits`, as selected by `list`.
///
/// Each amount is the sum over app containers and sidecars, or the peak during initialization if
/// that is larger.
pub fn container_totals(spec: &Value, list: &str) -> Amounts {
    let containers = |field: &str| spec[field].as_array().into_iter().flatten();
    let mut running = Amounts::new();
    for container in containers("containers") {
        add(&mut running, &amounts(&container["resources"][list]));
    }
    let (mut sidecars, mut peak) = (Amounts::new(), Amounts::new());
    for container in containers("initContainers") {
        // Only resources this container lists can raise the peak. The sidecars' other resources are
        // already part of the running total.
        for (name, own) in amounts(&container["resources"][list]) {
            let current = own.plus(sidecars.get(&name).copied().unwrap_or_default());
            peak.entry(name.clone()).and_modify(|max| *max = current.max(*max)).or_insert(current);
            if container["restartPolicy"] == "Always" {
                sidecars.insert(name, current);
            }
        }
    }
    add(&mut running, &sidecars);
    for (name, amount) in peak {
        let larger = running.get(&name).copied().unwrap_or_default().max(amount);
        running.insert(name, larger);
    }
    running
}

/// Returns the Pod's effective `requests` or `limits`. Pod-level resources override the container
/// totals, and overhead is added.
pub fn effective(spec: &Value, list: &str) -> Amounts {
    let mut running = container_totals(spec, list);
    running.extend(amounts(&spec["resources"][list]));
    let mut overhead = amounts(&spec["overhead"]);
    if list == "limits" {
        // Overhead is only added to limits that are set.
        overhead.retain(|name, _| running.contains_key(name));
    }
    add(&mut running, &overhead);
    running
}
