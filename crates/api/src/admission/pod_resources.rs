//! What a Pod asks for as a whole (spec/jobs.md 11).
//!
//! In: a Pod's spec. Out: amounts per resource. Never: an error; what does not parse was refused by validation and counts as nothing.

use crate::quantity::Quantity;
use piecework_json::Value;
use std::collections::BTreeMap;

/// Amounts by the name of their resource.
pub type Amounts = BTreeMap<String, Quantity>;

/// The quantities of a map such as `resources.requests`.
pub fn amounts(map: &Value) -> Amounts {
    let entries = map.as_object().into_iter().flatten();
    entries.filter_map(|(name, text)| Some((name.to_string(), Quantity::parse(text.as_str()?).ok()?))).collect()
}

/// Adds every amount.
pub fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = to.get(name).copied().unwrap_or_default().plus(*amount);
        to.insert(name.clone(), sum);
    }
}

/// The containers' `requests` or `limits`: app containers and sidecars together, or what start-up needs at its peak if that is more.
pub fn of_containers(spec: &Value, list: &str) -> Amounts {
    let each = |field: &str| spec[field].as_array().into_iter().flatten();
    let mut running = Amounts::new();
    for container in each("containers") {
        add(&mut running, &amounts(&container["resources"][list]));
    }
    let (mut sidecars, mut peak) = (Amounts::new(), Amounts::new());
    for container in each("initContainers") {
        // Only what it names itself: the sidecars' other resources are part of what runs.
        for (name, own) in amounts(&container["resources"][list]) {
            let now = own.plus(sidecars.get(&name).copied().unwrap_or_default());
            peak.entry(name.clone()).and_modify(|most| *most = now.max(*most)).or_insert(now);
            if container["restartPolicy"] == "Always" {
                sidecars.insert(name, now);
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

/// The Pod's: its own amounts replace those of its containers, overhead comes on top.
pub fn effective(spec: &Value, list: &str) -> Amounts {
    let mut running = of_containers(spec, list);
    running.extend(amounts(&spec["resources"][list]));
    let mut overhead = amounts(&spec["overhead"]);
    if list == "limits" {
        // Overhead only raises a limit that is there.
        overhead.retain(|name, _| running.contains_key(name));
    }
    add(&mut running, &overhead);
    running
}
