//! What a Service that is written again has from the stored one.
//!
//! In: the new object with its defaults, the stored one. Out: the new one with what was allocated before, and without what only its former
//! type had. Never: a new allocation (that is admission); silence about a field that was changed on purpose (validation speaks of it).

use super::replace;
use crate::node_port;
use jiff::Timestamp;
use piecework_json::{Value, json};
use std::collections::BTreeMap;

/// Fields that go with the type, because a default or the server filled them in; and the types that have them.
const OF_TYPES: &[(&str, &[&str])] = &[
    ("allocateLoadBalancerNodePorts", &["LoadBalancer"]),
    ("loadBalancerClass", &["LoadBalancer"]),
    ("externalTrafficPolicy", &["LoadBalancer", "NodePort"]),
    ("clusterIP", WITH_ADDRESS),
    ("clusterIPs", WITH_ADDRESS),
    ("ipFamilies", WITH_ADDRESS),
    ("ipFamilyPolicy", WITH_ADDRESS),
    ("externalName", &["ExternalName"]),
];
const WITH_ADDRESS: &[&str] = &["ClusterIP", "LoadBalancer", "NodePort"];

pub(crate) fn update(new: &mut Value, old: &Value) {
    keep_address(new, old);
    match (node_port::possible(old), node_port::possible(new)) {
        (true, true) => keep_node_ports(new, old),
        (true, false) => drop_node_ports(new, old),
        _ => {}
    }
    // Where load balancers ask.
    match (node_port::for_checks(old), node_port::is_checked(new)) {
        (Some(number), true) if node_port::for_checks(new).is_none() => new["spec"]["healthCheckNodePort"] = json!(number),
        (Some(number), false) if new["spec"]["healthCheckNodePort"] == number => {
            new.get_mut("spec").and_then(Value::as_object_mut).into_iter().for_each(|spec| replace(spec, "healthCheckNodePort", None));
        }
        _ => {}
    }
    for (field, types) in OF_TYPES {
        let has = |service: &Value| service["spec"]["type"].as_str().is_some_and(|name| types.contains(&name));
        let goes = has(old) && !has(new) && new["spec"][field] == old["spec"][field];
        if let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut).filter(|_| goes) {
            replace(spec, field, None);
        }
    }
    if new["spec"]["type"] != "LoadBalancer" && !new["status"]["loadBalancer"]["ingress"].is_null() {
        new["status"]["loadBalancer"] = json!({});
    }
}

/// What was allocated stays when the new object says nothing of it (`kubectl replace` with the manifest as it was written).
fn keep_address(new: &mut Value, old: &Value) {
    let unset = |value: &Value| value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty);
    // An older client changes only the older field.
    if !unset(&new["spec"]["clusterIP"])
        && new["spec"]["clusterIP"] != old["spec"]["clusterIP"]
        && new["spec"]["clusterIPs"] == old["spec"]["clusterIPs"]
    {
        new["spec"]["clusterIPs"] = json!([new["spec"]["clusterIP"].clone()]);
    }
    if !unset(&new["spec"]["clusterIP"]) || unset(&old["spec"]["clusterIP"]) || new["spec"]["type"] == "ExternalName" {
        return;
    }
    for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        if unset(&new["spec"][field]) {
            new["spec"][field] = old["spec"][field].clone();
        }
    }
}

fn ports(service: &mut Value) -> impl Iterator<Item = &mut Value> {
    service.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten().filter(|port| port.is_object())
}

/// The same for node ports, by the ports' names, unless another port asks for the number.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let mut used = node_port::in_use([&*new]);
    let name = |port: &Value| port["name"].as_str().unwrap_or_default().to_owned();
    let had: BTreeMap<String, i64> =
        old["spec"]["ports"].as_array().into_iter().flatten().filter_map(|port| Some((name(port), node_port::number(port)?))).collect();
    for port in ports(new).filter(|port| node_port::number(port).is_none()) {
        if let Some(number) = had.get(&name(port)).filter(|number| used.insert(**number)) {
            port["nodePort"] = json!(number);
        }
    }
}

