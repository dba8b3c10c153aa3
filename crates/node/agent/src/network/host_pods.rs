//! `hostNetwork` Pods as endpoints of Services on a node whose address is 127.0.0.1, the default
//! of a single host.
//!
//! The API rejects loopback addresses in EndpointSlices, so the agent derives these endpoints from
//! its own Pods and gives them the bridge's address, which both Pods and the host reach.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use k8s_openapi::{
    api::{
        core::v1::{Pod, PodSpec, Service, ServicePort},
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::ResourceExt;
use piecework_api::pod::{condition, has_terminated, ports};

use super::services::SERVICE_NAME;

/// Returns whether the Pod shares the host's network namespace.
pub fn uses_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true))
}

/// Builds one slice for each Service and each Pod with a loopback address that it selects.
pub fn build_slices(
    services: &[Arc<Service>],
    pods: &[Arc<Pod>],
    bridge: Ipv4Addr,
) -> Vec<Arc<EndpointSlice>> {
    let address = |pod: &Pod| pod.status.as_ref()?.pod_ip.as_deref()?.parse::<IpAddr>().ok();
    let pods = pods.iter().filter(|pod| {
        uses_host_network(pod)
            && !has_terminated(pod)
            && address(pod).is_some_and(|ip| ip.is_loopback())
    });
    pods.flat_map(|pod| {
        services.iter().filter_map(move |service| build_slice(service, pod, bridge))
    })
    .map(Arc::new)
    .collect()
}

fn build_slice(service: &Service, pod: &Pod, bridge: Ipv4Addr) -> Option<EndpointSlice> {
    let spec = service.spec.as_ref()?;
    let pod_spec = pod.spec.as_ref()?;
    let selector = spec.selector.as_ref().filter(|selector| !selector.is_empty())?;
    if service.metadata.namespace != pod.metadata.namespace
        || selector.iter().any(|(key, value)| pod.labels().get(key) != Some(value))
    {
        return None;
    }
    let serving = condition(pod, "Ready").is_some_and(|ready| ready.status == "True");
    let terminating = pod.metadata.deletion_timestamp.is_some();
    let endpoint = Endpoint {
        addresses: vec![bridge.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(serving && !terminating),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hostname: pod_spec.hostname.clone().filter(|_| pod_spec.subdomain == service.metadata.name),
        node_name: pod_spec.node_name.clone(),
        ..Endpoint::default()
    };
    let mut slice = EndpointSlice {
        address_type: "IPv4".into(),
        endpoints: Some(vec![endpoint]),
        ports: Some(
            spec.ports.iter().flatten().filter_map(|port| resolve_port(port, pod_spec)).collect(),
        ),
        ..EndpointSlice::default()
    };
    slice.metadata.namespace = service.namespace();
    slice.labels_mut().insert(SERVICE_NAME.into(), service.name_any());
    Some(slice)
}

fn resolve_port(port: &ServicePort, pod: &PodSpec) -> Option<EndpointPort> {
    let number = match &port.target_port {
        Some(IntOrString::String(name)) => {
            ports(pod)
                .find(|declared| {
                    declared.name.as_ref() == Some(name) && declared.protocol == port.protocol
                })?
                .container_port
        }
        Some(IntOrString::Int(number)) => *number,
        None => port.port,
    };
    Some(EndpointPort {
        name: port.name.clone(),
        port: Some(number),
        protocol: port.protocol.clone(),
        ..EndpointPort::default()
    })
}
