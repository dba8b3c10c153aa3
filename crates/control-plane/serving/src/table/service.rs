//! Table output for Services, Endpoints and EndpointSlices (spec/api.md 5).

use std::collections::BTreeSet;

use jiff::Timestamp;
use piecework_api::meta;
use piecework_json::{Value, json};

use super::{AGE, Column, NAME, NONE, build_age_cell, format_labels, text_or};

/// Maximum number of endpoints or ports listed in a cell.
const MAX_LISTED: usize = 3;

pub(super) const SERVICE_COLUMNS: &[Column] = &[
    NAME,
    ("Type", "string", false, "io.k8s.api.core.v1.ServiceSpec#type"),
    ("Cluster-IP", "string", false, "io.k8s.api.core.v1.ServiceSpec#clusterIP"),
    ("External-IP", "string", false, "io.k8s.api.core.v1.ServiceSpec#externalIPs"),
    ("Port(s)", "string", false, "io.k8s.api.core.v1.ServiceSpec#ports"),
    AGE,
    ("Selector", "string", true, "io.k8s.api.core.v1.ServiceSpec#selector"),
];
pub(super) const ENDPOINTS_COLUMNS: &[Column] =
    &[NAME, ("Endpoints", "string", false, "io.k8s.api.core.v1.Endpoints#subsets"), AGE];
pub(super) const SLICE_COLUMNS: &[Column] = &[
    NAME,
    ("AddressType", "string", false, "io.k8s.api.discovery.v1.EndpointSlice#addressType"),
    ("Ports", "string", false, "io.k8s.api.discovery.v1.EndpointSlice#ports"),
    ("Endpoints", "string", false, "io.k8s.api.discovery.v1.EndpointSlice#endpoints"),
    AGE,
];

