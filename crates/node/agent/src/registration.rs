//! Node registration settings.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use k8s_openapi::api::core::v1::Taint;

use crate::limits::LEASE_SECONDS;

/// The agent's field manager and Event source. Clients filter on the kubelet's name.
pub(crate) const COMPONENT: &str = "kubelet";

/// The configurable properties of the Node.
#[derive(Debug, Clone, PartialEq)]
pub struct Registration {
    /// A stable, unique ID of the agent's data directory, used to detect two agents with the same
    /// node name. Empty disables the check.
    pub identity: String,
    /// The address at which the API server reaches the agent and other nodes reach its Pods. A
    /// loopback address means a single-host cluster.
    pub address: IpAddr,
    /// Port of the agent's server. 0 picks a free port.
    pub port: u16,
    pub labels: BTreeMap<String, String>,
    /// Applied only when the Node is created.
    pub taints: Vec<Taint>,
    /// Lease duration in seconds. The Lease is renewed four times per duration.
    pub lease_seconds: i32,
    /// Whether the cluster assigns `spec.podCIDR`, so that the agent must not choose one.
    pub wait_for_pod_cidr: bool,
}

impl Default for Registration {
    fn default() -> Self {
        Registration {
            identity: String::new(),
            address: Ipv4Addr::LOCALHOST.into(),
            port: 0,
            labels: BTreeMap::new(),
            taints: Vec::new(),
            lease_seconds: LEASE_SECONDS,
            wait_for_pod_cidr: false,
        }
    }
}
