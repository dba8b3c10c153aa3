//! Mirrors the user-managed Endpoints of a selectorless Service into EndpointSlices, which nodes
//! consume.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{EndpointAddress, EndpointPort, Endpoints, Service},
    discovery::v1::{Endpoint, EndpointConditions, EndpointSlice},
};

use super::{
    MAX_ENDPOINTS_PER_SLICE, Plan, ResolvedPorts, SLICE_MANAGED_BY, build_slice, diff_slices,
};

/// The value of `SLICE_MANAGED_BY` for these slices.
pub(super) const MIRROR_MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// The label that excludes an Endpoints object from mirroring.
pub(super) const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Maximum slices per Endpoints object. Excess endpoints are dropped.
const MAX_MIRRORED_SLICES: usize = 20;
/// Maximum ports in a mirrored subset.
const MAX_MIRRORED_PORTS: usize = 100;

/// Plans the EndpointSlices of a Service without a selector. The Endpoints are left unchanged.
pub fn mirror(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    endpoints: Option<&Endpoints>,
) -> Plan {
    let should_mirror = |endpoints: &&Endpoints| {
        !endpoints
            .metadata
            .labels
            .iter()
            .flatten()
            .any(|(key, value)| key == SKIP_MIRROR && value == "true")
    };
    let mut groups: BTreeMap<ResolvedPorts, Vec<Endpoint>> = BTreeMap::new();
    for subset in endpoints
        .filter(should_mirror)
        .into_iter()
        .flat_map(|endpoints| endpoints.subsets.iter().flatten())
    {
        let port = |port: &EndpointPort| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
            (
                port.name.clone().unwrap_or_default(),
                protocol,
                Some(port.port),
                port.app_protocol.clone(),
            )
        };
        let group = groups.entry(subset.ports.iter().flatten().map(port).collect()).or_default();
        for (addresses, ready) in [(&subset.addresses, true), (&subset.not_ready_addresses, false)]
        {
            let usable =
                addresses.iter().flatten().filter(|address| address.ip.parse::<Ipv4Addr>().is_ok());
            group.extend(usable.map(|address| build_endpoint(address, ready)));
        }
    }
    // Drop port lists that are invalid in an EndpointSlice.
    groups.retain(|ports, _| {
        ports.len() <= MAX_MIRRORED_PORTS
            && ports.iter().map(|(name, ..)| name).collect::<BTreeSet<_>>().len() == ports.len()
    });
    let mut desired = Vec::new();
    for (ports, endpoints) in groups.iter().take(MAX_MIRRORED_SLICES) {
        desired.extend(
            endpoints
                .chunks(MAX_ENDPOINTS_PER_SLICE)
                .enumerate()
                .map(|(number, chunk)| build_slice(service, ports, number, chunk.to_vec())),
        );
    }
    desired.truncate(MAX_MIRRORED_SLICES);
    for slice in &mut desired {
        slice
            .metadata
            .labels
            .get_or_insert_default()
            .insert(SLICE_MANAGED_BY.into(), MIRROR_MANAGER.into());
    }
    diff_slices(desired, slices)
}

fn build_endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            ..EndpointConditions::default()
        }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone().filter(|name| !name.is_empty()),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}