pub(super) fn format_service(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &object["spec"];
    let port = |port: &Value| {
        let node = port["nodePort"]
            .as_i64()
            .filter(|port| *port > 0)
            .map_or(String::new(), |port| format!(":{port}"));
        format!("{}{node}/{}", port["port"], text_or(&port["protocol"], "TCP"))
    };
    let ports: Vec<String> = spec["ports"].as_array().into_iter().flatten().map(port).collect();
    let external: Vec<&str> =
        spec["externalIPs"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let external = match text_or(&spec["type"], "ClusterIP") {
        "ExternalName" => text_or(&spec["externalName"], NONE).to_owned(),
        "LoadBalancer" => {
            let ingress =
                object["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
            let ingress: BTreeSet<&str> = ingress
                .map(|entry| text_or(&entry["ip"], text_or(&entry["hostname"], "")))
                .collect();
            let addresses: Vec<&str> =
                ingress.into_iter().filter(|entry| !entry.is_empty()).chain(external).collect();
            if addresses.is_empty() { "<pending>".to_owned() } else { addresses.join(",") }
        }
        _ => or_none(external.join(",")),
    };
    vec![
        json!(meta::name(object)),
        spec["type"].clone(),
        json!(text_or(&spec["clusterIP"], NONE)),
        json!(external),
        json!(or_none(ports.join(","))),
        json!(build_age_cell(object, now)),
        json!(format_labels(&spec["selector"])),
    ]
}

fn or_none(text: String) -> String {
    if text.is_empty() { NONE.to_owned() } else { text }
}

/// Lists the first few items and counts the rest.
fn summarize(items: &[String]) -> String {
    summarize_prefix(items, items.len())
}

/// Like `summarize`, given only a prefix of the `count` items.
fn summarize_prefix(first: &[String], count: usize) -> String {
    let listed = first[..first.len().min(MAX_LISTED)].join(",");
    if count > MAX_LISTED { format!("{listed} + {} more...", count - MAX_LISTED) } else { listed }
}

/// Formats an address and port, such as `10.0.0.1:80` or `[fd00::1]:80`.
fn join_host_port(address: &str, port: &Value) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

pub(super) fn format_endpoints(object: &Value, now: Timestamp) -> Vec<Value> {
    // There can be hundreds of millions of address and port pairs, so only count them.
    let mut first = Vec::new();
    let mut count = 0;
    for subset in object["subsets"].as_array().into_iter().flatten() {
        let [addresses, ports] = ["addresses", "ports"]
            .map(|field| subset[field].as_array().map_or(&[][..], Vec::as_slice));
        count += addresses.len() * ports.len().max(1);
        let addresses =
            || addresses.iter().take(MAX_LISTED).map(|address| text_or(&address["ip"], ""));
        match ports {
            [] => first.extend(addresses().map(str::to_owned)),
            _ => first.extend(ports.iter().take(MAX_LISTED).flat_map(|port| {
                addresses().map(move |address| join_host_port(address, &port["port"]))
            })),
        }
    }
    // The cell is blank, not `<none>`, if there are only unready endpoints.
    let is_empty = object["subsets"].as_array().is_none_or(Vec::is_empty);
    vec![
        json!(meta::name(object)),
        json!(if is_empty { NONE.to_owned() } else { summarize_prefix(&first, count) }),
        json!(build_age_cell(object, now)),
    ]
}

pub(super) fn format_slice(object: &Value, now: Timestamp) -> Vec<Value> {
    let ports: Vec<String> = object["ports"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|port| match &port["port"] {
            Value::Null => port["name"].as_str().unwrap_or("*").to_owned(),
            number => number.to_string(),
        })
        .collect();
    let endpoints = object["endpoints"].as_array().into_iter().flatten();
    let addresses: Vec<String> = endpoints
        .flat_map(|endpoint| endpoint["addresses"].as_array().into_iter().flatten())
        .filter_map(|a| a.as_str().map(str::to_owned))
        .collect();
    let or_unset = |text: String| if text.is_empty() { "<unset>".to_owned() } else { text };
    vec![
        json!(meta::name(object)),
        object["addressType"].clone(),
        json!(or_unset(summarize(&ports))),
        json!(or_unset(summarize(&addresses))),
        json!(build_age_cell(object, now)),
    ]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn rows() {
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().unwrap();
        let metadata = json!({"name": "s", "creationTimestamp": "2026-01-01T00:00:00Z"});
        let object = json!({
            "metadata": metadata,
            "spec": {
                "type": "ClusterIP",
                "clusterIP": "10.96.1.2",
                "selector": {"a": "b"},
                "ports": [{"port": 80, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}],
            },
        });
        assert_eq!(
            format_service(&object, now),
            ["s", "ClusterIP", "10.96.1.2", "<none>", "80/TCP,53/UDP", "60s", "a=b"]
                .map(Value::from)
        );
        let ports = json!([{"port": 80, "protocol": "TCP", "nodePort": 30_080}]);
        for (kind, status, external) in [
            ("NodePort", json!({"loadBalancer": {}}), "<none>"),
            ("LoadBalancer", json!({"loadBalancer": {}}), "<pending>"),
            (
                "LoadBalancer",
                json!({
                    "loadBalancer": {"ingress": [{"ip": "192.0.2.9"}, {"hostname": "a.example"}]},
                }),
                "192.0.2.9,a.example",
            ),
        ] {
            let object = json!({
                "metadata": metadata,
                "spec": {"type": kind, "clusterIP": "10.96.1.2", "ports": ports},
                "status": status,
            });
            assert_eq!(
                format_service(&object, now)[1..5],
                [kind, "10.96.1.2", external, "80:30080/TCP"].map(Value::from)
            );
        }
        let address = |ip: &str| json!({"ip": ip});
        let object = json!({
            "metadata": metadata,
            "subsets": [{
                "ports": [{"port": 80}],
                "addresses": [
                    address("10.0.0.1"),
                    address("10.0.0.2"),
                    address("10.0.0.3"),
                    address("10.0.0.4")
                ],
            }],
        });
        assert_eq!(
            format_endpoints(&object, now)[1],
            "10.0.0.1:80,10.0.0.2:80,10.0.0.3:80 + 1 more..."
        );
        for (subsets, expected) in [
            (json!([]), "<none>"),
            (json!([{"ports": [{"port": 80}], "notReadyAddresses": [address("10.0.0.1")]}]), ""),
            (json!([{"ports": [{"port": 80}], "addresses": [address("fd00::1")]}]), "[fd00::1]:80"),
        ] {
            assert_eq!(
                format_endpoints(&json!({"metadata": metadata, "subsets": subsets}), now)[1],
                expected
            );
        }
        let object = json!({
            "metadata": metadata,
            "addressType": "IPv4",
            "ports": [{"port": 80}],
            "endpoints": [],
        });
        assert_eq!(
            format_slice(&object, now),
            ["s", "IPv4", "80", "<unset>", "60s"].map(Value::from)
        );
    }
}
