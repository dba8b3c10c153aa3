//! What the machine has to deliver: from Services and Pods to addresses and ports. Pure.
//!
//! In: Services with their endpoints, Pods of this node. Out: `Forwarding`, the same for the same input in any order. Never: an endpoint
//! that is not ready (unless the Service asks for it, or has only terminating ones), a port of a Pod that has ended.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use piecework_api::pod::has_ended;
use piecework_runtime::forwarding::{Delivery, Forwarding, HostPort, OnlyHere, Protocol, Virtual};

use super::services::{Endpoint, Port, Reach, Service, Services, protocol};

/// Adds what Services with an address ask for.
pub fn services(all: &Services, forwarding: &mut Forwarding) {
    for service in all.values() {
        let Reach::Address(address) = service.reach else { continue };
        for port in &service.ports {
            let delivery = Delivery { endpoints: select_endpoints(service, port, false), sticky_seconds: service.sticky_seconds };
            let inside = Virtual { address, protocol: port.protocol, port: port.port };
            if let Some(number) = port.node_port.filter(|_| !delivery.endpoints.is_empty()) {
                forwarding.node_ports.insert((port.protocol, number), inside);
            }
            if let Some(only) = only_here(service, port) {
                forwarding.only_here.insert(inside, only);
            }
            forwarding.services.insert(inside, delivery);
        }
    }
}

/// `None`: everybody meets all endpoints.
fn only_here(service: &Service, port: &Port) -> Option<OnlyHere> {
    let (from_pods, from_outside) = (service.internal_local, service.external_local);
    (from_pods || from_outside).then(|| OnlyHere { endpoints: select_endpoints(service, port, true), from_pods, from_outside })
}

/// Returns the ready endpoints or, without any, the terminating ones that still serve (KEP-1669).
fn select_endpoints(service: &Service, port: &Port, local_only: bool) -> Vec<SocketAddrV4> {
    let in_scope = |endpoint: &&Endpoint| endpoint.here || !local_only;
    let ready = endpoints(service.serving().filter(in_scope), port);
    if ready.is_empty() { endpoints(service.endpoints.iter().filter(in_scope).filter(|endpoint| endpoint.draining), port) } else { ready }
}

