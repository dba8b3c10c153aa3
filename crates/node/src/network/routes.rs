//! Pods on other machines: which network is whose, and the way there. Decisions are pure.
//!
//! In: all Nodes, this node's name and address. Out: this node's own network settled and announced (`spec.podCIDR`), routes to the others'.
//! Never: two nodes with one network, as far as the API server knows; a route to this machine itself; a route by which a node gets
//! what is for a machine or a Service.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, NodeSpec};
use kube::api::ListParams;
use piecework_client::Api;
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_client::error_log::plain;
use piecework_client::patch::{Patch, is_transient, patch};
use piecework_runtime::Runtime;
use piecework_runtime::forwarding::{AddressRange, LONGEST_POD_PREFIX, PodRoute};
use serde_json::json;

use super::ClusterNetwork;
use crate::limits::{NETWORK_CHOICES, NODE_RETRY_CAP, WRITE_RETRY_BASE};
use crate::registration::COMPONENT;

/// The network that a Node announces.
pub fn announced(node: &Node) -> Option<AddressRange> {
    let spec: &NodeSpec = node.spec.as_ref()?;
    let all = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    all.filter_map(|text| text.parse().ok()).next()
}

/// Where other machines find it.
fn address(node: &Node) -> Option<Ipv4Addr> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses.iter().find(|address| address.type_ == "InternalIP")?.address.parse().ok()
}

/// Addresses that lead to machines, so to no Pod.
fn machines<'a>(nodes: impl Iterator<Item = &'a Node>, cluster: Option<&ClusterNetwork>) -> Vec<Ipv4Addr> {
    let api = cluster.and_then(|cluster| version_4(cluster.api.ip()));
    nodes.filter_map(address).chain(api).collect()
}

fn version_4(address: IpAddr) -> Option<Ipv4Addr> {
    match address.to_canonical() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Routes to the Pods of all other machines, in the order of their networks.
pub fn routes(nodes: &[Arc<Node>], own_name: &str, own_address: IpAddr, cluster: Option<&ClusterNetwork>) -> Vec<PodRoute> {
    let mut machines = machines(nodes.iter().map(|node| &**node), cluster);
    machines.extend(version_4(own_address));
    // Which ranges nodes may choose is the API server's to say: an administrator may have given any other.
    let is_for_pods = |range: AddressRange| {
        let of_services = cluster.is_some_and(|cluster| cluster.service_range.overlaps(range));
        range.prefix() <= LONGEST_POD_PREFIX && !of_services && !machines.iter().any(|address| range.contains(*address))
    };
    let mut routes: Vec<PodRoute> = nodes
        .iter()
        .filter(|node| node.metadata.name.as_deref() != Some(own_name))
        .filter_map(|node| Some(PodRoute { pods: announced(node)?, gateway: address(node)? }))
        // Agents on one machine have their bridges side by side.
        .filter(|route| !route.gateway.is_loopback() && IpAddr::V4(route.gateway) != own_address)
        .filter(|route| is_for_pods(route.pods))
        .collect();
    routes.sort_unstable();
    routes.dedup_by_key(|route| route.pods);
    routes
}

/// Settles this node's network, and announces it on its Node if nobody has. To be done before the first Pod needs it.
///
/// # Errors
/// One line; then Pods have a network that other machines do not know.
pub async fn settle(client: &kube::Client, runtime: &dyn Runtime, cluster: &ClusterNetwork, node: &Node) -> Result<(), String> {
    let nodes: Api<Node> = Api::all(client.clone());
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let failed = |error: kube::Error| plain(&error);
    let mut refused = Vec::new();
    for _ in 0..NETWORK_CHOICES {
        let all = list(&nodes).await.map_err(failed)?;
        let wanted = all.iter().find(|node| node.metadata.name.as_deref() == Some(name)).and_then(announced);
        let others = all.iter().filter(|node| node.metadata.name.as_deref() != Some(name));
        let machines = machines(all.iter(), Some(cluster)).into_iter().filter_map(|address| AddressRange::new(address, 32));
        let taken: Vec<AddressRange> = others.filter_map(announced).chain(machines).chain(refused.iter().copied()).collect();
        let chosen = runtime.choose_network(wanted, salt(name), cluster.service_range, &taken).await.map_err(|error| error.to_string())?;
        let Some(chosen) = chosen else { return Ok(()) };
        match wanted {
            Some(wanted) if wanted == chosen => return Ok(()),
            Some(wanted) => {
                return Err(format!(
                    "Pods run in {chosen}, but the Node says {wanted}: it changes when none is left and the agent starts anew"
                ));
            }
            None if taken.iter().any(|range| range.overlaps(chosen)) => {
                return Err(format!(
                    "Pods run in {chosen}, which is taken or refused: it changes when none is left and the agent starts anew"
                ));
            }
            None => {}
        }
        match patch::<Node>(&nodes, name, COMPONENT, &Patch::Merge(announcement(chosen))).await {
            Ok(_) => return Ok(()),
            // Somebody else took it at the same time, or only an administrator may give it, as one did before the Node was deleted.
            Err(kube::Error::Api(status)) if status.code == 422 => refused.push(chosen),
            Err(error) => return Err(failed(error)),
        }
    }
    Err(format!("no network was free after {NETWORK_CHOICES} tries"))
}

/// Waits for a server that is away or busy: the first Pod would take some network, and not that which other machines have a route to.
async fn list(nodes: &Api<Node>) -> Result<Vec<Node>, kube::Error> {
    let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: NODE_RETRY_CAP });
    loop {
        match nodes.list(&ListParams::default()).await {
            Err(error) if is_transient(&error) => {
                tracing::warn!("the networks of the other nodes are not known yet; trying again: {}", plain(&error));
                tokio::time::sleep(backoff.fail()).await;
            }
            listed => return listed.map(|list| list.items),
        }
    }
}

