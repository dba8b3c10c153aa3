//! Host port conflict detection, shared by the scheduler and the node agent.

use k8s_openapi::api::core::v1::PodSpec;

/// The wildcard address.
const ANY_ADDRESS: &str = "0.0.0.0";

/// A port reserved on the node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort {
    address: String,
    protocol: String,
    number: i32,
}

impl HostPort {
    /// Returns true if the two ports cannot be used on the same node.
    pub fn collides_with(&self, other: &HostPort) -> bool {
        let addresses_overlap = self.address == other.address
            || self.address == ANY_ADDRESS
            || other.address == ANY_ADDRESS;
        addresses_overlap && self.protocol == other.protocol && self.number == other.number
    }
}

/// Returns the host ports that a Pod reserves while it runs.
pub fn from_spec(spec: &PodSpec) -> Vec<HostPort> {
    crate::pod::ports(spec)
        .filter_map(|port| {
            let host_network_port =
                || (spec.host_network == Some(true)).then_some(port.container_port);
            let number = port.host_port.filter(|port| *port > 0).or_else(host_network_port)?;
            let address = port
                .host_ip
                .clone()
                .filter(|ip| !ip.is_empty())
                .unwrap_or_else(|| ANY_ADDRESS.to_owned());
            Some(HostPort {
                address,
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
                number,
            })
        })
        .collect()
}
