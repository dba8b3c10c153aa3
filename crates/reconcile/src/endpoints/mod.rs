//! Which Pods stand behind a Service: its Endpoints and EndpointSlices.
//!
//! In: a Service, the Pods of its namespace that its selector matches, its present slices. Out: the objects as they should be and what to
//! do about the difference. Never: a clock; a name that is not a function of the Service, so that a repeated decision changes nothing.

mod mirror;

pub use mirror::mirror;

use crate::ownership;
use k8s_openapi::{
    api::{
        core::v1::{EndpointAddress, EndpointPort as SubsetPort, EndpointSubset, Endpoints, ObjectReference, Pod, Service, ServicePort},
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
    },
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, util::intstr::IntOrString},
};
use piecework_api::names::SUFFIX_ALPHABET;
use piecework_api::pod::{has_ended, is_ready};
use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

/// Label of a slice: the Service it belongs to.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Label of a slice: who writes it.
pub const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The value of `SLICE_MANAGED_BY` for slices that are decided here.
pub const SLICE_MANAGER: &str = "endpointslice-controller.k8s.io";
/// Label of Endpoints that are decided here.
pub const ENDPOINTS_MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// Its value.
pub const ENDPOINTS_MANAGER: &str = "endpoint-controller";
/// Label (or annotation) of objects that have no address of their own.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// Annotation of Endpoints that do not name everything.
pub const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Most endpoints of one slice (upstream's default).
pub const SLICE_ENDPOINTS: usize = 100;
/// Slices of a Service that are known again by their names although fewer would do. Endpoints in later ones move to the first.
const MAX_SLICE_NUMBERS_SEARCHED: usize = 100;
/// Most addresses of Endpoints (upstream's limit); more are left out, slices have them all.
pub const ENDPOINTS_ADDRESSES: usize = 1000;

/// What to write; slices by name.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub create: Vec<EndpointSlice>,
    /// With the metadata of what is there.
    pub replace: Vec<EndpointSlice>,
    pub delete: Vec<String>,
    /// None: as it should be.
    pub endpoints: Option<Endpoints>,
}

/// Ports as one Pod serves them.
type Ports = Vec<(String, String, Option<i32>, Option<String>)>;

/// Decides for a Service with a selector.
pub fn reconcile(service: &Service, pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>], endpoints: Option<&Endpoints>) -> Plan {
    let behind = behind(service, pods);
    Plan { endpoints: next_endpoints(service, &behind, endpoints), ..changes(desired_slices(service, &behind, slices), slices) }
}

/// What makes the slices that are decided here, mirrors too, the desired ones.
fn changes(desired: Vec<EndpointSlice>, slices: &[Arc<EndpointSlice>]) -> Plan {
    let mut plan = Plan::default();
    let mut wanted: BTreeMap<String, EndpointSlice> =
        desired.into_iter().map(|slice| (slice.metadata.name.clone().unwrap_or_default(), slice)).collect();
    for slice in slices.iter().filter(|slice| managed(&slice.metadata)) {
        let name = slice.metadata.name.clone().unwrap_or_default();
        match wanted.remove(&name) {
            None => plan.delete.push(name),
            Some(desired) if same(slice, &desired) => {}
            Some(desired) => plan.replace.push(EndpointSlice {
                metadata: ObjectMeta {
                    labels: desired.metadata.labels,
                    owner_references: desired.metadata.owner_references,
                    ..slice.metadata.clone()
                },
                ..desired
            }),
        }
    }
    plan.create = wanted.into_values().collect();
    plan
}

fn managed(metadata: &ObjectMeta) -> bool {
    metadata
        .labels
        .iter()
        .flatten()
        .any(|(key, value)| key == SLICE_MANAGED_BY && (value == SLICE_MANAGER || value == mirror::MIRROR_MANAGER))
}

fn same(slice: &EndpointSlice, desired: &EndpointSlice) -> bool {
    let content = |slice: &EndpointSlice| {
        (slice.endpoints.clone().unwrap_or_default(), slice.ports.clone().unwrap_or_default(), slice.metadata.labels.clone())
    };
    content(slice) == content(desired)
}

/// None for a Pod that is behind no Service: it has ended, or has no address that a slice may hold, as in the network of a node on
/// loopback. With such a one the slice would be refused for all others too.
pub fn address(pod: &Pod) -> Option<&str> {
    let is_usable = |address: Ipv4Addr| !(address.is_loopback() || address.is_link_local() || address.is_unspecified());
    pod.status.as_ref()?.pod_ip.as_deref().filter(|address| address.parse().is_ok_and(is_usable) && !has_ended(pod))
}

/// A Pod with an address.
struct Behind<'a> {
    pod: &'a Pod,
    address: &'a str,
    ready: bool,
    terminating: bool,
    ports: Ports,
}

