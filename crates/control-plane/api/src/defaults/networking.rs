//! Defaults of NetworkPolicies and IngressClasses.

use piecework_json::{Map, Value, json};

use super::{items_mut, set_default, set_default_string};

pub(crate) fn apply_to_network_policy(object: &mut Value) {
    set_default(object, "spec", Map::new());
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    set_default(spec, "podSelector", Map::new());
    for direction in ["ingress", "egress"] {
        for port in items_mut(spec, direction).flat_map(|rule| items_mut(rule, "ports")) {
            set_default(port, "protocol", "TCP");
        }
    }
    let is_empty = |list: &Value| list.as_array().is_none_or(Vec::is_empty);
    if is_empty(&spec["policyTypes"]) {
        spec["policyTypes"] = if is_empty(&spec["egress"]) {
            json!(["Ingress"])
        } else {
            json!(["Ingress", "Egress"])
        };
    }
}

pub(crate) fn apply_to_ingress_class(object: &mut Value) {
    if let Some(parameters) = object.pointer_mut("/spec/parameters") {
        set_default_string(parameters, "scope", "Cluster");
    }
}
