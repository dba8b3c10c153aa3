//! Forwarding rules for Service IPs, node ports and host ports.
//!
//! The node agent builds these values and the runtime programs them into nftables. They contain
//! only resolved IPv4 addresses and no Kubernetes types.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{Ipv4Addr, SocketAddrV4},
    str::FromStr,
};

/// The longest prefix of a Pod network, in bits. It leaves two usable addresses.
pub const MAX_POD_PREFIX_LEN: u8 = 30;

/// Transport protocols that have ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Returns the name used by nftables and `/etc/protocols`.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

/// An IPv4 CIDR range, such as `10.96.0.0/12`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRange {
    network: Ipv4Addr,
    prefix: u8,
}

impl AddressRange {
    /// `0.0.0.0/0`.
    pub const ALL: AddressRange = AddressRange { network: Ipv4Addr::UNSPECIFIED, prefix: 0 };

    /// Creates the range containing `address`, clearing the host bits. Returns `None` if `prefix`
    /// exceeds 32.
    pub fn new(address: Ipv4Addr, prefix: u8) -> Option<Self> {
        let range = AddressRange { network: address, prefix };
        (prefix <= 32).then(|| AddressRange {
            network: Ipv4Addr::from(u32::from(address) & range.mask()),
            prefix,
        })
    }

    fn mask(&self) -> u32 {
        u32::MAX.checked_shl(32 - u32::from(self.prefix)).unwrap_or(0)
    }

    /// Returns the network address and the netmask as integers.
    pub fn bits(&self) -> (u32, u32) {
        (u32::from(self.network), self.mask())
    }

    /// Returns whether `address` is in the range.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        u32::from(address) & self.mask() == u32::from(self.network)
    }

    /// Returns the prefix length in bits.
    pub fn prefix(&self) -> u8 {
        self.prefix
    }

    /// Returns whether the ranges share an address.
    pub fn overlaps(&self, other: AddressRange) -> bool {
        let mask = self.mask() & other.mask();
        u32::from(self.network) & mask == u32::from(other.network) & mask
    }

    /// Returns the address at offset `index` from the network address, or `None` if it is out of
    /// range.
    pub fn address(&self, index: u32) -> Option<Ipv4Addr> {
        (index & self.mask() == 0).then(|| Ipv4Addr::from(u32::from(self.network) | index))
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.network, self.prefix)
    }
}

/// The reason why a string is not a valid [`AddressRange`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseAddressRangeError {
    /// The input is not in IPv4 CIDR notation.
    #[error("{0:?} is not an IPv4 CIDR range such as 10.96.0.0/12")]
    Syntax(String),
    /// The address is not the first one of its range.
    #[error("{input} has host bits set: did you mean {range}?")]
    HostBitsSet { input: String, range: AddressRange },
}

impl FromStr for AddressRange {
    type Err = ParseAddressRangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || ParseAddressRangeError::Syntax(text.into());
        let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
        let (address, prefix): (Ipv4Addr, u8) =
            (address.parse().map_err(|_| invalid())?, prefix.parse().map_err(|_| invalid())?);
        let range = AddressRange::new(address, prefix).ok_or_else(invalid)?;
        if range.network == address {
            Ok(range)
        } else {
            Err(ParseAddressRangeError::HostBitsSet { input: text.into(), range })
        }
    }
}

/// A node's Pod network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodNetwork {
    /// The host's address on this network.
    pub gateway: Ipv4Addr,
    /// The range that Pod IPs are allocated from.
    pub range: AddressRange,
}

/// The virtual IP, protocol and port of a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceAddress {
    pub address: Ipv4Addr,
    pub protocol: Protocol,
    pub port: u16,
}

/// The endpoints behind a Service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceBackends {
    /// Each new connection goes to a random endpoint. If there are none, it is rejected.
    pub endpoints: Vec<SocketAddrV4>,
    /// Session affinity timeout. A client that reconnects within it gets the same endpoint, if that
    /// still exists.
    pub affinity_seconds: Option<u32>,
}

/// The traffic of a Service that is restricted to node-local endpoints. It is dropped if there are
/// none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalTraffic {
    /// The Service's endpoints on this node.
    pub endpoints: Vec<SocketAddrV4>,
    /// Restricts traffic from Pods to the Service IP.
    pub from_pods: bool,
    /// Restricts node port traffic from outside this node and its Pods, and preserves its source
    /// address.
    pub from_outside: bool,
}

/// A host port that is forwarded to a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// `None` matches all non-loopback host addresses.
    pub address: Option<Ipv4Addr>,
    pub protocol: Protocol,
    pub port: u16,
}

/// The complete forwarding configuration of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// Limits `host_ports` and `node_ports` to Pods, and to the host's own connections to the
    /// bridge. It must not change while the rules are installed.
    pub is_private: bool,
    /// Pod traffic to this range that matches no Service is rejected instead of leaving the node.
    pub service_range: Option<AddressRange>,
    /// Applies to connections from Pods. Other connections match only through `from_host` or
    /// `node_ports`.
    pub services: BTreeMap<ServiceAddress, ServiceBackends>,
    /// The `services` that are also reachable from the host's network, for `hostNetwork` Pods.
    pub from_host: BTreeSet<ServiceAddress>,
    /// Local traffic policies of `services` and their node ports.
    pub local_traffic: BTreeMap<ServiceAddress, LocalTraffic>,
    /// Applies to connections from any source to a host address.
    pub host_ports: BTreeMap<HostPort, SocketAddrV4>,
    /// Maps ports on all non-loopback host addresses to `services` that have endpoints.
    pub node_ports: BTreeMap<(Protocol, u16), ServiceAddress>,
    /// The Pod networks of other nodes. Traffic to them is not masqueraded.
    pub pod_networks: BTreeSet<AddressRange>,
}

/// A route to the Pod network of another node on the same link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodRoute {
    /// The other node's Pod network.
    pub pods: AddressRange,
    /// The other node's address.
    pub gateway: Ipv4Addr,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_and_compares_ranges() {
        let range: AddressRange = "10.96.0.0/12".parse().unwrap();
        assert_eq!(range.to_string(), "10.96.0.0/12");
        assert_eq!(range.address(1), Some(Ipv4Addr::new(10, 96, 0, 1)));
        assert_eq!(range.address(1 << 20), None);
        for (address, inside) in [
            ([10, 96, 0, 0], true),
            ([10, 111, 255, 255], true),
            ([10, 112, 0, 0], false),
            ([11, 96, 0, 1], false),
        ] {
            assert_eq!(range.contains(address.into()), inside, "{address:?}");
        }
        for (other, overlaps) in [
            ("10.96.4.0/22", true),
            ("10.0.0.0/8", true),
            ("10.112.0.0/12", false),
            ("0.0.0.0/0", true),
        ] {
            let other: AddressRange = other.parse().unwrap();
            assert_eq!(
                (range.overlaps(other), other.overlaps(range)),
                (overlaps, overlaps),
                "{other}"
            );
        }
        let all: AddressRange = "0.0.0.0/0".parse().unwrap();
        assert!(all.contains(Ipv4Addr::BROADCAST));
        for text in ["10.96.0.0", "10.96.0.0/33", "10.96.0.1/12", "x/12", "fd00::/8"] {
            assert!(text.parse::<AddressRange>().is_err(), "{text}");
        }
    }
}
