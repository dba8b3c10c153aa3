//! Ports of its machine that a Pod takes: the rule that the scheduler, which picks a node, and the node share.
//!
//! In: a Pod's spec. Out: its ports; whether two are in each other's way. Never: who has them.

use k8s_openapi::api::core::v1::PodSpec;

/// A port on every address.
const ANY_ADDRESS: &str = "0.0.0.0";

/// A port of the node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort {
    address: String,
    protocol: String,
    number: i32,
}

impl HostPort {
    /// Whether two Pods cannot have one each.
    pub fn collides_with(&self, other: &HostPort) -> bool {
        let meet = self.address == other.address || self.address == ANY_ADDRESS || other.address == ANY_ADDRESS;
        meet && self.protocol == other.protocol && self.number == other.number
    }
}

/// What the Pod takes for as long as it runs.
pub fn of(spec: &PodSpec) -> Vec<HostPort> {
    crate::pod::ports(spec)
        .filter_map(|port| {
            let of_network = || (spec.host_network == Some(true)).then_some(port.container_port);
            let number = port.host_port.filter(|port| *port > 0).or_else(of_network)?;
            let address = port.host_ip.clone().filter(|ip| !ip.is_empty()).unwrap_or_else(|| ANY_ADDRESS.to_owned());
            Some(HostPort { address, protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()), number })
        })
        .collect()
}
