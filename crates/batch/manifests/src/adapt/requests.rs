//! Lowers resource requests to what the host has. Limits are kept.

use piecework_api::quantity::Quantity;
use serde_json::Value;

use super::objects::iter_items_mut;

const MEBIBYTE: i64 = 1 << 20;

/// Scales all of the Pod's requests for `resource` by `available / requested`, and describes the
/// change. Returns `None` for resources that a program cannot do without, such as devices.
pub(super) fn cap(
    pod: &mut Value,
    resource: &str,
    requested: i64,
    available: i64,
) -> Option<String> {
    if !matches!(resource, "cpu" | "memory" | "ephemeral-storage") || requested <= available.max(0)
    {
        return None;
    }
    let scale = |amount: i64| {
        (i128::from(amount) * i128::from(available.max(0)) / i128::from(requested)) as i64
    };
    let mut changes = Vec::from_iter(lower_request(pod, resource, scale));
    for field in ["initContainers", "containers"] {
        let containers = iter_items_mut(pod, field);
        changes.extend(containers.filter_map(|each| lower_request(each, resource, scale)));
    }
    (!changes.is_empty()).then(|| format!("capped the {resource} request {}", changes.join(", ")))
}

/// Lowers the request of a container or of a whole Pod.
fn lower_request(owner: &mut Value, resource: &str, scale: impl Fn(i64) -> i64) -> Option<String> {
    let resources = owner.get_mut("resources")?;
    // A request defaults to the limit.
    let old = resources["requests"].get(resource).or(resources["limits"].get(resource))?;
    let old = old.as_str().map_or_else(|| old.to_string(), str::to_owned);
    let amount = Quantity::parse(&old).ok().filter(|amount| amount.milli() > 0)?;
    let new = match resource {
        "cpu" => Quantity::from_milli(scale(amount.milli())).to_string(),
        _ => format!("{}Mi", scale(amount.value()) / MEBIBYTE),
    };
    let requests = &mut resources["requests"];
    if !requests.is_object() && !requests.is_null() {
        return None;
    }
    requests[resource] = new.as_str().into();
    Some(format!("of {} from {old} to {new}", owner["name"].as_str().unwrap_or("the Pod")))
}