fn endpoints<'a>(serving: impl Iterator<Item = &'a Endpoint>, port: &Port) -> Vec<SocketAddrV4> {
    let mut all: Vec<SocketAddrV4> = serving
        .flat_map(|endpoint| {
            let ports = endpoint.ports.iter().filter(|behind| behind.name == port.name && behind.protocol == port.protocol);
            ports.map(|behind| SocketAddrV4::new(endpoint.address, behind.port))
        })
        .collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// A port of the machine's loopback and where it leads: kernels do not translate those addresses, so connections are passed on.
pub type LoopbackPort = (SocketAddrV4, SocketAddrV4);

/// Node ports on the loopback lead to the same port of another address of the machine.
pub fn node_ports_on_loopback(forwarding: &Forwarding, own: Ipv4Addr) -> impl Iterator<Item = LoopbackPort> {
    let tcp = forwarding.node_ports.keys().filter(|(protocol, _)| *protocol == Protocol::Tcp);
    tcp.map(move |(_, port)| (SocketAddrV4::new(Ipv4Addr::LOCALHOST, *port), SocketAddrV4::new(own, *port)))
}

/// Adds the ports of the machine that Pods ask for. Out: those on the loopback.
pub fn host_ports(pods: &[Arc<Pod>], forwarding: &mut Forwarding) -> Vec<LoopbackPort> {
    let mut loopback = Vec::new();
    // By age, so that of two Pods that want the same port the first keeps it.
    let mut pods: Vec<&Arc<Pod>> = pods.iter().collect();
    pods.sort_by_key(|pod| (pod.metadata.creation_timestamp.as_ref().map(|time| time.0), pod.metadata.uid.clone()));
    for pod in pods {
        let Some(spec) = &pod.spec else { continue };
        let Some(address) = own_address(pod, spec) else { continue };
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        for port in containers.flat_map(|container| container.ports.iter().flatten()) {
            let (Some(protocol), Ok(inside)) = (protocol(port.protocol.as_deref()), u16::try_from(port.container_port)) else { continue };
            let Some(outside) = port.host_port.and_then(|number| u16::try_from(number).ok()).filter(|number| *number != 0) else {
                continue;
            };
            let Some(host) = host_address(port.host_ip.as_deref()) else { continue };
            let target = SocketAddrV4::new(address, inside);
            if protocol == Protocol::Tcp && host.is_none_or(|host| host.is_loopback()) {
                let at = SocketAddrV4::new(host.unwrap_or(Ipv4Addr::LOCALHOST), outside);
                if !loopback.iter().any(|(taken, _)| *taken == at) {
                    loopback.push((at, target));
                }
            }
            if !host.is_some_and(|host| host.is_loopback()) {
                forwarding.host_ports.entry(HostPort { address: host, protocol, port: outside }).or_insert(target);
            }
        }
    }
    loopback
}

/// The address of a Pod that runs in a network of its own.
fn own_address(pod: &Pod, spec: &PodSpec) -> Option<Ipv4Addr> {
    if has_ended(pod) || spec.host_network == Some(true) { None } else { pod.status.as_ref()?.pod_ip.as_deref()?.parse().ok() }
}

/// `Some(None)`: all addresses. `None`: one that cannot be served (IPv6).
fn host_address(text: Option<&str>) -> Option<Option<Ipv4Addr>> {
    match text.unwrap_or_default() {
        "" => Some(None),
        text => match text.parse().ok()? {
            IpAddr::V4(address) => Some((!address.is_unspecified()).then_some(address)),
            IpAddr::V6(address) => address.is_unspecified().then_some(None),
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::super::services::tests::{NODE, from_json, service, slice};
    use super::*;

    #[test]
    fn services_lead_to_what_is_ready() {
        let http = json!([{"name": "http", "port": 8080}]);
        let two = json!([{"addresses": ["10.4.0.3"]}, {"addresses": ["10.4.0.2"], "conditions": {"ready": false}}]);
        let ports = json!([{"port": 80, "name": "http"}]);
        let dns = json!([{"port": 53, "name": "dns", "protocol": "UDP"}, {"port": 53, "name": "dns-tcp"}]);
        let both = json!([{"port": 5353, "name": "dns", "protocol": "UDP"}, {"port": 5353, "name": "dns-tcp"}]);
        let outside = json!([{"port": 80, "name": "http", "nodePort": 30_080}]);
        let rows: [(Value, Vec<Value>, &[&str]); 7] = [
            (
                json!({"clusterIP": "10.96.0.9", "ports": outside}),
                vec![slice("s", http.clone(), two.clone())],
                &["tcp 10.96.0.9:80 -> 10.4.0.3:8080", "tcp 30080 -> 10.96.0.9:80", "127.0.0.1:30080 -> 10.4.0.1:30080"],
            ),
            (json!({"clusterIP": "10.96.0.9", "ports": outside}), vec![], &["tcp 10.96.0.9:80 ->"]),
            (
                json!({"clusterIP": "10.96.0.9", "ports": ports}),
                vec![slice("s", http.clone(), two.clone())],
                &["tcp 10.96.0.9:80 -> 10.4.0.3:8080"],
            ),
            (
                json!({"clusterIP": "10.96.0.9", "ports": ports, "publishNotReadyAddresses": true, "sessionAffinity": "ClientIP"}),
                vec![slice("s", http.clone(), two.clone())],
                &["tcp 10.96.0.9:80 -> 10.4.0.2:8080 10.4.0.3:8080 sticky"],
            ),
            (json!({"clusterIP": "10.96.0.9", "ports": ports}), vec![], &["tcp 10.96.0.9:80 ->"]),
            (json!({"clusterIP": "None", "ports": ports}), vec![slice("s", http, two)], &[]),
            (
                json!({"clusterIP": "10.96.0.9", "ports": dns}),
                vec![slice("s", both, json!([{"addresses": ["10.4.0.3"]}]))],
                &["tcp 10.96.0.9:53 -> 10.4.0.3:5353", "udp 10.96.0.9:53 -> 10.4.0.3:5353"],
            ),
        ];
        for (spec, slices, expected) in rows {
            let mut forwarding = Forwarding::default();
            services(&from_json(&[service("s", spec.clone())], &slices), &mut forwarding);
            let mut seen: Vec<String> = forwarding
                .services
                .iter()
                .map(|(at, delivery)| {
                    let endpoints: String = delivery.endpoints.iter().map(|endpoint| format!(" {endpoint}")).collect();
                    let sticky = if delivery.sticky_seconds.is_some() { " sticky" } else { "" };
                    format!("{} {}:{} ->{endpoints}{sticky}", at.protocol.name(), at.address, at.port)
                })
                .collect();
            let node_ports = forwarding.node_ports.iter();
            seen.extend(node_ports.map(|((protocol, port), to)| format!("{} {port} -> {}:{}", protocol.name(), to.address, to.port)));
            seen.extend(node_ports_on_loopback(&forwarding, Ipv4Addr::new(10, 4, 0, 1)).map(|(from, to)| format!("{from} -> {to}")));
            assert_eq!(seen, expected, "{spec}");
        }
    }

    #[test]
    fn terminating_endpoints_are_the_last_resort() {
        let terminating =
            |serving| json!({"addresses": ["10.4.0.2"], "conditions": {"ready": false, "serving": serving, "terminating": true}});
        for (endpoints, expected) in [
            (json!([terminating(true)]), "[10.4.0.2:80]"),
            (json!([terminating(false)]), "[]"),
            (json!([terminating(true), {"addresses": ["10.4.0.3"]}]), "[10.4.0.3:80]"),
        ] {
            let spec = json!({"clusterIP": "10.96.0.9", "ports": [{"port": 80}]});
            let mut forwarding = Forwarding::default();
            services(&from_json(&[service("s", spec)], &[slice("s", json!([{"port": 80}]), endpoints)]), &mut forwarding);
            assert_eq!(format!("{:?}", forwarding.services.values().next().unwrap().endpoints), expected);
        }
    }

    #[test]
    fn policies_keep_connections_on_the_node() {
        let endpoints = json!([
            {"addresses": ["10.4.0.3"], "nodeName": NODE},
            {"addresses": ["10.4.0.4"], "nodeName": NODE, "conditions": {"ready": false}},
            {"addresses": ["10.4.4.2"], "nodeName": "other"},
            {"addresses": ["192.0.2.9"]}
        ]);
        let slices = [slice("s", json!([{"name": "http", "port": 8080}]), endpoints)];
        for (internal, external, expected) in [
            ("Cluster", "Cluster", None),
            ("Local", "Cluster", Some((true, false))),
            ("Cluster", "Local", Some((false, true))),
            ("Local", "Local", Some((true, true))),
        ] {
            let spec = json!({"clusterIP": "10.96.0.9", "internalTrafficPolicy": internal, "externalTrafficPolicy": external,
                "ports": [{"port": 80, "name": "http", "nodePort": 30_080}]});
            let mut forwarding = Forwarding::default();
            services(&from_json(&[service("s", spec)], &slices), &mut forwarding);
            let expected = expected.map(|(from_pods, from_outside)| OnlyHere {
                endpoints: vec!["10.4.0.3:8080".parse().unwrap()],
                from_pods,
                from_outside,
            });
            assert_eq!(forwarding.only_here.values().next(), expected.as_ref(), "{internal} {external}");
            let all: Vec<usize> = forwarding.services.values().map(|delivery| delivery.endpoints.len()).collect();
            assert_eq!((all, forwarding.node_ports.len()), (vec![3], 1), "{internal} {external}");
        }
    }

    #[test]
    fn host_ports_lead_to_running_pods() {
        let running = json!({"phase": "Running", "podIP": "10.4.0.2"});
        let rows = [
            (json!({"hostPort": 8080}), json!({}), running.clone(), vec!["* tcp 8080", "loopback 127.0.0.1:8080"]),
            (json!({"hostPort": 53, "protocol": "UDP"}), json!({}), running.clone(), vec!["* udp 53"]),
            (json!({"hostPort": 8080, "hostIP": "192.0.2.1"}), json!({}), running.clone(), vec!["192.0.2.1 tcp 8080"]),
            (json!({"hostPort": 8080, "hostIP": "127.0.0.1"}), json!({}), running.clone(), vec!["loopback 127.0.0.1:8080"]),
            (json!({"hostPort": 8080, "hostIP": "0.0.0.0"}), json!({}), running.clone(), vec!["* tcp 8080", "loopback 127.0.0.1:8080"]),
            (json!({"hostPort": 8080, "hostIP": "fd00::1"}), json!({}), running.clone(), vec![]),
            (json!({}), json!({}), running.clone(), vec![]),
            (json!({"hostPort": 80}), json!({"hostNetwork": true}), running, vec![]),
            (json!({"hostPort": 8080}), json!({}), json!({"phase": "Succeeded", "podIP": "10.4.0.2"}), vec![]),
            (json!({"hostPort": 8080}), json!({}), json!({"phase": "Pending"}), vec![]),
        ];
        for (port, more, status, expected) in rows {
            let mut port = port;
            port["containerPort"] = json!(80);
            let mut spec = json!({"containers": [{"name": "a", "ports": [port]}]});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            let pod: Pod = piecework_codec::from_value(json!({"metadata": {"uid": "u"}, "spec": spec, "status": status})).unwrap();
            let mut forwarding = Forwarding::default();
            let loopback = host_ports(&[Arc::new(pod)], &mut forwarding);
            let mut seen: Vec<String> = forwarding
                .host_ports
                .iter()
                .map(|(at, target)| {
                    assert_eq!(target.to_string(), "10.4.0.2:80");
                    let address = at.address.map_or("*".to_owned(), |address| address.to_string());
                    format!("{address} {} {}", at.protocol.name(), at.port)
                })
                .collect();
            seen.extend(loopback.iter().map(|(at, _)| format!("loopback {at}")));
            assert_eq!(seen, expected, "{spec} {status}");
        }
    }
}
