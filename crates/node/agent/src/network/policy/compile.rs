//! Compiles NetworkPolicies, Pods and namespaces into one node's packet filter. Pure.
//!
//! Anything that cannot be interpreted, such as an IPv6 block, allows nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use k8s_openapi::{
    api::{
        core::v1::Pod,
        networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort},
    },
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};
use piecework_api::label_selector;
use piecework_runtime::{
    forwarding::{AddressRange, Protocol, ServiceAddress},
    packet_filter::{AllowRule, PacketFilter, Peers, PortRange},
};

use crate::network::{API_SERVICE_PORT, ClusterNetwork, services::parse_protocol};

const DNS_PORT: u16 = 53;
/// The port by which policies written for other clusters allow the API server.
const CONVENTIONAL_API_PORT: u16 = 6443;

pub type Labels = BTreeMap<String, String>;

/// The parts of a Pod that policies refer to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodIdentity {
    namespace: String,
    labels: Labels,
    named_ports: Vec<(String, Protocol, u16)>,
}

impl PodIdentity {
    pub fn from_pod(pod: &Pod) -> Self {
        let named_ports = pod
            .spec
            .iter()
            .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()))
            .flat_map(|container| container.ports.iter().flatten())
            .filter_map(|port| {
                let protocol = parse_protocol(port.protocol.as_deref())?;
                Some((port.name.clone()?, protocol, port.container_port.try_into().ok()?))
            });
        PodIdentity {
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            named_ports: named_ports.collect(),
        }
    }

    /// Returns the identity of CoreDNS, which the agent's DNS server replaces.
    fn for_cluster_dns() -> Self {
        PodIdentity {
            namespace: "kube-system".into(),
            labels: [("k8s-app".into(), "kube-dns".into())].into(),
            named_ports: vec![
                ("dns".into(), Protocol::Udp, DNS_PORT),
                ("dns-tcp".into(), Protocol::Tcp, DNS_PORT),
            ],
        }
    }
}

/// The Pod that has an address.
#[derive(Debug, Clone)]
pub struct Endpoint {
    pub uid: String,
    /// `None` if the Pod was deleted or finished while the agent was down. It is fully isolated.
    pub identity: Option<Arc<PodIdentity>>,
}

pub type Endpoints = BTreeMap<Ipv4Addr, Endpoint>;

/// The input of [`compile`].
pub struct Snapshot<'a> {
    pub policies: &'a [NetworkPolicy],
    pub namespaces: &'a BTreeMap<String, Labels>,
    pub local: &'a Endpoints,
    pub remote: &'a Endpoints,
    pub cluster: &'a ClusterNetwork,
    pub dns_server: Ipv4Addr,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ingress,
    Egress,
}

/// An ingress or egress rule. An empty list matches everything.
struct PolicyRule<'a> {
    namespace: &'a str,
    peers: &'a [NetworkPolicyPeer],
    ports: &'a [NetworkPolicyPort],
}

/// Returns whether `policy` applies to `pod`.
pub fn selects(policy: &NetworkPolicy, pod: &PodIdentity) -> bool {
    let selector = policy.spec.as_ref().and_then(|spec| spec.pod_selector.as_ref());
    policy.metadata.namespace.as_ref() == Some(&pod.namespace) && matches_pod(selector, pod)
}

/// Builds the filter for the local Pods.
pub fn compile(snapshot: &Snapshot<'_>) -> PacketFilter {
    let mut filter = PacketFilter::default();
    for (address, endpoint) in snapshot.local {
        filter.sandboxes.insert(*address, endpoint.uid.clone());
        if endpoint.identity.is_none() {
            filter.ingress.isolated.insert(*address);
            filter.egress.isolated.insert(*address);
        }
    }
    for policy in snapshot.policies {
        let pods: BTreeSet<Ipv4Addr> = list_identities(snapshot.local)
            .filter_map(|(address, pod)| selects(policy, pod).then_some(address))
            .collect();
        if pods.is_empty() {
            continue;
        }
        for (direction, set) in
            [(Direction::Ingress, &mut filter.ingress), (Direction::Egress, &mut filter.egress)]
        {
            let Some(rules) = list_rules(policy, direction) else { continue };
            set.isolated.extend(&pods);
            for rule in rules {
                set.rules.extend(snapshot.compile_rule(&rule, direction, &pods));
            }
        }
    }
    filter
}

