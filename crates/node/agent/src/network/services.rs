//! Joins Services with their EndpointSlices into the model used for DNS and forwarding rules.
//!
//! Only IPv4 is supported. Incomplete Services are skipped, and endpoints are sorted for stable
//! comparison.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use k8s_openapi::api::{core::v1, discovery::v1::EndpointSlice};
use piecework_runtime::forwarding::Protocol;

/// Label of an EndpointSlice that names its Service.
pub(super) const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The traffic policy that restricts connections to node-local endpoints.
const LOCAL: &str = "Local";
/// Default timeout of `sessionAffinity: ClientIP`, in seconds (API reference, ClientIPConfig).
const DEFAULT_AFFINITY_SECONDS: i32 = 10_800;

/// How a Service is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceKind {
    /// Through a cluster IP.
    ClusterIp(Ipv4Addr),
    /// Through its endpoints' addresses (`clusterIP: None`).
    Headless,
    /// As an alias for an external DNS name.
    ExternalName(String),
}

/// A port of a Service or endpoint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// May be empty if it is the only one.
    pub name: String,
    pub port: u16,
    pub protocol: Protocol,
    /// The node port, if any. Always `None` for endpoint ports.
    pub node_port: Option<u16>,
}

/// One address behind a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub address: Ipv4Addr,
    pub hostname: Option<String>,
    pub ready: bool,
    /// Terminating, but still passing its readiness probe.
    pub draining: bool,
    /// `true` if the endpoint is on this node.
    pub is_local: bool,
    /// Target ports, matched to the Service's ports by name.
    pub ports: Vec<Port>,
}

/// A Service with its endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub kind: ServiceKind,
    pub ports: Vec<Port>,
    /// Timeout of `sessionAffinity: ClientIP`. `None` disables session affinity.
    pub affinity_seconds: Option<u32>,
    /// The Service sets `publishNotReadyAddresses`.
    pub publish_not_ready: bool,
    /// The Service sets `internalTrafficPolicy: Local`.
    pub internal_local: bool,
    /// The Service sets `externalTrafficPolicy: Local`.
    pub external_local: bool,
    /// The `healthCheckNodePort` for load balancers.
    pub health_port: Option<u16>,
    pub endpoints: Vec<Endpoint>,
}

impl Service {
    /// Returns the endpoints that accept connections.
    pub fn serving_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(move |endpoint| endpoint.ready || self.publish_not_ready)
    }
}

/// All Services by namespace and name.
pub type Services = BTreeMap<(String, String), Service>;

/// Joins Services with their slices, as `node` sees them.
pub fn join(services: &[Arc<v1::Service>], slices: &[Arc<EndpointSlice>], node: &str) -> Services {
    let mut joined: Services =
        services.iter().filter_map(|service| convert_service(service)).collect();
    for slice in slices.iter().filter(|slice| slice.address_type == "IPv4") {
        let name = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE_NAME));
        let (Some(namespace), Some(name)) = (&slice.metadata.namespace, name) else { continue };
        if let Some(service) = joined.get_mut(&(namespace.clone(), name.clone())) {
            service.endpoints.extend(convert_endpoints(slice, node));
        }
    }
    for service in joined.values_mut() {
        service.endpoints.sort_unstable();
        service.endpoints.dedup();
    }
    joined
}

fn convert_service(service: &v1::Service) -> Option<((String, String), Service)> {
    let key = (service.metadata.namespace.clone()?, service.metadata.name.clone()?);
    let spec = service.spec.as_ref()?;
    let kind = match (spec.type_.as_deref(), spec.cluster_ip.as_deref()) {
        (Some("ExternalName"), _) => ServiceKind::ExternalName(spec.external_name.clone()?),
        (_, Some("None")) => ServiceKind::Headless,
        // Skip Services whose cluster IP is unassigned or IPv6.
        (_, address) => ServiceKind::ClusterIp(address?.parse().ok()?),
    };
    let ports = spec.ports.iter().flatten().filter_map(|port| {
        Some(Port {
            name: port.name.clone().unwrap_or_default(),
            port: port.port.try_into().ok()?,
            protocol: parse_protocol(port.protocol.as_deref())?,
            node_port: to_node_port(port.node_port),
        })
    });
    let sticky = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let seconds = spec
            .session_affinity_config
            .as_ref()
            .and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
        seconds.unwrap_or(DEFAULT_AFFINITY_SECONDS)
    });
    let external_local = spec.external_traffic_policy.as_deref() == Some(LOCAL);
    let service = Service {
        kind,
        ports: ports.collect(),
        affinity_seconds: sticky.and_then(|seconds| seconds.try_into().ok()),
        publish_not_ready: spec.publish_not_ready_addresses == Some(true),
        internal_local: spec.internal_traffic_policy.as_deref() == Some(LOCAL),
        external_local,
        health_port: to_node_port(spec.health_check_node_port).filter(|_| external_local),
        endpoints: Vec::new(),
    };
    Some((key, service))
}