/// Announces a network that is in use, on a Node that says nothing of it. Not that of a runtime whose Pods have other addresses.
///
/// # Errors
/// One line.
pub async fn announce(
    client: &kube::Client,
    runtime: &dyn Runtime,
    cluster: &ClusterNetwork,
    name: &str,
    range: AddressRange,
) -> Result<(), String> {
    let kept = runtime.choose_network(Some(range), 0, cluster.service_range, &[]).await.map_err(|error| error.to_string())?;
    if kept.is_none() {
        return Ok(());
    }
    let nodes: Api<Node> = Api::all(client.clone());
    match patch::<Node>(&nodes, name, COMPONENT, &Patch::Merge(announcement(range))).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 422 => {
            let why = &status.message;
            Err(format!("Pods run in {range}, which is refused ({why}): it changes when none is left and the agent starts anew"))
        }
        Err(error) => Err(plain(&error)),
    }
}

fn announcement(range: AddressRange) -> serde_json::Value {
    json!({"spec": {"podCIDR": range.to_string(), "podCIDRs": [range.to_string()]}})
}

/// A number by which nodes begin to look in different places (FNV-1a, its bits mixed as MurmurHash does at the end).
fn salt(name: &str) -> u64 {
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
        let addresses = json!([{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": address}]);
        Arc::new(
            piecework_codec::from_value(
                json!({"metadata": {"name": name}, "spec": {"podCIDR": range}, "status": {"addresses": addresses}}),
            )
            .unwrap(),
        )
    }

    #[test]
    fn routes_lead_to_other_machines() {
        let nodes = [
            node("a", json!("10.4.0.0/22"), "192.0.2.1"),
            node("c", json!("10.4.8.0/22"), "192.0.2.3"),
            node("b", json!("10.4.4.0/22"), "192.0.2.2"),
            node("beside", json!("10.4.12.0/22"), "192.0.2.1"),
            node("new", Value::Null, "192.0.2.9"),
            node("server", json!("10.4.16.0/22"), "127.0.0.1"),
            node("six", json!("10.4.20.0/22"), "fd00::1"),
            node("twice", json!("10.4.8.0/22"), "192.0.2.4"),
            // What would draw other machines' traffic to whoever says it.
            node("neighbour", json!("192.0.2.10/32"), "192.0.2.5"),
            node("neighbours", json!("192.0.2.0/24"), "192.0.2.5"),
            node("own", json!("192.0.2.0/30"), "192.0.2.5"),
            node("server's", json!("198.51.100.0/28"), "192.0.2.5"),
            node("services", json!("10.96.0.0/22"), "192.0.2.5"),
            node("everything", json!("0.0.0.0/0"), "192.0.2.5"),
        ];
        let cluster = ClusterNetwork { api: "198.51.100.7:6443".parse().unwrap(), service_range: "10.96.0.0/16".parse().unwrap() };
        let routes = routes(&nodes, "a", "192.0.2.1".parse().unwrap(), Some(&cluster));
        let seen: Vec<String> = routes.iter().map(|route| format!("{} via {}", route.pods, route.gateway)).collect();
        assert_eq!(seen, ["10.4.4.0/22 via 192.0.2.2", "10.4.8.0/22 via 192.0.2.3"]);
    }

    #[test]
    fn nodes_begin_in_different_places() {
        let places: std::collections::BTreeSet<u64> = (0..100).map(|number| salt(&format!("node-{number}")) % 16_384).collect();
        assert!(places.len() > 95, "{}", places.len());
    }
}