/// Returns `None` if the policy does not isolate Pods in this direction.
fn list_rules(policy: &NetworkPolicy, direction: Direction) -> Option<Vec<PolicyRule<'_>>> {
    let spec = policy.spec.as_ref()?;
    let (name, rules): (_, Vec<_>) = match direction {
        Direction::Ingress => (
            "Ingress",
            spec.ingress.iter().flatten().map(|rule| (&rule.from, &rule.ports)).collect(),
        ),
        Direction::Egress => {
            ("Egress", spec.egress.iter().flatten().map(|rule| (&rule.to, &rule.ports)).collect())
        }
    };
    let applies = match spec.policy_types.as_deref().unwrap_or_default() {
        [] => direction == Direction::Ingress || !rules.is_empty(),
        types => types.iter().any(|listed| listed == name),
    };
    let rules = rules.into_iter().map(|(peers, ports)| PolicyRule {
        namespace: policy.metadata.namespace.as_deref().unwrap_or_default(),
        peers: peers.as_deref().unwrap_or_default(),
        ports: ports.as_deref().unwrap_or_default(),
    });
    applies.then(|| rules.collect())
}

impl Snapshot<'_> {
    fn list_pods(&self) -> impl Iterator<Item = (Ipv4Addr, &PodIdentity)> {
        let remote =
            list_identities(self.remote).filter(|(address, _)| !self.local.contains_key(address));
        list_identities(self.local).chain(remote)
    }

    fn compile_rule(
        &self,
        rule: &PolicyRule<'_>,
        direction: Direction,
        pods: &BTreeSet<Ipv4Addr>,
    ) -> Vec<AllowRule> {
        let all_peers = self.resolve_peers(rule);
        let mut allowed = Vec::new();
        let mut allow = |pods: &BTreeSet<Ipv4Addr>, peers: &Peers, ports| {
            allowed.push(AllowRule { pods: pods.clone(), peers: peers.clone(), ports });
        };
        for peers in &all_peers {
            if rule.ports.is_empty() {
                allow(pods, peers, None);
            }
            for port in rule.ports {
                if let Some(range) = resolve_port(port, None) {
                    allow(pods, peers, Some(range));
                } else if direction == Direction::Ingress {
                    for (range, servers) in self.group_by_port(port, |ip| pods.contains(&ip)) {
                        allow(&servers, peers, Some(range));
                    }
                } else {
                    for (range, servers) in self.group_by_port(port, |ip| peers.contains(ip)) {
                        allow(pods, &Peers::Addresses(servers), Some(range));
                    }
                }
            }
        }
        if direction == Direction::Egress {
            for service in self.list_allowed_services(rule, &all_peers) {
                allow(pods, &Peers::Service(service), None);
            }
        }
        allowed
    }

    fn resolve_peers(&self, rule: &PolicyRule<'_>) -> Vec<Peers> {
        if rule.peers.is_empty() {
            return vec![Peers::ANY];
        }
        let pods = self
            .list_pods()
            .filter_map(|(address, pod)| self.selects_peer(rule, pod).then_some(address));
        let blocks = rule.peers.iter().filter_map(|peer| parse_block(peer.ip_block.as_ref()?));
        blocks.chain([Peers::Addresses(pods.collect())]).collect()
    }

    fn selects_peer(&self, rule: &PolicyRule<'_>, pod: &PodIdentity) -> bool {
        rule.peers.iter().any(|peer| {
            let is_in_scope = match &peer.namespace_selector {
                // An unknown namespace must not satisfy `NotIn`.
                Some(selector) => self
                    .namespaces
                    .get(&pod.namespace)
                    .is_some_and(|labels| label_selector::matches(Some(selector), Some(labels))),
                None => peer.pod_selector.is_some() && pod.namespace == rule.namespace,
            };
            is_in_scope && matches_pod(peer.pod_selector.as_ref(), pod)
        })
    }

    /// Groups destination Pods by the number that a named port has in each.
    fn group_by_port(
        &self,
        port: &NetworkPolicyPort,
        is_destination: impl Fn(Ipv4Addr) -> bool,
    ) -> BTreeMap<PortRange, BTreeSet<Ipv4Addr>> {
        let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
        for (address, pod) in self.list_pods().filter(|(address, _)| is_destination(*address)) {
            if let Some(range) = resolve_port(port, Some(pod)) {
                groups.entry(range).or_default().insert(address);
            }
        }
        groups
    }

    /// Returns the addresses of cluster DNS and the API server that an egress rule allows.
    fn list_allowed_services(&self, rule: &PolicyRule<'_>, peers: &[Peers]) -> Vec<ServiceAddress> {
        let allows_address = |address| peers.iter().any(|peers| peers.contains(address));
        let allows_port = |pod: Option<&PodIdentity>, protocol, number| {
            let mut ranges = rule.ports.iter().filter_map(|port| resolve_port(port, pod));
            rule.ports.is_empty() || ranges.any(|range| range.contains(protocol, number))
        };
        let mut services = Vec::new();
        let dns = PodIdentity::for_cluster_dns();
        if self.selects_peer(rule, &dns) || allows_address(self.dns_server) {
            for protocol in [Protocol::Udp, Protocol::Tcp] {
                if allows_port(Some(&dns), protocol, DNS_PORT) {
                    let address = self.dns_server;
                    services.push(ServiceAddress { address, protocol, port: DNS_PORT });
                }
            }
        }
        let address = self.cluster.api_service();
        let protocol = Protocol::Tcp;
        // A loopback address does not count: a block that excepts private ranges contains it.
        let allows_server = matches!(
            self.cluster.api_on_host().ip(),
            IpAddr::V4(server) if !server.is_loopback() && allows_address(server)
        );
        let ports = [API_SERVICE_PORT, CONVENTIONAL_API_PORT, self.cluster.api.port()];
        if (allows_server || allows_address(address))
            && ports.into_iter().any(|port| allows_port(None, protocol, port))
        {
            services.push(ServiceAddress { address, protocol, port: API_SERVICE_PORT });
        }
        services
    }
}

