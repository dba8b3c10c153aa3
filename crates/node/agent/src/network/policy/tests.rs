//! Tests the compiler by evaluating its output for sample connections.
#![allow(clippy::unwrap_used)]

use std::{net::Ipv4Addr, sync::Arc};

use piecework_runtime::{
    forwarding::Protocol::{self, Sctp, Tcp, Udp},
    packet_filter::{PacketFilter, Peers, RuleSet},
};
use serde_json::{Value, json};

use super::compile::{Endpoint, PodIdentity, Snapshot, compile};
use crate::network::ClusterNetwork;

const DNS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const WEB: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 3);
const ORPHAN: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 4);
/// A client on another node and in another namespace.
const REMOTE: Ipv4Addr = Ipv4Addr::new(10, 0, 4, 2);
const API: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const EXTERNAL: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

fn build_endpoint(namespace: &str, app: &str, http: u16) -> Endpoint {
    let pod = piecework_codec::from_value(json!({
        "metadata": {"namespace": namespace, "labels": {"app": app}},
        "spec": {"containers": [{"name": "c", "ports": [{"name": "http", "containerPort": http}]}]},
    }));
    Endpoint { uid: app.into(), identity: Some(Arc::new(PodIdentity::from_pod(&pod.unwrap()))) }
}

/// Compiles a policy that selects `WEB`.
fn compile_spec(mut spec: Value) -> PacketFilter {
    spec["podSelector"] = json!({"matchLabels": {"app": "web"}});
    let policy = json!({"metadata": {"namespace": "a"}, "spec": spec});
    let namespaces = ["a", "b", "kube-system"]
        .map(|name| (name.to_owned(), [("name".to_owned(), name.to_owned())].into()));
    let local = [
        (WEB, build_endpoint("a", "web", 80)),
        (CLIENT, build_endpoint("a", "client", 81)),
        (ORPHAN, Endpoint { uid: "orphan".into(), identity: None }),
    ];
    compile(&Snapshot {
        policies: &[piecework_codec::from_value(policy).unwrap()],
        namespaces: &namespaces.into(),
        local: &local.into(),
        remote: &[(REMOTE, build_endpoint("b", "client", 82))].into(),
        cluster: &ClusterNetwork {
            api: "127.0.0.1:40000".parse().unwrap(),
            service_range: "10.96.0.0/12".parse().unwrap(),
            is_private: false,
        },
        dns_server: DNS,
    })
}

fn allows(set: &RuleSet, peer: Ipv4Addr, protocol: Protocol, port: u16) -> bool {
    set.rules.iter().filter(|rule| rule.pods.contains(&WEB) && rule.peers.contains(peer)).any(
        |rule| match rule.peers {
            Peers::Service(service) => (service.protocol, service.port) == (protocol, port),
            _ => rule.ports.is_none_or(|ports| ports.contains(protocol, port)),
        },
    )
}

#[test]
fn isolates_selected_and_unknown_pods() {
    for (spec, expected) in [
        (json!({}), [true, false]),
        (json!({"egress": [{}]}), [true, true]),
        (json!({"policyTypes": ["Egress"], "ingress": [{}]}), [false, true]),
    ] {
        let filter = compile_spec(spec.clone());
        let is_isolated =
            |pod| [&filter.ingress, &filter.egress].map(|s| s.isolated.contains(&pod));
        assert_eq!(is_isolated(WEB), expected, "{spec}");
        assert_eq!((is_isolated(CLIENT), is_isolated(ORPHAN)), ([false; 2], [true; 2]));
    }
}

#[test]
fn resolves_peers() {
    let client = json!({"matchLabels": {"app": "client"}});
    let other = json!({"matchLabels": {"name": "b"}});
    for (peers, expected) in [
        (json!([]), [true, true, true]),
        (json!([{"podSelector": client}]), [true, false, false]),
        (json!([{"podSelector": other}]), [false, false, false]),
        (json!([{"namespaceSelector": {}}]), [true, true, false]),
        (json!([{"namespaceSelector": other, "podSelector": client}]), [false, true, false]),
        (json!([{"namespaceSelector": other}, {"podSelector": client}]), [true, true, false]),
        (
            json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.4.9/24"]}}]),
            [true, false, true],
        ),
        (json!([{"ipBlock": {"cidr": "::/0"}}]), [false, false, false]),
    ] {
        let filter = compile_spec(json!({"ingress": [{"from": peers}], "egress": [{"to": peers}]}));
        for set in [&filter.ingress, &filter.egress] {
            let allowed = [CLIENT, REMOTE, EXTERNAL].map(|peer| allows(set, peer, Tcp, 80));
            assert_eq!(allowed, expected, "{peers}");
        }
    }
}

#[test]
fn resolves_ports_at_the_destination() {
    let rules = json!([{"ports": [
        {"port": "http"},
        {"port": "http", "protocol": "UDP"},
        {"port": 90, "endPort": 92, "protocol": "UDP"},
        {"protocol": "SCTP"},
    ]}]);
    let filter = compile_spec(json!({"ingress": rules, "egress": rules}));
    let list_open = |set, peer, protocol| -> Vec<u16> {
        (70..100).filter(|port| allows(set, peer, protocol, *port)).collect()
    };
    assert_eq!(list_open(&filter.ingress, REMOTE, Tcp), [80]);
    assert_eq!(list_open(&filter.egress, CLIENT, Tcp), [81]);
    assert_eq!(list_open(&filter.egress, REMOTE, Tcp), [82]);
    assert!(list_open(&filter.egress, EXTERNAL, Tcp).is_empty());
    assert_eq!(list_open(&filter.ingress, CLIENT, Udp), [90, 91, 92]);
    assert_eq!(list_open(&filter.ingress, CLIENT, Sctp).len(), 30);
}

#[test]
fn conventional_rules_allow_dns_and_the_api_server() {
    let system = json!({"namespaceSelector": {"matchLabels": {"name": "kube-system"}}});
    let dns = json!({"matchLabels": {"k8s-app": "kube-dns"}});
    let internet = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}});
    for (rule, expected) in [
        (json!({"ports": [{"port": 53, "protocol": "UDP"}]}), [true, false, false]),
        (json!({"to": [system]}), [true, true, false]),
        (json!({"to": [system], "ports": [{"port": "dns-tcp"}]}), [false, true, false]),
        (json!({"to": [{"namespaceSelector": {}, "podSelector": dns}]}), [true, true, false]),
        (json!({"to": [{"podSelector": dns}]}), [false, false, false]),
        (json!({"to": [internet]}), [false, false, false]),
        (json!({"ports": [{"port": 6443}]}), [false, false, true]),
    ] {
        let egress = compile_spec(json!({"egress": [rule]})).egress;
        let allowed = [(DNS, Udp, 53), (DNS, Tcp, 53), (API, Tcp, 443)]
            .map(|(address, protocol, port)| allows(&egress, address, protocol, port));
        assert_eq!(allowed, expected, "{rule}");
        assert!(!allows(&egress, DNS, Tcp, 22), "{rule} opens other ports of the node");
    }
}