fn behind<'a>(service: &Service, pods: &'a [Arc<Pod>]) -> Vec<Behind<'a>> {
    let mut found: Vec<Behind<'_>> = pods
        .iter()
        .filter_map(|pod| {
            let address = address(pod)?;
            let terminating = pod.metadata.deletion_timestamp.is_some();
            Some(Behind { pod, address, ready: is_ready(pod), terminating, ports: ports(service, pod) })
        })
        .collect();
    found.sort_by_key(|behind| (behind.pod.metadata.name.clone(), behind.pod.metadata.uid.clone()));
    found
}

fn service_ports(service: &Service) -> &[ServicePort] {
    service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default()
}

fn publishes_not_ready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

fn headless(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None")
}

/// Ports that the Pod serves; one whose name the Pod does not know is left out.
fn ports(service: &Service, pod: &Pod) -> Ports {
    let mut result: Ports = service_ports(service)
        .iter()
        .filter_map(|port| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
            let number = match &port.target_port {
                None => port.port,
                Some(IntOrString::Int(0)) => port.port,
                Some(IntOrString::Int(number)) => *number,
                Some(IntOrString::String(name)) => container_port(pod, name, &protocol)?,
            };
            Some((port.name.clone().unwrap_or_default(), protocol, Some(number), port.app_protocol.clone()))
        })
        .collect();
    result.sort();
    result
}

fn container_port(pod: &Pod, name: &str, protocol: &str) -> Option<i32> {
    let mut ports = piecework_api::pod::ports(pod.spec.as_ref()?);
    let port = ports.find(|port| port.name.as_deref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol)?;
    Some(port.container_port)
}

/// The Pod's own name below the Service's, if it has one.
fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let below = spec.subdomain.as_deref().is_some_and(|subdomain| Some(subdomain) == service.metadata.name.as_deref());
    spec.hostname.clone().filter(|hostname| below && !hostname.is_empty())
}