fn list_identities(endpoints: &Endpoints) -> impl Iterator<Item = (Ipv4Addr, &PodIdentity)> {
    endpoints
        .iter()
        .filter_map(|(address, endpoint)| Some((*address, endpoint.identity.as_deref()?)))
}

fn matches_pod(selector: Option<&LabelSelector>, pod: &PodIdentity) -> bool {
    selector.is_none() || label_selector::matches(selector, Some(&pod.labels))
}

/// Returns `None` for a port name that `destination` does not declare.
fn resolve_port(port: &NetworkPolicyPort, destination: Option<&PodIdentity>) -> Option<PortRange> {
    let protocol = parse_protocol(port.protocol.as_deref())?;
    let (first, last) = match &port.port {
        None => (0, u16::MAX),
        Some(IntOrString::Int(first)) => {
            (u16::try_from(*first).ok()?, u16::try_from(port.end_port.unwrap_or(*first)).ok()?)
        }
        Some(IntOrString::String(wanted)) => {
            let mut ports = destination?.named_ports.iter();
            let (.., number) = ports.find(|(name, used, _)| name == wanted && *used == protocol)?;
            (*number, *number)
        }
    };
    (first <= last).then_some(PortRange { protocol, first, last })
}

fn parse_block(block: &IPBlock) -> Option<Peers> {
    // Unlike `AddressRange::from_str`, the API tolerates host bits.
    let parse = |cidr: &String| {
        let (address, prefix) = cidr.split_once('/')?;
        AddressRange::new(address.parse().ok()?, prefix.parse().ok()?)
    };
    let except = block.except.iter().flatten().map(parse).collect::<Option<_>>()?;
    Some(Peers::Block { range: parse(&block.cidr)?, except })
}
