//! Assigns this node's Pod CIDR and computes routes to Pods on other nodes.
//!
//! The CIDR is published in `spec.podCIDR` and must not overlap another node's. CIDRs that cover a
//! host or Service address get no route, so that a node cannot hijack that traffic.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Node, NodeSpec};
use kube::api::ListParams;
use piecework_client::{
    Api,
    backoff::{Backoff, RetryLimits},
    error_log::format_api_error,
    patch::{Patch, is_transient, patch},
};
use piecework_runtime::{
    Runtime,
    forwarding::{AddressRange, MAX_POD_PREFIX_LEN, PodRoute},
};
use serde_json::json;

use super::ClusterNetwork;
use crate::{
    limits::{NODE_RETRY_CAP, POD_CIDR_ATTEMPTS, WRITE_RETRY_BASE},
    registration::COMPONENT,
};

const HOW_TO_SWITCH: &str = "remove all Pods and restart the agent to switch";

/// Why this node has no Pod CIDR that other nodes can route to.
#[derive(Debug, thiserror::Error)]
pub enum PodCidrError {
    #[error("Pods are running in {in_use}, but the Node's podCIDR is {assigned}; {HOW_TO_SWITCH}")]
    Mismatch { in_use: AddressRange, assigned: AddressRange },
    #[error("Pods are running in {0}, which is in use or was rejected; {HOW_TO_SWITCH}")]
    Unavailable(AddressRange),
    #[error("Pods are running in {in_use}, which was rejected ({reason}); {HOW_TO_SWITCH}")]
    Rejected { in_use: AddressRange, reason: String },
    #[error("failed to find a free Pod CIDR after {POD_CIDR_ATTEMPTS} attempts")]
    NoneFree,
    #[error("{}", format_api_error(.0))]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Runtime(#[from] piecework_runtime::Error),
}

/// Returns the Node's IPv4 Pod CIDR.
pub fn pod_cidr(node: &Node) -> Option<AddressRange> {
    let spec: &NodeSpec = node.spec.as_ref()?;
    let cidrs = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    cidrs.filter_map(|text| text.parse().ok()).next()
}

/// Returns the Node's IPv4 `InternalIP`.
fn internal_ip(node: &Node) -> Option<Ipv4Addr> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses.iter().find(|address| address.type_ == "InternalIP")?.address.parse().ok()
}

/// Returns the addresses of the nodes and the API server, which no Pod CIDR may contain.
fn collect_host_addresses<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    cluster: Option<&ClusterNetwork>,
) -> Vec<Ipv4Addr> {
    let api = cluster.and_then(|cluster| to_ipv4(cluster.api.ip()));
    nodes.filter_map(internal_ip).chain(api).collect()
}

fn to_ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address.to_canonical() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Computes the routes to Pods on other hosts, sorted by CIDR.
pub fn compute(
    nodes: &[Arc<Node>],
    own_name: &str,
    own_address: IpAddr,
    cluster: Option<&ClusterNetwork>,
) -> Vec<PodRoute> {
    let mut hosts = collect_host_addresses(nodes.iter().map(|node| &**node), cluster);
    hosts.extend(to_ipv4(own_address));
    // The API server decides which ranges nodes may choose, and an administrator may assign any
    // other, so only reject unsafe ones.
    let is_for_pods = |range: AddressRange| {
        let overlaps_services =
            cluster.is_some_and(|cluster| cluster.service_range.overlaps(range));
        range.prefix() <= MAX_POD_PREFIX_LEN
            && !overlaps_services
            && !hosts.iter().any(|address| range.contains(*address))
    };
    let mut routes: Vec<PodRoute> = nodes
        .iter()
        .filter(|node| node.metadata.name.as_deref() != Some(own_name))
        .filter_map(|node| Some(PodRoute { pods: pod_cidr(node)?, gateway: internal_ip(node)? }))
        // Agents on the same host reach each other's bridges directly.
        .filter(|route| !route.gateway.is_loopback() && IpAddr::V4(route.gateway) != own_address)
        .filter(|route| is_for_pods(route.pods))
        .collect();
    routes.sort_unstable();
    routes.dedup_by_key(|route| route.pods);
    routes
}

/// Chooses this node's Pod CIDR and publishes it if the Node has none. Call it before the first Pod
/// starts.
///
/// # Errors
///
/// Fails if the CIDR in use conflicts with the cluster's assignments, no CIDR is free, or a runtime
/// or API call fails. Other nodes then have no route to the local Pods.
pub async fn assign_pod_cidr(
    client: &kube::Client,
    runtime: &dyn Runtime,
    cluster: &ClusterNetwork,
    node: &Node,
) -> Result<(), PodCidrError> {
    let nodes: Api<Node> = Api::all(client.clone());
    let name = node.metadata.name.as_deref().unwrap_or_default();

    let mut rejected = Vec::new();
    for _ in 0..POD_CIDR_ATTEMPTS {
        let node_list = list_nodes(&nodes).await?;
        let assigned = node_list
            .iter()
            .find(|node| node.metadata.name.as_deref() == Some(name))
            .and_then(pod_cidr);
        let others = node_list.iter().filter(|node| node.metadata.name.as_deref() != Some(name));
        let hosts = collect_host_addresses(node_list.iter(), Some(cluster))
            .into_iter()
            .filter_map(|address| AddressRange::new(address, 32));
        let unavailable: Vec<AddressRange> =
            others.filter_map(pod_cidr).chain(hosts).chain(rejected.iter().copied()).collect();
        let chosen = runtime
            .choose_network(assigned, hash_node_name(name), cluster.service_range, &unavailable)
            .await?;
        let Some(chosen) = chosen else { return Ok(()) };
        match assigned {
            Some(assigned) if assigned == chosen => return Ok(()),
            Some(assigned) => return Err(PodCidrError::Mismatch { in_use: chosen, assigned }),
            None if unavailable.iter().any(|range| range.overlaps(chosen)) => {
                return Err(PodCidrError::Unavailable(chosen));
            }
            None => {}
        }
        match patch::<Node>(&nodes, name, COMPONENT, &Patch::Merge(build_pod_cidr_patch(chosen)))
            .await
        {
            Ok(_) => return Ok(()),
            // Another node claimed it concurrently, or it is a range that an administrator assigned
            // before the Node was deleted.
            Err(kube::Error::Api(status)) if status.code == 422 => rejected.push(chosen),
            Err(error) => return Err(error.into()),
        }
    }
    Err(PodCidrError::NoneFree)
}

