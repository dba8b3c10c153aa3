//! Gives every Pod of a member CPU and memory requests, so that it counts in the queue.
//!
//! No limit is added: a guessed one would kill or throttle work on an idle host.

use piecework_api::quantity::Quantity;
use piecework_json::Value;

/// Each resource with its smallest and its default request.
const REQUESTS: [(&str, &str, &str); 2] = [("cpu", "100m", "250m"), ("memory", "64Mi", "256Mi")];

/// Raises the tiny requests in a Pod's `spec` to the minimum, or to their limit if that is lower.
pub fn raise_requests(spec: &mut Value) {
    let parse = |amount: &Value| Quantity::parse(amount.as_str()?).ok();
    for (name, minimum, _) in REQUESTS {
        edit_resources(spec, name, |resources| {
            // A limit of zero is no limit.
            if parse(&resources["limits"][name]) == Some(Quantity::default())
                && let Some(limits) = resources["limits"].as_object_mut()
            {
                limits.remove(name);
            }
            let limit = resources["limits"][name].clone();
            let minimum = Value::from(minimum);
            let is_below = |left: &Value, right: &Value| {
                parse(left).is_some_and(|left| !left.is_negative() && Some(left) < parse(right))
            };
            let floor = if is_below(&limit, &minimum) { limit } else { minimum };
            if is_below(&resources["requests"][name], &floor) {
                resources["requests"][name] = floor;
            }
        });
    }
}

/// Fills in the requests that a Pod's `spec` still lacks after LimitRanges have been applied.
pub fn default_requests(spec: &mut Value) {
    for (name, _, default) in REQUESTS {
        edit_resources(spec, name, |resources| {
            if resources["requests"][name].is_null() {
                resources["requests"][name] = Value::from(default);
            }
        });
    }
}

/// Edits the `resources` that the scheduler counts for `name`: the Pod's, or else each container's.
fn edit_resources(spec: &mut Value, name: &str, edit: impl Fn(&mut Value)) {
    if !spec["resources"]["requests"][name].is_null() {
        return edit(&mut spec["resources"]);
    }
    for list in ["initContainers", "containers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            edit(&mut container["resources"]);
        }
    }
}