fn drop_node_ports(new: &mut Value, old: &Value) {
    if node_port::in_use([&*new]).is_subset(&node_port::in_use([old])) {
        ports(new).filter_map(Value::as_object_mut).for_each(|port| replace(port, "nodePort", None));
    }
}

pub(crate) fn prepare_create(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({"loadBalancer": {}});
}

/// Returns true if an EndpointSlice changed in a way that increments its generation.
pub(crate) fn has_slice_changed(new: &Value, old: &Value) -> bool {
    new["endpoints"] != old["endpoints"] || new["ports"] != old["ports"] || new["metadata"]["labels"] != old["metadata"]["labels"]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(kind: &str, ports: Value, more: Value) -> Value {
        let mut service = json!({"spec": {"type": kind, "ports": ports}});
        more.as_object().into_iter().flatten().for_each(|(field, value)| service["spec"][field] = value.clone());
        service
    }

    #[test]
    fn what_stays_and_what_goes() {
        let none = || json!({});
        let one = json!([{"port": 80, "nodePort": 30_080}]);
        let two = json!([{"name": "a", "port": 80, "nodePort": 30_080}, {"name": "b", "port": 81, "nodePort": 30_081}]);
        let policy = json!({"externalTrafficPolicy": "Cluster"});
        let balanced = json!({"externalTrafficPolicy": "Cluster", "allocateLoadBalancerNodePorts": true, "loadBalancerClass": "a/b"});
        let local = json!({"externalTrafficPolicy": "Local"});
        let checked = json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 30_090});
        let no_longer = json!({"externalTrafficPolicy": "Cluster", "healthCheckNodePort": 30_090});
        let rows = [
            ("written again", "NodePort", (&one, &policy), "NodePort", (json!([{"port": 80}]), none()), (one.clone(), none())),
            (
                "by name, and not twice",
                "NodePort",
                (&two, &policy),
                "NodePort",
                (json!([{"name": "b", "port": 80}, {"name": "a", "port": 82}, {"name": "c", "port": 83, "nodePort": 30_080}]), none()),
                (
                    json!([{"name": "b", "port": 80, "nodePort": 30_081}, {"name": "a", "port": 82}, {"name": "c", "port": 83, "nodePort": 30_080}]),
                    none(),
                ),
            ),
            (
                "only the type",
                "LoadBalancer",
                (&one, &balanced),
                "ClusterIP",
                (one.clone(), balanced.clone()),
                (json!([{"port": 80}]), none()),
            ),
            (
                "to a neighbour",
                "LoadBalancer",
                (&one, &balanced),
                "NodePort",
                (one.clone(), balanced.clone()),
                (one.clone(), policy.clone()),
            ),
            (
                "checked as before",
                "LoadBalancer",
                (&one, &checked),
                "LoadBalancer",
                (one.clone(), local.clone()),
                (one.clone(), checked.clone()),
            ),
            (
                "not checked any more",
                "LoadBalancer",
                (&one, &checked),
                "LoadBalancer",
                (one.clone(), no_longer),
                (one.clone(), policy.clone()),
            ),
            ("another type", "LoadBalancer", (&one, &checked), "NodePort", (one.clone(), checked.clone()), (one.clone(), local)),
            (
                "changed on purpose",
                "NodePort",
                (&one, &policy),
                "ClusterIP",
                (json!([{"port": 80, "nodePort": 30_099}]), json!({"externalTrafficPolicy": "Local"})),
                (json!([{"port": 80, "nodePort": 30_099}]), json!({"externalTrafficPolicy": "Local"})),
            ),
        ];
        for (what, before, (ports, more), after, (new_ports, new_more), (expected_ports, expected_more)) in rows {
            let old = service(before, ports.clone(), more.clone());
            let mut new = service(after, new_ports, new_more);
            update(&mut new, &old);
            assert_eq!(new, service(after, expected_ports, expected_more), "{what}");
        }
    }
}
