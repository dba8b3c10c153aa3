//! Carries a Service's allocated addresses and ports across updates.
//!
//! On a type change, unchanged fields that only the old type supports are dropped. Explicitly
//! changed ones are left for validation. New allocations happen in admission.

use std::collections::BTreeMap;

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::set_or_remove;
use crate::node_port;

/// Type-specific fields that are dropped on a type change, with the types that support them.
const TYPE_SPECIFIC_FIELDS: &[(&str, &[&str])] = &[
    ("allocateLoadBalancerNodePorts", &["LoadBalancer"]),
    ("loadBalancerClass", &["LoadBalancer"]),
    ("externalTrafficPolicy", &["LoadBalancer", "NodePort"]),
    ("clusterIP", CLUSTER_IP_TYPES),
    ("clusterIPs", CLUSTER_IP_TYPES),
    ("ipFamilies", CLUSTER_IP_TYPES),
    ("ipFamilyPolicy", CLUSTER_IP_TYPES),
    ("externalName", &["ExternalName"]),
];
const CLUSTER_IP_TYPES: &[&str] = &["ClusterIP", "LoadBalancer", "NodePort"];

pub(crate) fn prepare_update(new: &mut Value, old: &Value) {
    keep_address(new, old);
    match (node_port::is_supported(old), node_port::is_supported(new)) {
        (true, true) => keep_node_ports(new, old),
        (true, false) => drop_node_ports(new, old),
        _ => {}
    }
    // Keep or drop the health check node port.
    match (node_port::health_check_port(old), node_port::needs_health_check(new)) {
        (Some(number), true) if node_port::health_check_port(new).is_none() => {
            new["spec"]["healthCheckNodePort"] = json!(number)
        }
        (Some(number), false) if new["spec"]["healthCheckNodePort"] == number => {
            new.get_mut("spec")
                .and_then(Value::as_object_mut)
                .into_iter()
                .for_each(|spec| set_or_remove(spec, "healthCheckNodePort", None));
        }
        _ => {}
    }
    for (field, types) in TYPE_SPECIFIC_FIELDS {
        let supports = |service: &Value| {
            service["spec"]["type"].as_str().is_some_and(|name| types.contains(&name))
        };
        let should_drop =
            supports(old) && !supports(new) && new["spec"][field] == old["spec"][field];
        if let Some(spec) =
            new.get_mut("spec").and_then(Value::as_object_mut).filter(|_| should_drop)
        {
            set_or_remove(spec, field, None);
        }
    }
    if new["spec"]["type"] != "LoadBalancer" && !new["status"]["loadBalancer"]["ingress"].is_null()
    {
        new["status"]["loadBalancer"] = json!({});
    }
}

/// Keeps the allocated address if the update omits it, as in `kubectl replace` with the original
/// manifest.
fn keep_address(new: &mut Value, old: &Value) {
    let is_unset = |value: &Value| {
        value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty)
    };
    // Older clients update only `clusterIP`.
    if !is_unset(&new["spec"]["clusterIP"])
        && new["spec"]["clusterIP"] != old["spec"]["clusterIP"]
        && new["spec"]["clusterIPs"] == old["spec"]["clusterIPs"]
    {
        new["spec"]["clusterIPs"] = json!([new["spec"]["clusterIP"].clone()]);
    }
    if !is_unset(&new["spec"]["clusterIP"])
        || is_unset(&old["spec"]["clusterIP"])
        || new["spec"]["type"] == "ExternalName"
    {
        return;
    }
    for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        if is_unset(&new["spec"][field]) {
            new["spec"][field] = old["spec"][field].clone();
        }
    }
}

fn ports_mut(service: &mut Value) -> impl Iterator<Item = &mut Value> {
    service
        .pointer_mut("/spec/ports")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter(|port| port.is_object())
}

/// Keeps omitted node ports, matched by port name, unless another port now requests the number.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let mut used = node_port::collect_used([&*new]);
    let name = |port: &Value| port["name"].as_str().unwrap_or_default().to_owned();
    let old_ports: BTreeMap<String, i64> = old["spec"]["ports"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|port| Some((name(port), node_port::number(port)?)))
        .collect();
    for port in ports_mut(new).filter(|port| node_port::number(port).is_none()) {
        if let Some(number) = old_ports.get(&name(port)).filter(|number| used.insert(**number)) {
            port["nodePort"] = json!(number);
        }
    }
}