/// Lists the Nodes, retrying transient errors. Giving up would let the first Pod pick a CIDR that
/// other nodes have no route to.
async fn list_nodes(nodes: &Api<Node>) -> Result<Vec<Node>, kube::Error> {
    let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: NODE_RETRY_CAP });
    loop {
        match nodes.list(&ListParams::default()).await {
            Err(error) if is_transient(&error) => {
                tracing::warn!(
                    "failed to list Nodes for Pod CIDR assignment; retrying: {}",
                    format_api_error(&error)
                );
                tokio::time::sleep(backoff.record_failure()).await;
            }
            result => return result.map(|list| list.items),
        }
    }
}

/// Publishes the CIDR in use on a Node that has none. Does nothing if the runtime manages Pod
/// addresses itself.
///
/// # Errors
///
/// Fails if the API server rejects the CIDR, or if a runtime or API call fails.
pub async fn publish_pod_cidr(
    client: &kube::Client,
    runtime: &dyn Runtime,
    cluster: &ClusterNetwork,
    name: &str,
    range: AddressRange,
) -> Result<(), PodCidrError> {
    let chosen = runtime.choose_network(Some(range), 0, cluster.service_range, &[]).await?;
    if chosen.is_none() {
        return Ok(());
    }
    let nodes: Api<Node> = Api::all(client.clone());
    match patch::<Node>(&nodes, name, COMPONENT, &Patch::Merge(build_pod_cidr_patch(range))).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 422 => {
            Err(PodCidrError::Rejected { in_use: range, reason: status.message })
        }
        Err(error) => Err(error.into()),
    }
}

fn build_pod_cidr_patch(range: AddressRange) -> serde_json::Value {
    json!({"spec": {"podCIDR": range.to_string(), "podCIDRs": [range.to_string()]}})
}

/// Hashes the node name so that nodes start their CIDR search at different offsets (FNV-1a with a
/// MurmurHash-style finalizer).
fn hash_node_name(name: &str) -> u64 {
    let hash = piecework_api::text::hash(name.as_bytes());
    let mixed: u64 = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    mixed ^ (mixed >> 33)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::Value;

    use super::*;

    fn node(name: &str, range: Value, address: &str) -> Arc<Node> {
        let addresses = json!([
            {"type": "Hostname", "address": name},
            {"type": "InternalIP", "address": address}
        ]);
        Arc::new(
            piecework_codec::from_value(json!({
                "metadata": {"name": name},
                "spec": {"podCIDR": range},
                "status": {"addresses": addresses},
            }))
            .unwrap(),
        )
    }

    #[test]
    fn routes_only_to_valid_remote_cidrs() {
        let nodes = [
            node("a", json!("10.4.0.0/22"), "192.0.2.1"),
            node("c", json!("10.4.8.0/22"), "192.0.2.3"),
            node("b", json!("10.4.4.0/22"), "192.0.2.2"),
            node("beside", json!("10.4.12.0/22"), "192.0.2.1"),
            node("new", Value::Null, "192.0.2.9"),
            node("server", json!("10.4.16.0/22"), "127.0.0.1"),
            node("six", json!("10.4.20.0/22"), "fd00::1"),
            node("twice", json!("10.4.8.0/22"), "192.0.2.4"),
            // These CIDRs would hijack traffic meant for other hosts or Services.
            node("neighbour", json!("192.0.2.10/32"), "192.0.2.5"),
            node("neighbours", json!("192.0.2.0/24"), "192.0.2.5"),
            node("own", json!("192.0.2.0/30"), "192.0.2.5"),
            node("server's", json!("198.51.100.0/28"), "192.0.2.5"),
            node("services", json!("10.96.0.0/22"), "192.0.2.5"),
            node("everything", json!("0.0.0.0/0"), "192.0.2.5"),
        ];
        let cluster = ClusterNetwork {
            api: "198.51.100.7:6443".parse().unwrap(),
            service_range: "10.96.0.0/16".parse().unwrap(),
            is_private: false,
        };
        let routes = compute(&nodes, "a", "192.0.2.1".parse().unwrap(), Some(&cluster));
        let actual: Vec<String> =
            routes.iter().map(|route| format!("{} via {}", route.pods, route.gateway)).collect();
        assert_eq!(actual, ["10.4.4.0/22 via 192.0.2.2", "10.4.8.0/22 via 192.0.2.3"]);
    }

    #[test]
    fn salt_spreads_node_names() {
        let offsets: std::collections::BTreeSet<u64> =
            (0..100).map(|number| hash_node_name(&format!("node-{number}")) % 16_384).collect();
        assert!(offsets.len() > 95, "{}", offsets.len());
    }
}
