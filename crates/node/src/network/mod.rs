//! How the Pods of this node reach the API server, Services and names.
//!
//! In: where the API server is, the range of Services' addresses. Out: variables, addresses and rules for Pods.
//! Never: anything before the first Pod with a network of its own, or a node port, needs it; a listener that answers other machines, except
//! load balancers (`health`).

mod dns;
mod health;
mod host_pods;
mod peer_limits;
mod plan;
pub(crate) mod prerequisites;
mod relay;
pub(crate) mod routes;
pub(crate) mod service_links;
mod services;
pub(crate) mod state;
pub(crate) mod sync;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use piecework_runtime::forwarding::AddressRange;

/// Zone of the cluster's names.
pub const DOMAIN: &str = "cluster.local";
/// Port of the Service `kubernetes`.
pub const API_SERVICE_PORT: u16 = 443;

/// The cluster's names, as one node serves them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterDns {
    /// `cluster.local`.
    pub domain: String,
    pub server: Ipv4Addr,
}

/// What one node needs to know of the cluster's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNetwork {
    /// Where the API server answers, seen from this machine. An unspecified address (0.0.0.0) stands for every one of this machine's.
    pub api: SocketAddr,
    /// Addresses of Services; the first is that of the Service `kubernetes`.
    pub service_range: AddressRange,
}

impl ClusterNetwork {
    /// The address of the Service `kubernetes`, by which Pods reach the API server.
    pub fn api_service(&self) -> Ipv4Addr {
        // Only a range of one address has no second; then the range itself is the Service.
        let (first, _) = self.service_range.bits();
        self.service_range.address(1).unwrap_or(Ipv4Addr::from(first))
    }

    /// The API server as processes in the host's network reach it.
    pub fn api_on_host(&self) -> SocketAddr {
        match self.api.ip() {
            address if !address.is_unspecified() => self.api,
            IpAddr::V4(_) => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), self.api.port()),
            IpAddr::V6(_) => SocketAddr::new(std::net::Ipv6Addr::LOCALHOST.into(), self.api.port()),
        }
    }
}

/// Whether a peer is a Pod of this machine or the machine itself: everybody else is turned away from what listens on the bridge's address.
fn is_local(peer: IpAddr, pods: AddressRange) -> bool {
    match peer {
        IpAddr::V4(address) if pods.contains(address) => true,
        // Only an own address can be bound.
        address => std::net::UdpSocket::bind((address, 0)).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_api_server_has_the_first_service_address() {
        let rows = [
            ("127.0.0.1:6443", "10.96.0.0/12", "10.96.0.1", "127.0.0.1:6443"),
            ("0.0.0.0:6443", "10.43.0.0/16", "10.43.0.1", "127.0.0.1:6443"),
            ("[::]:6443", "10.43.0.0/16", "10.43.0.1", "[::1]:6443"),
            ("192.0.2.7:443", "10.43.0.9/32", "10.43.0.9", "192.0.2.7:443"),
        ];
        for (api, range, service, on_host) in rows {
            let network = ClusterNetwork { api: api.parse().unwrap(), service_range: range.parse().unwrap() };
            assert_eq!((network.api_service().to_string().as_str(), network.api_on_host().to_string().as_str()), (service, on_host));
        }
    }

    #[test]
    fn only_pods_and_this_machine_are_local() {
        let pods = "10.4.8.0/22".parse().unwrap();
        for (peer, local) in [("10.4.9.7", true), ("127.0.0.1", true), ("10.4.12.1", false), ("198.51.100.77", false)] {
            assert_eq!(is_local(peer.parse().unwrap(), pods), local, "{peer}");
        }
    }
}
