//! How a machine presents itself to the cluster.
//!
//! In: what its administrator says. Out: plain values. Never: a look at the machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Taint;

use crate::limits::LEASE_SECONDS;

/// The agent's field manager and Event source. Clients filter on the kubelet's name.
pub(crate) const COMPONENT: &str = "kubelet";

/// What a Node says of itself beside what its machine is.
#[derive(Debug, Clone, PartialEq)]
pub struct Registration {
    /// Of this agent's data and no other's, in all its lives: two agents of one name would run every Pod twice. Empty: nobody else has the
    /// name for sure.
    pub identity: String,
    /// Where the API server reaches the agent, and other machines its Pods. On loopback the machine is alone.
    pub address: IpAddr,
    /// Of the agent's server; 0: a free one.
    pub port: u16,
    pub labels: BTreeMap<String, String>,
    /// Of a new Node; later ones are the administrator's.
    pub taints: Vec<Taint>,
    /// How long the node may be silent until its Lease is old; it renews it four times as often.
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
