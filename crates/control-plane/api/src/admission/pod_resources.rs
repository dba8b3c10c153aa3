//! Computes a Pod's total resource requests and limits (spec/jobs.md 11).
//!
//! Malformed quantities are skipped because validation rejects them.

use std::collections::BTreeMap;

use piecework_json::Value;

use crate::quantity::Quantity;

/// Quantities keyed by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses a resource list such as `resources.requests`, skipping malformed entries.
pub fn parse_amounts(map: &Value) -> Amounts {
    let entries = map.as_object().into_iter().flatten();
    entries
        .filter_map(|(name, text)| Some((name.to_string(), Quantity::parse(text.as_str()?).ok()?)))
        .collect()
}

/// Adds each amount in `other` to `total`.
pub fn add(total: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        let sum = total.get(name).copied().unwrap_or_default().saturating_add(*amount);
        total.insert(name.clone(), sum);
    }
}

/// Aggregates the containers' `requests` or `limits`, as selected by `list`.
///
/// Each amount is the sum over app containers and sidecars, or the peak during initialization if
/// that is larger.
pub fn sum_containers(spec: &Value, list: &str) -> Amounts {
    let containers = |field: &str| spec[field].as_array().into_iter().flatten();
    let mut running = Amounts::new();
    for container in containers("containers") {
        add(&mut running, &parse_amounts(&container["resources"][list]));
    }
    let mut sidecars = Amounts::new();
    let mut peak = Amounts::new();
    for container in containers("initContainers") {
        // Only resources this container lists can raise the peak. The sidecars' other resources are
        // already part of the running total.
        for (name, amount) in parse_amounts(&container["resources"][list]) {
            let current = amount.saturating_add(sidecars.get(&name).copied().unwrap_or_default());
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
pub fn compute_effective(spec: &Value, list: &str) -> Amounts {
    let mut running = sum_containers(spec, list);
    running.extend(parse_amounts(&spec["resources"][list]));
    let mut overhead = parse_amounts(&spec["overhead"]);
    if list == "limits" {
        // Overhead is only added to limits that are set.
        overhead.retain(|name, _| running.contains_key(name));
    }
    add(&mut running, &overhead);
    running
}
