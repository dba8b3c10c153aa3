//! Pod networking on the node: access to the API server, Services and DNS.
//!
//! The network is set up lazily, when a Pod or node port first needs it. Apart from load balancer
//! health checks, its listeners serve only local Pods and the host.

mod backlog;
mod dns;
mod health;
mod host_pods;
mod peer_limits;
mod plan;
pub(crate) mod policy;
pub(crate) mod prerequisites;
mod relay;
pub(crate) mod routes;
pub(crate) mod service_links;
mod services;
pub(crate) mod state;
pub(crate) mod sync;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use piecework_runtime::forwarding::AddressRange;

/// The cluster's DNS domain.
pub const DOMAIN: &str = "cluster.local";
/// Port of the Service `kubernetes`.
pub const API_SERVICE_PORT: u16 = 443;

/// The cluster DNS settings for Pods on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterDns {
    /// The cluster domain, such as `cluster.local`.
    pub domain: String,
    pub server: Ipv4Addr,
}

/// Cluster-wide network settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNetwork {
    /// The API server's address as seen from this host. An unspecified address (0.0.0.0) means that
    /// it listens on all local addresses.
    pub api: SocketAddr,
    /// The Service CIDR. Its first usable address belongs to the `kubernetes` Service.
    pub service_range: AddressRange,
    /// Whether the host opens node ports and host ports only on loopback.
    pub is_private: bool,
}

impl ClusterNetwork {
    /// The address of the Service `kubernetes`, by which Pods reach the API server.
    pub fn api_service(&self) -> Ipv4Addr {
        // A /32 range has no second address, so use its only one.
        let (first, _) = self.service_range.bits();
        self.service_range.address(1).unwrap_or(Ipv4Addr::from(first))
    }

    /// Returns the API server's address for processes in the host network.
    pub fn api_on_host(&self) -> SocketAddr {
        match self.api.ip() {
            address if !address.is_unspecified() => self.api,
            IpAddr::V4(_) => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), self.api.port()),
            IpAddr::V6(_) => SocketAddr::new(std::net::Ipv6Addr::LOCALHOST.into(), self.api.port()),
        }
    }
}

/// Returns `true` if `peer` is a local Pod or the host. Listeners on the bridge reject all other
/// peers.
fn is_local(peer: IpAddr, pods: AddressRange) -> bool {
    match peer {
        IpAddr::V4(address) if pods.contains(address) => true,
        // Binding succeeds only for the host's own addresses.
        address => std::net::UdpSocket::bind((address, 0)).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn api_service_uses_first_address() {
        let rows = [
            ("127.0.0.1:6443", "10.96.0.0/12", "10.96.0.1", "127.0.0.1:6443"),
            ("0.0.0.0:6443", "10.43.0.0/16", "10.43.0.1", "127.0.0.1:6443"),
            ("[::]:6443", "10.43.0.0/16", "10.43.0.1", "[::1]:6443"),
            ("192.0.2.7:443", "10.43.0.9/32", "10.43.0.9", "192.0.2.7:443"),
        ];
        for (api, range, service, on_host) in rows {
            let network = ClusterNetwork {
                api: api.parse().unwrap(),
                service_range: range.parse().unwrap(),
                is_private: false,
            };
            assert_eq!(
                (
                    network.api_service().to_string().as_str(),
                    network.api_on_host().to_string().as_str()
                ),
                (service, on_host)
            );
        }
    }

    #[test]
    fn only_local_pods_and_host_are_local() {
        let pods = "10.4.8.0/22".parse().unwrap();
        for (peer, local) in [
            ("10.4.9.7", true),
            ("127.0.0.1", true),
            ("10.4.12.1", false),
            ("198.51.100.77", false),
        ] {
            assert_eq!(is_local(peer.parse().unwrap(), pods), local, "{peer}");
        }
    }
}