fn drop_node_ports(new: &mut Value, old: &Value) {
    if node_port::collect_used([&*new]).is_subset(&node_port::collect_used([old])) {
        ports_mut(new)
            .filter_map(Value::as_object_mut)
            .for_each(|port| set_or_remove(port, "nodePort", None));
    }
}

pub(crate) fn prepare_create(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({"loadBalancer": {}});
}

/// Returns true if an EndpointSlice changed in a way that increments its generation.
pub(crate) fn has_slice_changed(new: &Value, old: &Value) -> bool {
    new["endpoints"] != old["endpoints"]
        || new["ports"] != old["ports"]
        || new["metadata"]["labels"] != old["metadata"]["labels"]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(kind: &str, ports: Value, extra: Value) -> Value {
        let mut service = json!({"spec": {"type": kind, "ports": ports}});
        extra
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(field, value)| service["spec"][field] = value.clone());
        service
    }

    #[test]
    fn keeps_allocations_and_drops_stale_fields() {
        let none = || json!({});
        let one_port = json!([{"port": 80, "nodePort": 30_080}]);
        let two_ports = json!([
            {"name": "a", "port": 80, "nodePort": 30_080},
            {"name": "b", "port": 81, "nodePort": 30_081}
        ]);
        let policy = json!({"externalTrafficPolicy": "Cluster"});
        let load_balancer = json!({
            "externalTrafficPolicy": "Cluster",
            "allocateLoadBalancerNodePorts": true,
            "loadBalancerClass": "a/b",
        });
        let local = json!({"externalTrafficPolicy": "Local"});
        let with_check = json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 30_090});
        let stale_check =
            json!({"externalTrafficPolicy": "Cluster", "healthCheckNodePort": 30_090});
        let rows = [
            (
                "keeps an omitted node port",
                "NodePort",
                (&one_port, &policy),
                "NodePort",
                (json!([{"port": 80}]), none()),
                (one_port.clone(), none()),
            ),
            (
                "matches by name without duplicates",
                "NodePort",
                (&two_ports, &policy),
                "NodePort",
                (
                    json!([
                        {"name": "b", "port": 80},
                        {"name": "a", "port": 82},
                        {"name": "c", "port": 83, "nodePort": 30_080}
                    ]),
                    none(),
                ),
                (
                    json!([
                        {"name": "b", "port": 80, "nodePort": 30_081},
                        {"name": "a", "port": 82},
                        {"name": "c", "port": 83, "nodePort": 30_080}
                    ]),
                    none(),
                ),
            ),
            (
                "changes only the type",
                "LoadBalancer",
                (&one_port, &load_balancer),
                "ClusterIP",
                (one_port.clone(), load_balancer.clone()),
                (json!([{"port": 80}]), none()),
            ),
            (
                "LoadBalancer to NodePort",
                "LoadBalancer",
                (&one_port, &load_balancer),
                "NodePort",
                (one_port.clone(), load_balancer.clone()),
                (one_port.clone(), policy.clone()),
            ),
            (
                "keeps the health check port",
                "LoadBalancer",
                (&one_port, &with_check),
                "LoadBalancer",
                (one_port.clone(), local.clone()),
                (one_port.clone(), with_check.clone()),
            ),
            (
                "drops the health check port",
                "LoadBalancer",
                (&one_port, &with_check),
                "LoadBalancer",
                (one_port.clone(), stale_check),
                (one_port.clone(), policy.clone()),
            ),
            (
                "another type",
                "LoadBalancer",
                (&one_port, &with_check),
                "NodePort",
                (one_port.clone(), with_check.clone()),
                (one_port.clone(), local),
            ),
            (
                "keeps explicit changes",
                "NodePort",
                (&one_port, &policy),
                "ClusterIP",
                (
                    json!([{"port": 80, "nodePort": 30_099}]),
                    json!({"externalTrafficPolicy": "Local"}),
                ),
                (
                    json!([{"port": 80, "nodePort": 30_099}]),
                    json!({"externalTrafficPolicy": "Local"}),
                ),
            ),
        ];
        for (
            case,
            before,
            (ports, extra),
            after,
            (new_ports, new_extra),
            (expected_ports, expected_extra),
        ) in rows
        {
            let old = service(before, ports.clone(), extra.clone());
            let mut new = service(after, new_ports, new_extra);
            prepare_update(&mut new, &old);
            assert_eq!(new, service(after, expected_ports, expected_extra), "{case}");
        }
    }
}
