//! Computes the node's `Forwarding` rules from Services and Pods. The result is independent of
//! input order.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use piecework_api::pod::has_terminated;
use piecework_runtime::forwarding::{
    Forwarding, HostPort, LocalTraffic, Protocol, ServiceAddress, ServiceBackends,
};

use super::services::{Endpoint, Port, Service, ServiceKind, Services, parse_protocol};

/// Adds rules for all Services that have a cluster IP.
pub fn add_services(services: &Services, forwarding: &mut Forwarding) {
    for service in services.values() {
        let ServiceKind::ClusterIp(address) = service.kind else { continue };
        for port in &service.ports {
            let backends = ServiceBackends {
                endpoints: select_endpoints(service, port, false),
                affinity_seconds: service.affinity_seconds,
            };
            let frontend = ServiceAddress { address, protocol: port.protocol, port: port.port };
            if let Some(number) = port.node_port.filter(|_| !backends.endpoints.is_empty()) {
                forwarding.node_ports.insert((port.protocol, number), frontend);
            }
            if let Some(local) = build_local_traffic(service, port) {
                forwarding.local_traffic.insert(frontend, local);
            }
            forwarding.services.insert(frontend, backends);
        }
    }
}

/// Returns the node-local endpoints if either traffic policy is `Local`.
fn build_local_traffic(service: &Service, port: &Port) -> Option<LocalTraffic> {
    let from_pods = service.internal_local;
    let from_outside = service.external_local;
    (from_pods || from_outside).then(|| LocalTraffic {
        endpoints: select_endpoints(service, port, true),
        from_pods,
        from_outside,
    })
}

/// Returns the ready endpoints or, without any, the terminating ones that still serve (KEP-1669).
fn select_endpoints(service: &Service, port: &Port, local_only: bool) -> Vec<SocketAddrV4> {
    let in_scope = |endpoint: &&Endpoint| endpoint.is_local || !local_only;
    let ready = collect_targets(service.serving_endpoints().filter(in_scope), port);
    if ready.is_empty() {
        collect_targets(
            service.endpoints.iter().filter(in_scope).filter(|endpoint| endpoint.draining),
            port,
        )
    } else {
        ready
    }
}

fn collect_targets<'a>(
    serving: impl Iterator<Item = &'a Endpoint>,
    port: &Port,
) -> Vec<SocketAddrV4> {
    let mut targets: Vec<SocketAddrV4> = serving
        .flat_map(|endpoint| {
            let ports = endpoint
                .ports
                .iter()
                .filter(|target| target.name == port.name && target.protocol == port.protocol);
            ports.map(|target| SocketAddrV4::new(endpoint.address, target.port))
        })
        .collect();
    targets.sort_unstable();
    targets.dedup();
    targets
}

/// A loopback address and its target. The kernel does not NAT loopback addresses, so these
/// connections are relayed.
pub type LoopbackPort = (SocketAddrV4, SocketAddrV4);

/// Maps each TCP node port on loopback to the same port on `host`, another local address.
pub fn map_node_ports_to_loopback(
    forwarding: &Forwarding,
    host: Ipv4Addr,
) -> impl Iterator<Item = LoopbackPort> {
    let tcp = forwarding.node_ports.keys().filter(|(protocol, _)| *protocol == Protocol::Tcp);
    tcp.map(move |(_, port)| {
        (SocketAddrV4::new(Ipv4Addr::LOCALHOST, *port), SocketAddrV4::new(host, *port))
    })
}

/// Adds rules for the Pods' host ports and returns those that need a loopback relay.
pub fn add_host_ports(pods: &[Arc<Pod>], forwarding: &mut Forwarding) -> Vec<LoopbackPort> {
    let mut loopback = Vec::new();
    // Sort by age, so that the older Pod wins a port conflict.
    let mut pods: Vec<&Arc<Pod>> = pods.iter().collect();
    pods.sort_by_key(|pod| {
        (pod.metadata.creation_timestamp.as_ref().map(|time| time.0), pod.metadata.uid.clone())
    });
    for pod in pods {
        let Some(spec) = &pod.spec else { continue };
        let Some(address) = pod_ip(pod, spec) else { continue };
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        for port in containers.flat_map(|container| container.ports.iter().flatten()) {
            let (Some(protocol), Ok(container_port)) =
                (parse_protocol(port.protocol.as_deref()), u16::try_from(port.container_port))
            else {
                continue;
            };
            let Some(host_port) = port
                .host_port
                .and_then(|number| u16::try_from(number).ok())
                .filter(|number| *number != 0)
            else {
                continue;
            };
            let Some(host) = parse_host_ip(port.host_ip.as_deref()) else { continue };
            let target = SocketAddrV4::new(address, container_port);
            if protocol == Protocol::Tcp && host.is_none_or(|host| host.is_loopback()) {
                let frontend = SocketAddrV4::new(host.unwrap_or(Ipv4Addr::LOCALHOST), host_port);
                if !loopback.iter().any(|(existing, _)| *existing == frontend) {
                    loopback.push((frontend, target));
                }
            }
            if !host.is_some_and(|host| host.is_loopback()) {
                forwarding
                    .host_ports
                    .entry(HostPort { address: host, protocol, port: host_port })
                    .or_insert(target);
            }
        }
    }
    loopback
}

