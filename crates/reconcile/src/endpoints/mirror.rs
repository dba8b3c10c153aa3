//! A Service without a selector: Endpoints that somebody wrote for it become EndpointSlices, which is what nodes read.
//!
//! In: the Service, its Endpoints, its present slices. Out: a plan for the slices. Never: a change of the Endpoints.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{EndpointAddress, EndpointPort, Endpoints, Service},
    discovery::v1::{Endpoint, EndpointConditions, EndpointSlice},
};

use super::{Plan, Ports, SLICE_ENDPOINTS, SLICE_MANAGED_BY, changes, slice};

/// The value of `SLICE_MANAGED_BY` for these slices.
pub(super) const MIRROR_MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Label of Endpoints whose writer makes slices, too.
pub(super) const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Most slices that mirror one Endpoints object; what does not fit is left out.
const MIRRORED_SLICES: usize = 20;
/// Most ports of a subset of Endpoints that is mirrored.
const MIRRORED_PORTS: usize = 100;

/// Decides for a Service without a selector.
pub fn mirror(service: &Service, slices: &[Arc<EndpointSlice>], endpoints: Option<&Endpoints>) -> Plan {
    let is_wanted =
        |endpoints: &&Endpoints| !endpoints.metadata.labels.iter().flatten().any(|(key, value)| key == SKIP_MIRROR && value == "true");
    let mut groups: BTreeMap<Ports, Vec<Endpoint>> = BTreeMap::new();
    for subset in endpoints.filter(is_wanted).into_iter().flat_map(|endpoints| endpoints.subsets.iter().flatten()) {
        let port = |port: &EndpointPort| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
            (port.name.clone().unwrap_or_default(), protocol, Some(port.port), port.app_protocol.clone())
        };
        let group = groups.entry(subset.ports.iter().flatten().map(port).collect()).or_default();
        for (addresses, ready) in [(&subset.addresses, true), (&subset.not_ready_addresses, false)] {
            let usable = addresses.iter().flatten().filter(|address| address.ip.parse::<Ipv4Addr>().is_ok());
            group.extend(usable.map(|address| endpoint(address, ready)));
        }
    }
    // A slice could not have these.
    groups.retain(|ports, _| {
        ports.len() <= MIRRORED_PORTS && ports.iter().map(|(name, ..)| name).collect::<BTreeSet<_>>().len() == ports.len()
    });
    let mut desired = Vec::new();
    for (ports, endpoints) in groups.iter().take(MIRRORED_SLICES) {
        desired.extend(endpoints.chunks(SLICE_ENDPOINTS).enumerate().map(|(number, some)| slice(service, ports, number, some.to_vec())));
    }
    desired.truncate(MIRRORED_SLICES);
    for slice in &mut desired {
        slice.metadata.labels.get_or_insert_default().insert(SLICE_MANAGED_BY.into(), MIRROR_MANAGER.into());
    }
    changes(desired, slices)
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone().filter(|name| !name.is_empty()),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}
