//! What is delivered where: virtual addresses of Services, ports of the machine. Plain values, without a Kubernetes type.
//!
//! In: written by the node agent. Out: read by the runtime that puts them into the machine's packet filter.
//! Never: a name, an address that is still to be chosen; IPv6 (Pods have IPv4 addresses only).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{Ipv4Addr, SocketAddrV4},
    str::FromStr,
};

/// Longest prefix of a network that Pods can be in, in bits: one with two addresses beside its own and the broadcast address.
pub const LONGEST_POD_PREFIX: u8 = 30;

/// Transport protocols that have ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// As nftables and `/etc/protocols` write it.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

/// A contiguous range of addresses, `10.96.0.0/12`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRange {
    network: Ipv4Addr,
    prefix: u8,
}

impl AddressRange {
    pub const EVERYTHING: AddressRange = AddressRange { network: Ipv4Addr::UNSPECIFIED, prefix: 0 };

    /// The range that `address` is in; bits behind the prefix do not count. `None`: the prefix is longer than an address.
    pub fn new(address: Ipv4Addr, prefix: u8) -> Option<Self> {
        let range = AddressRange { network: address, prefix };
        (prefix <= 32).then(|| AddressRange { network: Ipv4Addr::from(u32::from(address) & range.mask()), prefix })
    }

    fn mask(&self) -> u32 {
        u32::MAX.checked_shl(32 - u32::from(self.prefix)).unwrap_or(0)
    }

    /// First address and mask, as numbers.
    pub fn bits(&self) -> (u32, u32) {
        (u32::from(self.network), self.mask())
    }

    pub fn contains(&self, address: Ipv4Addr) -> bool {
        u32::from(address) & self.mask() == u32::from(self.network)
    }

    pub fn prefix(&self) -> u8 {
        self.prefix
    }

    /// Whether some address is in both.
    pub fn overlaps(&self, other: AddressRange) -> bool {
        let mask = self.mask() & other.mask();
        u32::from(self.network) & mask == u32::from(other.network) & mask
    }

    /// The `number`th address, counted from the network's own, which is 0. `None`: it is outside.
    pub fn address(&self, number: u32) -> Option<Ipv4Addr> {
        (number & self.mask() == 0).then(|| Ipv4Addr::from(u32::from(self.network) | number))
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
    #[error("{0:?} is not a range of IPv4 addresses: write 10.96.0.0/12")]
    Syntax(String),
    /// The address is not the first one of its range.
    #[error("{input} has bits behind its prefix: did you mean {range}?")]
    HostBitsSet { input: String, range: AddressRange },
}

impl FromStr for AddressRange {
    type Err = ParseAddressRangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || ParseAddressRangeError::Syntax(text.into());
        let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
        let (address, prefix): (Ipv4Addr, u8) = (address.parse().map_err(|_| invalid())?, prefix.parse().map_err(|_| invalid())?);
        let range = AddressRange::new(address, prefix).ok_or_else(invalid)?;
        if range.network == address { Ok(range) } else { Err(ParseAddressRangeError::HostBitsSet { input: text.into(), range }) }
    }
}

/// The Pods' network of one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodNetwork {
    /// The machine's own address in it.
    pub gateway: Ipv4Addr,
    /// Addresses of Pods.
    pub range: AddressRange,
}

/// Where a Pod can connect to without anything being there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Virtual {
    pub address: Ipv4Addr,
    pub protocol: Protocol,
    pub port: u16,
}

/// Who answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// Each new connection goes to one of these by chance; without any it is refused.
    pub endpoints: Vec<SocketAddrV4>,
    /// A client that comes back within so many seconds meets the same endpoint again, as long as that is in the list.
    pub sticky_seconds: Option<u32>,
}

/// Whose connections to a Service meet endpoints of this machine only. Without any there, they get no answer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OnlyHere {
    /// Those of the Service's endpoints that are on this machine.
    pub endpoints: Vec<SocketAddrV4>,
    /// What Pods send to the Service's address.
    pub from_pods: bool,
    /// What comes to its node port from outside, but for this machine itself and its Pods. It keeps its sender's address.
    pub from_outside: bool,
}

/// A port of the machine that leads to a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// `None`: every address of the machine, except those of its loopback.
    pub address: Option<Ipv4Addr>,
    pub protocol: Protocol,
    pub port: u16,
}

/// Everything that is to be delivered on one machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// What Pods send into this range and no service takes is refused, rather than sent out of the machine.
    pub virtual_range: Option<AddressRange>,
    /// For connections from Pods only: the machine's own and others' are left alone, unless they come to one of `node_ports`.
    pub services: BTreeMap<Virtual, Delivery>,
    /// The `services` that are also reachable from the host's network, for `hostNetwork` Pods.
    pub from_host: BTreeSet<Virtual>,
    /// Of some of `services`, and their node ports.
    pub only_here: BTreeMap<Virtual, OnlyHere>,
    /// For connections from anywhere to an address of the machine.
    pub host_ports: BTreeMap<HostPort, SocketAddrV4>,
    /// Ports that every address of the machine has, except those of its loopback, for one of `services` with endpoints.
    pub node_ports: BTreeMap<(Protocol, u16), Virtual>,
    /// Networks of Pods on other machines: what goes there keeps its Pod's address.
    pub pod_networks: BTreeSet<AddressRange>,
}

/// A way to Pods on another machine of the same network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodRoute {
    pub pods: AddressRange,
    /// The other machine.
    pub gateway: Ipv4Addr,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ranges() {
        let range: AddressRange = "10.96.0.0/12".parse().unwrap();
        assert_eq!(range.to_string(), "10.96.0.0/12");
        assert_eq!(range.address(1), Some(Ipv4Addr::new(10, 96, 0, 1)));
        assert_eq!(range.address(1 << 20), None);
        for (address, inside) in [([10, 96, 0, 0], true), ([10, 111, 255, 255], true), ([10, 112, 0, 0], false), ([11, 96, 0, 1], false)] {
            assert_eq!(range.contains(address.into()), inside, "{address:?}");
        }
        for (other, meets) in [("10.96.4.0/22", true), ("10.0.0.0/8", true), ("10.112.0.0/12", false), ("0.0.0.0/0", true)] {
            let other: AddressRange = other.parse().unwrap();
            assert_eq!((range.overlaps(other), other.overlaps(range)), (meets, meets), "{other}");
        }
        let all: AddressRange = "0.0.0.0/0".parse().unwrap();
        assert!(all.contains(Ipv4Addr::BROADCAST));
        for text in ["10.96.0.0", "10.96.0.0/33", "10.96.0.1/12", "x/12", "fd00::/8"] {
            assert!(text.parse::<AddressRange>().is_err(), "{text}");
        }
    }
}
