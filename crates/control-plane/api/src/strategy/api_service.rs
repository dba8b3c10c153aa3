//! The availability of APIServices, to which no request is forwarded (spec/custom-resources.md 8).

use jiff::Timestamp;
use piecework_json::Value;

use super::{clear_status, conditions};

/// The type of an APIService's condition.
pub const AVAILABLE: &str = "Available";
const UNAVAILABLE: &str = "the APIService is stored, but nothing acts on it: piecework does not \
    forward requests to aggregated API servers";

pub(crate) fn prepare_create(service: &mut Value, now: Timestamp) {
    clear_status(service, now);
    record_availability(service, now);
}

pub(crate) fn record_availability(service: &mut Value, now: Timestamp) {
    let state = if is_remote(service) {
        (false, "AggregationNotSupported", UNAVAILABLE)
    } else {
        (true, "Local", "Local APIServices are always available")
    };
    conditions::set(service, AVAILABLE, state, now);
}

pub(crate) fn warn(service: &Value) -> Vec<String> {
    Vec::from_iter(is_remote(service).then(|| UNAVAILABLE.to_owned()))
}

fn is_remote(service: &Value) -> bool {
    service["spec"]["service"].is_object()
}
