//! Computes the Endpoints and EndpointSlices of a Service.
//!
//! Slice names are derived deterministically from the Service, so reconciliation is idempotent.

mod mirror;

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::{
            EndpointAddress, EndpointPort as SubsetPort, EndpointSubset, Endpoints,
            ObjectReference, Pod, Service, ServicePort,
        },
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
    },
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, util::intstr::IntOrString},
};
pub use mirror::mirror;
use piecework_api::{
    names::SUFFIX_ALPHABET,
    pod::{has_terminated, is_ready},
};

use crate::ownership;

/// The label that names a slice's Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label that names the controller managing a slice.
pub const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// This controller's value for [`SLICE_MANAGED_BY`].
pub const SLICE_MANAGER: &str = "endpointslice-controller.k8s.io";
/// The label that names the controller managing an Endpoints object.
pub const ENDPOINTS_MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// This controller's value for [`ENDPOINTS_MANAGED_BY`].
pub const ENDPOINTS_MANAGER: &str = "endpoint-controller";
/// The label on the Endpoints and slices of a headless Service.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// The annotation on truncated Endpoints.
pub const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Maximum endpoints per slice (upstream's default).
pub const MAX_ENDPOINTS_PER_SLICE: usize = 100;
/// Existing slices below this number are recognized even if fewer would suffice. Endpoints in
/// higher, unneeded slices are repacked.
const MAX_SLICE_NUMBERS_SEARCHED: usize = 100;
/// Maximum addresses in an Endpoints object (upstream's limit). EndpointSlices are not truncated.
pub const MAX_ENDPOINTS_ADDRESSES: usize = 1000;

/// The writes that bring a Service's slices and Endpoints up to date.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub create: Vec<EndpointSlice>,
    /// Updated slices, carrying the existing objects' metadata.
    pub replace: Vec<EndpointSlice>,
    /// Names of slices to delete.
    pub delete: Vec<String>,
    /// The Endpoints to write, or `None` if they are up to date.
    pub endpoints: Option<Endpoints>,
}

/// The `(name, protocol, port, appProtocol)` of each Service port, resolved for one Pod.
type ResolvedPorts = Vec<(String, String, Option<i32>, Option<String>)>;

/// Plans the slices and Endpoints of a Service. `pods` are those that match its selector.
pub fn reconcile(
    service: &Service,
    pods: &[Arc<Pod>],
    slices: &[Arc<EndpointSlice>],
    endpoints: Option<&Endpoints>,
) -> Plan {
    let backends = collect_backends(service, pods);
    Plan {
        endpoints: plan_endpoints(service, &backends, endpoints),
        ..diff_slices(build_desired_slices(service, &backends, slices), slices)
    }
}