/// Returns the IP of an unfinished Pod that has its own network namespace.
fn pod_ip(pod: &Pod, spec: &PodSpec) -> Option<Ipv4Addr> {
    if has_terminated(pod) || spec.host_network == Some(true) {
        None
    } else {
        pod.status.as_ref()?.pod_ip.as_deref()?.parse().ok()
    }
}

/// Parses a `hostIP`. Returns `Some(None)` for all addresses and `None` for an unsupported (IPv6)
/// one.
fn parse_host_ip(text: Option<&str>) -> Option<Option<Ipv4Addr>> {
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

    use super::{
        super::services::tests::{NODE, from_json, service, slice},
        *,
    };

    #[test]
    fn services_forward_to_ready_endpoints() {
        let http = json!([{"name": "http", "port": 8080}]);
        let two = json!([
            {"addresses": ["10.4.0.3"]},
            {"addresses": ["10.4.0.2"], "conditions": {"ready": false}}
        ]);
        let ports = json!([{"port": 80, "name": "http"}]);
        let dns = json!([
            {"port": 53, "name": "dns", "protocol": "UDP"},
            {"port": 53, "name": "dns-tcp"}
        ]);
        let both = json!([
            {"port": 5353, "name": "dns", "protocol": "UDP"},
            {"port": 5353, "name": "dns-tcp"}
        ]);
        let outside = json!([{"port": 80, "name": "http", "nodePort": 30_080}]);
        let rows: [(Value, Vec<Value>, &[&str]); 7] = [
            (
                json!({"clusterIP": "10.96.0.9", "ports": outside}),
                vec![slice("s", http.clone(), two.clone())],
                &[
                    "tcp 10.96.0.9:80 -> 10.4.0.3:8080",
                    "tcp 30080 -> 10.96.0.9:80",
                    "127.0.0.1:30080 -> 10.4.0.1:30080",
                ],
            ),
            (json!({"clusterIP": "10.96.0.9", "ports": outside}), vec![], &["tcp 10.96.0.9:80 ->"]),
            (
                json!({"clusterIP": "10.96.0.9", "ports": ports}),
                vec![slice("s", http.clone(), two.clone())],
                &["tcp 10.96.0.9:80 -> 10.4.0.3:8080"],
            ),
            (
                json!({
                    "clusterIP": "10.96.0.9",
                    "ports": ports,
                    "publishNotReadyAddresses": true,
                    "sessionAffinity": "ClientIP",
                }),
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
            add_services(&from_json(&[service("s", spec.clone())], &slices), &mut forwarding);
            let mut actual: Vec<String> = forwarding
                .services
                .iter()
                .map(|(frontend, backends)| {
                    let endpoints: String =
                        backends.endpoints.iter().map(|endpoint| format!(" {endpoint}")).collect();
                    let sticky = if backends.affinity_seconds.is_some() { " sticky" } else { "" };
                    format!(
                        "{} {}:{} ->{endpoints}{sticky}",
                        frontend.protocol.name(),
                        frontend.address,
                        frontend.port
                    )
                })
                .collect();
            let node_ports = forwarding.node_ports.iter();
            actual.extend(node_ports.map(|((protocol, port), to)| {
                format!("{} {port} -> {}:{}", protocol.name(), to.address, to.port)
            }));
            actual.extend(
                map_node_ports_to_loopback(&forwarding, Ipv4Addr::new(10, 4, 0, 1))
                    .map(|(from, to)| format!("{from} -> {to}")),
            );
            assert_eq!(actual, expected, "{spec}");
        }
    }

    #[test]
    fn terminating_endpoints_are_the_last_resort() {
        let terminating = |serving| {
            json!({
                "addresses": ["10.4.0.2"],
                "conditions": {"ready": false, "serving": serving, "terminating": true},
            })
        };
        for (endpoints, expected) in [
            (json!([terminating(true)]), "[10.4.0.2:80]"),
            (json!([terminating(false)]), "[]"),
            (json!([terminating(true), {"addresses": ["10.4.0.3"]}]), "[10.4.0.3:80]"),
        ] {
            let spec = json!({"clusterIP": "10.96.0.9", "ports": [{"port": 80}]});
            let mut forwarding = Forwarding::default();
            add_services(
                &from_json(&[service("s", spec)], &[slice("s", json!([{"port": 80}]), endpoints)]),
                &mut forwarding,
            );
            assert_eq!(
                format!("{:?}", forwarding.services.values().next().unwrap().endpoints),
                expected
            );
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
            let spec = json!({
                "clusterIP": "10.96.0.9",
                "internalTrafficPolicy": internal,
                "externalTrafficPolicy": external,
                "ports": [{"port": 80, "name": "http", "nodePort": 30_080}],
            });
            let mut forwarding = Forwarding::default();
            add_services(&from_json(&[service("s", spec)], &slices), &mut forwarding);
            let expected = expected.map(|(from_pods, from_outside)| LocalTraffic {
                endpoints: vec!["10.4.0.3:8080".parse().unwrap()],
                from_pods,
                from_outside,
            });
            assert_eq!(
                forwarding.local_traffic.values().next(),
                expected.as_ref(),
                "{internal} {external}"
            );
            let endpoint_counts: Vec<usize> =
                forwarding.services.values().map(|backends| backends.endpoints.len()).collect();
            assert_eq!(
                (endpoint_counts, forwarding.node_ports.len()),
                (vec![3], 1),
                "{internal} {external}"
            );
        }
    }

    #[test]
    fn host_ports_forward_to_running_pods() {
        let running = json!({"phase": "Running", "podIP": "10.4.0.2"});
        let rows = [
            (
                json!({"hostPort": 8080}),
                json!({}),
                running.clone(),
                vec!["* tcp 8080", "loopback 127.0.0.1:8080"],
            ),
            (
                json!({"hostPort": 53, "protocol": "UDP"}),
                json!({}),
                running.clone(),
                vec!["* udp 53"],
            ),
            (
                json!({"hostPort": 8080, "hostIP": "192.0.2.1"}),
                json!({}),
                running.clone(),
                vec!["192.0.2.1 tcp 8080"],
            ),
            (
                json!({"hostPort": 8080, "hostIP": "127.0.0.1"}),
                json!({}),
                running.clone(),
                vec!["loopback 127.0.0.1:8080"],
            ),
            (
                json!({"hostPort": 8080, "hostIP": "0.0.0.0"}),
                json!({}),
                running.clone(),
                vec!["* tcp 8080", "loopback 127.0.0.1:8080"],
            ),
            (json!({"hostPort": 8080, "hostIP": "fd00::1"}), json!({}), running.clone(), vec![]),
            (json!({}), json!({}), running.clone(), vec![]),
            (json!({"hostPort": 80}), json!({"hostNetwork": true}), running, vec![]),
            (
                json!({"hostPort": 8080}),
                json!({}),
                json!({"phase": "Succeeded", "podIP": "10.4.0.2"}),
                vec![],
            ),
            (json!({"hostPort": 8080}), json!({}), json!({"phase": "Pending"}), vec![]),
        ];
        for (port, extra, status, expected) in rows {
            let mut port = port;
            port["containerPort"] = json!(80);
            let mut spec = json!({"containers": [{"name": "a", "ports": [port]}]});
            spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            let pod: Pod = piecework_codec::from_value(
                json!({"metadata": {"uid": "u"}, "spec": spec, "status": status}),
            )
            .unwrap();
            let mut forwarding = Forwarding::default();
            let loopback = add_host_ports(&[Arc::new(pod)], &mut forwarding);
            let mut actual: Vec<String> = forwarding
                .host_ports
                .iter()
                .map(|(frontend, target)| {
                    assert_eq!(target.to_string(), "10.4.0.2:80");
                    let address =
                        frontend.address.map_or("*".to_owned(), |address| address.to_string());
                    format!("{address} {} {}", frontend.protocol.name(), frontend.port)
                })
                .collect();
            actual.extend(loopback.iter().map(|(frontend, _)| format!("loopback {frontend}")));
            assert_eq!(actual, expected, "{spec} {status}");
        }
    }
}