fn target(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".into()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// At least one slice, which may be empty: it says that the Service was looked at.
fn desired_slices(service: &Service, behind: &[Behind<'_>], present: &[Arc<EndpointSlice>]) -> Vec<EndpointSlice> {
    let mut groups: BTreeMap<Ports, Vec<Endpoint>> = BTreeMap::new();
    let publish = publishes_not_ready(service);
    for one in behind {
        let endpoint = Endpoint {
            addresses: vec![one.address.to_owned()],
            conditions: Some(EndpointConditions {
                ready: Some((one.ready && !one.terminating) || publish),
                serving: Some(one.ready),
                terminating: Some(one.terminating),
            }),
            hostname: hostname(service, one.pod),
            node_name: one.pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
            target_ref: Some(target(one.pod)),
            ..Endpoint::default()
        };
        groups.entry(one.ports.clone()).or_default().push(endpoint);
    }
    if groups.is_empty() {
        return vec![slice(service, &Ports::new(), 0, Vec::new())];
    }
    let places = places(present);
    let mut slices = Vec::new();
    for (ports, endpoints) in groups {
        // Slices that are there have numbers of earlier, larger crowds, too.
        let numbers = 0..endpoints.len().div_ceil(SLICE_ENDPOINTS).max(MAX_SLICE_NUMBERS_SEARCHED);
        let numbers: BTreeMap<String, usize> = numbers.map(|number| (slice_name(service, &ports, number), number)).collect();
        let number_of = |endpoint: &Endpoint| numbers.get(*places.get(target_uid(endpoint)?)?).copied();
        slices.extend(spread(endpoints, number_of).into_iter().map(|(number, endpoints)| slice(service, &ports, number, endpoints)));
    }
    slices
}

fn target_uid(endpoint: &Endpoint) -> Option<&str> {
    endpoint.target_ref.as_ref()?.uid.as_deref()
}

/// The name of the slice that each Pod is in, by its UID.
fn places(present: &[Arc<EndpointSlice>]) -> BTreeMap<&str, &str> {
    let mut places = BTreeMap::new();
    for slice in present {
        let name = slice.metadata.name.as_deref().unwrap_or_default();
        places.extend(slice.endpoints.iter().flatten().filter_map(target_uid).map(|uid| (uid, name)));
    }
    places
}

/// By the number of their slice. An endpoint stays where it is: slices are written one by one, and one that moved could be in none for a
/// moment. New ones take the first room.
fn spread(endpoints: Vec<Endpoint>, number_of: impl Fn(&Endpoint) -> Option<usize>) -> BTreeMap<usize, Vec<Endpoint>> {
    let mut slices: BTreeMap<usize, Vec<Endpoint>> = BTreeMap::new();
    let mut new = Vec::new();
    for endpoint in endpoints {
        match number_of(&endpoint).map(|number| slices.entry(number).or_default()).filter(|slice| slice.len() < SLICE_ENDPOINTS) {
            Some(slice) => slice.push(endpoint),
            None => new.push(endpoint),
        }
    }
    let mut number = 0;
    for endpoint in new {
        while slices.get(&number).is_some_and(|slice| slice.len() == SLICE_ENDPOINTS) {
            number += 1;
        }
        slices.entry(number).or_default().push(endpoint);
    }
    // The order that the next decision will find.
    let key = |endpoint: &Endpoint| endpoint.target_ref.as_ref().map(|target| (target.name.clone(), target.uid.clone()));
    slices.values_mut().for_each(|slice| slice.sort_by_cached_key(key));
    slices
}

fn slice_name(service: &Service, ports: &Ports, number: usize) -> String {
    format!("{}-{}", service.metadata.name.as_deref().unwrap_or_default(), suffix(ownership::uid(&service.metadata), ports, number))
}

fn slice(service: &Service, ports: &Ports, number: usize, endpoints: Vec<Endpoint>) -> EndpointSlice {
    let service_name = service.metadata.name.clone().unwrap_or_default();
    let mut labels: BTreeMap<String, String> = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.into(), service_name);
    labels.insert(SLICE_MANAGED_BY.into(), SLICE_MANAGER.into());
    if headless(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    EndpointSlice {
        address_type: "IPv4".into(),
        metadata: ObjectMeta {
            name: Some(slice_name(service, ports, number)),
            namespace: service.metadata.namespace.clone(),
            labels: Some(labels),
            owner_references: Some(vec![ownership::controlled_by(service)]),
            ..ObjectMeta::default()
        },
        endpoints: Some(endpoints),
        ports: Some(
            ports
                .iter()
                .map(|(name, protocol, port, app)| EndpointPort {
                    name: Some(name.clone()),
                    protocol: Some(protocol.clone()),
                    port: *port,
                    app_protocol: app.clone(),
                })
                .collect(),
        ),
    }
}

/// Five characters that tell the slices of one Service apart (FNV-1a in the alphabet of generated names). The UID makes those of a namesake
/// others.
fn suffix(uid: &str, ports: &Ports, number: usize) -> String {
    let mut hash = piecework_api::text::hash(format!("{uid}/{ports:?}/{number}").as_bytes());
    let mut result = String::new();
    for _ in 0..5 {
        let length = SUFFIX_ALPHABET.len() as u64;
        result.push(char::from(SUFFIX_ALPHABET[usize::try_from(hash % length).unwrap_or(0)]));
        hash /= length;
    }
    result
}

/// Endpoints as they should be; None when they are.
fn next_endpoints(service: &Service, behind: &[Behind<'_>], present: Option<&Endpoints>) -> Option<Endpoints> {
    let publish = publishes_not_ready(service);
    let mut groups: BTreeMap<Ports, (Vec<EndpointAddress>, Vec<EndpointAddress>)> = BTreeMap::new();
    let shown = behind.iter().filter(|one| publish || !one.terminating).filter(|one| !one.ports.is_empty() || headless(service));
    let all = shown.clone().count();
    for one in shown.take(ENDPOINTS_ADDRESSES) {
        let address = EndpointAddress {
            ip: one.address.to_owned(),
            hostname: hostname(service, one.pod),
            node_name: one.pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
            target_ref: Some(target(one.pod)),
        };
        let (ready, not_ready) = groups.entry(one.ports.clone()).or_default();
        if one.ready || publish { ready.push(address) } else { not_ready.push(address) }
    }
    let some = |addresses: Vec<EndpointAddress>| Some(addresses).filter(|addresses| !addresses.is_empty());
    let subsets: Vec<EndpointSubset> = groups
        .into_iter()
        .map(|(ports, (ready, not_ready))| EndpointSubset {
            addresses: some(ready),
            not_ready_addresses: some(not_ready),
            ports: Some(ports.iter().map(subset_port).collect::<Vec<_>>()).filter(|ports| !ports.is_empty()),
        })
        .collect();
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(ENDPOINTS_MANAGED_BY.into(), ENDPOINTS_MANAGER.into());
    if headless(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    let mut annotations = present.and_then(|present| present.metadata.annotations.clone()).unwrap_or_default();
    if all > ENDPOINTS_ADDRESSES {
        annotations.insert(OVER_CAPACITY.into(), "truncated".into());
    } else {
        annotations.remove(OVER_CAPACITY);
    }
    let base = present.map(|present| present.metadata.clone()).unwrap_or_else(|| ObjectMeta {
        name: service.metadata.name.clone(),
        namespace: service.metadata.namespace.clone(),
        ..ObjectMeta::default()
    });
    let next = Endpoints {
        metadata: ObjectMeta { labels: Some(labels), annotations: Some(annotations).filter(|map| !map.is_empty()), ..base },
        subsets: Some(subsets).filter(|subsets| !subsets.is_empty()),
    };
    let unchanged = present.is_some_and(|present| {
        let own = present.subsets.clone().unwrap_or_default() == next.subsets.clone().unwrap_or_default();
        own && present.metadata.labels == next.metadata.labels
            && present.metadata.annotations.clone().unwrap_or_default() == next.metadata.annotations.clone().unwrap_or_default()
    });
    (!unchanged).then_some(next)
}

fn subset_port((name, protocol, port, app): &(String, String, Option<i32>, Option<String>)) -> SubsetPort {
    SubsetPort {
        name: Some(name.clone()).filter(|name| !name.is_empty()),
        protocol: Some(protocol.clone()),
        port: port.unwrap_or_default(),
        app_protocol: app.clone(),
    }
}

#[cfg(test)]
mod tests;