/// Diffs the managed slices, including mirrored ones, against `desired`.
fn diff_slices(desired: Vec<EndpointSlice>, slices: &[Arc<EndpointSlice>]) -> Plan {
    let mut plan = Plan::default();
    let mut desired_by_name: BTreeMap<String, EndpointSlice> = desired
        .into_iter()
        .map(|slice| (slice.metadata.name.clone().unwrap_or_default(), slice))
        .collect();
    for slice in slices.iter().filter(|slice| is_managed(&slice.metadata)) {
        let name = slice.metadata.name.clone().unwrap_or_default();
        match desired_by_name.remove(&name) {
            None => plan.delete.push(name),
            Some(desired) if has_same_content(slice, &desired) => {}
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
    plan.create = desired_by_name.into_values().collect();
    plan
}

fn is_managed(metadata: &ObjectMeta) -> bool {
    metadata.labels.iter().flatten().any(|(key, value)| {
        key == SLICE_MANAGED_BY && (value == SLICE_MANAGER || value == mirror::MIRROR_MANAGER)
    })
}

fn has_same_content(slice: &EndpointSlice, desired: &EndpointSlice) -> bool {
    let content = |slice: &EndpointSlice| {
        (
            slice.endpoints.clone().unwrap_or_default(),
            slice.ports.clone().unwrap_or_default(),
            slice.metadata.labels.clone(),
        )
    };
    content(slice) == content(desired)
}

/// Returns the Pod's IP if it can back a Service.
///
/// Returns `None` for a terminated Pod or an address that is invalid in an EndpointSlice, such as a
/// host-network Pod's loopback address. One invalid address would get the whole slice rejected.
pub fn find_backend_address(pod: &Pod) -> Option<&str> {
    let is_usable = |address: Ipv4Addr| {
        !(address.is_loopback() || address.is_link_local() || address.is_unspecified())
    };
    pod.status
        .as_ref()?
        .pod_ip
        .as_deref()
        .filter(|address| address.parse().is_ok_and(is_usable) && !has_terminated(pod))
}

/// A Pod with an address.
struct Backend<'a> {
    pod: &'a Pod,
    address: &'a str,
    ready: bool,
    terminating: bool,
    ports: ResolvedPorts,
}

fn collect_backends<'a>(service: &Service, pods: &'a [Arc<Pod>]) -> Vec<Backend<'a>> {
    let mut backends: Vec<Backend<'_>> = pods
        .iter()
        .filter_map(|pod| {
            let address = find_backend_address(pod)?;
            let terminating = pod.metadata.deletion_timestamp.is_some();
            Some(Backend {
                pod,
                address,
                ready: is_ready(pod),
                terminating,
                ports: resolve_ports(service, pod),
            })
        })
        .collect();
    backends.sort_by_key(|backend| {
        (backend.pod.metadata.name.clone(), backend.pod.metadata.uid.clone())
    });
    backends
}

fn service_ports(service: &Service) -> &[ServicePort] {
    service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default()
}

fn publishes_not_ready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

fn is_headless(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None")
}

/// Resolves the Service's target ports for `pod`, skipping named ports that it does not declare.
fn resolve_ports(service: &Service, pod: &Pod) -> ResolvedPorts {
    let mut result: ResolvedPorts = service_ports(service)
        .iter()
        .filter_map(|port| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
            let number = match &port.target_port {
                None => port.port,
                Some(IntOrString::Int(0)) => port.port,
                Some(IntOrString::Int(number)) => *number,
                Some(IntOrString::String(name)) => find_container_port(pod, name, &protocol)?,
            };
            Some((
                port.name.clone().unwrap_or_default(),
                protocol,
                Some(number),
                port.app_protocol.clone(),
            ))
        })
        .collect();
    result.sort();
    result
}

fn find_container_port(pod: &Pod, name: &str, protocol: &str) -> Option<i32> {
    let mut ports = piecework_api::pod::ports(pod.spec.as_ref()?);
    let port = ports.find(|port| {
        port.name.as_deref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol
    })?;
    Some(port.container_port)
}

/// Returns the Pod's hostname if its subdomain is this Service.
fn resolve_hostname(service: &Service, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let in_subdomain = spec
        .subdomain
        .as_deref()
        .is_some_and(|subdomain| Some(subdomain) == service.metadata.name.as_deref());
    spec.hostname.clone().filter(|hostname| in_subdomain && !hostname.is_empty())
}