/// Converts a node port number, treating 0 as unset.
fn to_node_port(number: Option<i32>) -> Option<u16> {
    number.and_then(|number| u16::try_from(number).ok()).filter(|number| *number != 0)
}

fn convert_endpoints(slice: &EndpointSlice, node: &str) -> impl Iterator<Item = Endpoint> {
    let ports: Vec<Port> = slice
        .ports
        .iter()
        .flatten()
        .filter_map(|port| {
            Some(Port {
                name: port.name.clone().unwrap_or_default(),
                port: port.port?.try_into().ok()?,
                protocol: parse_protocol(port.protocol.as_deref())?,
                node_port: None,
            })
        })
        .collect();
    slice.endpoints.iter().flatten().flat_map(move |endpoint| {
        // An unset condition means ready (API reference, EndpointConditions).
        let ready =
            endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false);
        let addresses: Vec<Ipv4Addr> =
            endpoint.addresses.iter().filter_map(|address| address.parse().ok()).collect();
        let draining = endpoint
            .conditions
            .as_ref()
            .is_some_and(|state| state.terminating == Some(true) && state.serving != Some(false));
        let is_local = endpoint.node_name.as_deref() == Some(node);
        let hostname = endpoint.hostname.clone();
        let ports = ports.clone();
        addresses.into_iter().map(move |address| Endpoint {
            address,
            hostname: hostname.clone(),
            ready,
            draining,
            is_local,
            ports: ports.clone(),
        })
    })
}

/// Parses a protocol name, defaulting to TCP. Returns `None` if it is unsupported.
pub fn parse_protocol(name: Option<&str>) -> Option<Protocol> {
    match name.unwrap_or("TCP") {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        "SCTP" => Some(Protocol::Sctp),
        _ => None,
    }
}

#[cfg(test)]
pub mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    /// Name of the local node in tests.
    pub const NODE: &str = "here";

    /// Builds the model from Service and EndpointSlice JSON.
    pub fn from_json(services: &[Value], slices: &[Value]) -> Services {
        let services: Vec<Arc<v1::Service>> = services
            .iter()
            .map(|value| Arc::new(piecework_codec::from_value(value.clone()).unwrap()))
            .collect();
        let slices: Vec<Arc<EndpointSlice>> = slices
            .iter()
            .map(|value| Arc::new(piecework_codec::from_value(value.clone()).unwrap()))
            .collect();
        join(&services, &slices, NODE)
    }

    /// Builds the JSON of a Service in the default namespace.
    pub fn service(name: &str, spec: Value) -> Value {
        json!({"metadata": {"namespace": "default", "name": name}, "spec": spec})
    }

    /// Builds the JSON of an IPv4 EndpointSlice that belongs to `service`.
    pub fn slice(service: &str, ports: Value, endpoints: Value) -> Value {
        json!({
            "metadata": {"namespace": "default", "labels": {SERVICE_NAME: service}},
            "addressType": "IPv4",
            "ports": ports,
            "endpoints": endpoints,
        })
    }

    #[test]
    fn joins_services_with_slices() {
        let services = from_json(
            &[
                service(
                    "web",
                    json!({
                        "clusterIP": "10.96.0.9",
                        "ports": [{"port": 80, "name": "http"}],
                        "sessionAffinity": "ClientIP",
                    }),
                ),
                service("none", json!({"clusterIP": "None"})),
                service("out", json!({"type": "ExternalName", "externalName": "example.com"})),
                service("new", json!({})),
                service("six", json!({"clusterIP": "fd00::1"})),
            ],
            &[
                slice(
                    "web",
                    json!([{"name": "http", "port": 8080}]),
                    json!([
                        {"addresses": ["10.4.0.3"]},
                        {"addresses": ["10.4.0.2"], "conditions": {"ready": false}}
                    ]),
                ),
                slice(
                    "web",
                    json!([{"name": "http", "port": 8080}]),
                    json!([{"addresses": ["10.4.0.3"]}]),
                ),
                slice("gone", json!([]), json!([{"addresses": ["10.4.0.3"]}])),
            ],
        );
        let names: Vec<&str> = services.keys().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["none", "out", "web"]);
        let web = &services[&("default".to_owned(), "web".to_owned())];
        assert_eq!(web.affinity_seconds, Some(10_800));
        let actual: Vec<(String, bool)> = web
            .endpoints
            .iter()
            .map(|endpoint| (endpoint.address.to_string(), endpoint.ready))
            .collect();
        assert_eq!(actual, [("10.4.0.2".to_owned(), false), ("10.4.0.3".to_owned(), true)]);
    }
}