fn build_target_ref(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".into()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Always returns at least one slice. An empty placeholder shows that the Service was reconciled.
fn build_desired_slices(
    service: &Service,
    backends: &[Backend<'_>],
    existing: &[Arc<EndpointSlice>],
) -> Vec<EndpointSlice> {
    let mut groups: BTreeMap<ResolvedPorts, Vec<Endpoint>> = BTreeMap::new();
    let publish = publishes_not_ready(service);
    for backend in backends {
        let endpoint = Endpoint {
            addresses: vec![backend.address.to_owned()],
            conditions: Some(EndpointConditions {
                ready: Some((backend.ready && !backend.terminating) || publish),
                serving: Some(backend.ready),
                terminating: Some(backend.terminating),
            }),
            hostname: resolve_hostname(service, backend.pod),
            node_name: backend.pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
            target_ref: Some(build_target_ref(backend.pod)),
            ..Endpoint::default()
        };
        groups.entry(backend.ports.clone()).or_default().push(endpoint);
    }
    if groups.is_empty() {
        return vec![build_slice(service, &ResolvedPorts::new(), 0, Vec::new())];
    }
    let slice_by_pod = index_slices_by_pod(existing);
    let mut slices = Vec::new();
    for (ports, endpoints) in groups {
        // Existing slices may have higher numbers from when the Service had more endpoints.
        let numbers =
            0..endpoints.len().div_ceil(MAX_ENDPOINTS_PER_SLICE).max(MAX_SLICE_NUMBERS_SEARCHED);
        let numbers: BTreeMap<String, usize> =
            numbers.map(|number| (format_slice_name(service, &ports, number), number)).collect();
        let find_slice_number =
            |endpoint: &Endpoint| numbers.get(*slice_by_pod.get(target_uid(endpoint)?)?).copied();
        slices.extend(
            assign_to_slices(endpoints, find_slice_number)
                .into_iter()
                .map(|(number, endpoints)| build_slice(service, &ports, number, endpoints)),
        );
    }
    slices
}

fn target_uid(endpoint: &Endpoint) -> Option<&str> {
    endpoint.target_ref.as_ref()?.uid.as_deref()
}

/// Maps each Pod's UID to the name of its current slice.
fn index_slices_by_pod(existing: &[Arc<EndpointSlice>]) -> BTreeMap<&str, &str> {
    let mut slice_by_pod = BTreeMap::new();
    for slice in existing {
        let name = slice.metadata.name.as_deref().unwrap_or_default();
        slice_by_pod
            .extend(slice.endpoints.iter().flatten().filter_map(target_uid).map(|uid| (uid, name)));
    }
    slice_by_pod
}

/// Groups endpoints by slice number, putting new ones in the first slice with capacity.
///
/// Existing endpoints keep their slice. Slices are written one at a time, so a moved endpoint could
/// briefly be missing from all of them.
fn assign_to_slices(
    endpoints: Vec<Endpoint>,
    find_slice_number: impl Fn(&Endpoint) -> Option<usize>,
) -> BTreeMap<usize, Vec<Endpoint>> {
    let mut slices: BTreeMap<usize, Vec<Endpoint>> = BTreeMap::new();
    let mut unassigned = Vec::new();
    for endpoint in endpoints {
        match find_slice_number(&endpoint)
            .map(|number| slices.entry(number).or_default())
            .filter(|slice| slice.len() < MAX_ENDPOINTS_PER_SLICE)
        {
            Some(slice) => slice.push(endpoint),
            None => unassigned.push(endpoint),
        }
    }
    let mut number = 0;
    for endpoint in unassigned {
        while slices.get(&number).is_some_and(|slice| slice.len() == MAX_ENDPOINTS_PER_SLICE) {
            number += 1;
        }
        slices.entry(number).or_default().push(endpoint);
    }
    // Use a stable order so that the next reconciliation finds no difference.
    let key = |endpoint: &Endpoint| {
        endpoint.target_ref.as_ref().map(|target| (target.name.clone(), target.uid.clone()))
    };
    slices.values_mut().for_each(|slice| slice.sort_by_cached_key(key));
    slices
}

fn format_slice_name(service: &Service, ports: &ResolvedPorts, number: usize) -> String {
    format!(
        "{}-{}",
        service.metadata.name.as_deref().unwrap_or_default(),
        compute_name_suffix(ownership::uid(&service.metadata), ports, number)
    )
}

fn build_slice(
    service: &Service,
    ports: &ResolvedPorts,
    number: usize,
    endpoints: Vec<Endpoint>,
) -> EndpointSlice {
    let service_name = service.metadata.name.clone().unwrap_or_default();
    let mut labels: BTreeMap<String, String> = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.into(), service_name);
    labels.insert(SLICE_MANAGED_BY.into(), SLICE_MANAGER.into());
    if is_headless(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    EndpointSlice {
        address_type: "IPv4".into(),
        metadata: ObjectMeta {
            name: Some(format_slice_name(service, ports, number)),
            namespace: service.metadata.namespace.clone(),
            labels: Some(labels),
            owner_references: Some(vec![ownership::build_controller_reference(service)]),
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

/// Returns a five-character slice name suffix (FNV-1a, in the `generateName` alphabet). Hashing the
/// UID gives a recreated Service different names.
fn compute_name_suffix(uid: &str, ports: &ResolvedPorts, number: usize) -> String {
    let mut hash = piecework_api::text::hash(format!("{uid}/{ports:?}/{number}").as_bytes());
    let mut result = String::new();
    for _ in 0..5 {
        let length = SUFFIX_ALPHABET.len() as u64;
        result.push(char::from(SUFFIX_ALPHABET[usize::try_from(hash % length).unwrap_or(0)]));
        hash /= length;
    }
    result
}

/// Returns the Endpoints to write, or `None` if they are up to date.
fn plan_endpoints(
    service: &Service,
    backends: &[Backend<'_>],
    existing: Option<&Endpoints>,
) -> Option<Endpoints> {
    let publish = publishes_not_ready(service);
    let mut groups: BTreeMap<ResolvedPorts, (Vec<EndpointAddress>, Vec<EndpointAddress>)> =
        BTreeMap::new();
    let included = backends
        .iter()
        .filter(|backend| publish || !backend.terminating)
        .filter(|backend| !backend.ports.is_empty() || is_headless(service));
    let total = included.clone().count();
    for backend in included.take(MAX_ENDPOINTS_ADDRESSES) {
        let address = EndpointAddress {
            ip: backend.address.to_owned(),
            hostname: resolve_hostname(service, backend.pod),
            node_name: backend.pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
            target_ref: Some(build_target_ref(backend.pod)),
        };
        let (ready, not_ready) = groups.entry(backend.ports.clone()).or_default();
        if backend.ready || publish { ready.push(address) } else { not_ready.push(address) }
    }
    let non_empty =
        |addresses: Vec<EndpointAddress>| Some(addresses).filter(|addresses| !addresses.is_empty());
    let subsets: Vec<EndpointSubset> = groups
        .into_iter()
        .map(|(ports, (ready, not_ready))| EndpointSubset {
            addresses: non_empty(ready),
            not_ready_addresses: non_empty(not_ready),
            ports: Some(ports.iter().map(to_subset_port).collect::<Vec<_>>())
                .filter(|ports| !ports.is_empty()),
        })
        .collect();
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(ENDPOINTS_MANAGED_BY.into(), ENDPOINTS_MANAGER.into());
    if is_headless(service) {
        labels.insert(HEADLESS.into(), String::new());
    }
    let mut annotations =
        existing.and_then(|existing| existing.metadata.annotations.clone()).unwrap_or_default();
    if total > MAX_ENDPOINTS_ADDRESSES {
        annotations.insert(OVER_CAPACITY.into(), "truncated".into());
    } else {
        annotations.remove(OVER_CAPACITY);
    }
    let base = existing.map(|existing| existing.metadata.clone()).unwrap_or_else(|| ObjectMeta {
        name: service.metadata.name.clone(),
        namespace: service.metadata.namespace.clone(),
        ..ObjectMeta::default()
    });
    let next = Endpoints {
        metadata: ObjectMeta {
            labels: Some(labels),
            annotations: Some(annotations).filter(|map| !map.is_empty()),
            ..base
        },
        subsets: Some(subsets).filter(|subsets| !subsets.is_empty()),
    };
    let unchanged = existing.is_some_and(|existing| {
        let same_subsets = existing.subsets.clone().unwrap_or_default()
            == next.subsets.clone().unwrap_or_default();
        same_subsets
            && existing.metadata.labels == next.metadata.labels
            && existing.metadata.annotations.clone().unwrap_or_default()
                == next.metadata.annotations.clone().unwrap_or_default()
    });
    (!unchanged).then_some(next)
}

fn to_subset_port(
    (name, protocol, port, app): &(String, String, Option<i32>, Option<String>),
) -> SubsetPort {
    SubsetPort {
        name: Some(name.clone()).filter(|name| !name.is_empty()),
        protocol: Some(protocol.clone()),
        port: port.unwrap_or_default(),
        app_protocol: app.clone(),
    }
}

#[cfg(test)]
mod tests;
