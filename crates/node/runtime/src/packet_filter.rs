//! The packet filter that enforces NetworkPolicies on a node (ADR 0045).
//!
//! The node agent builds these values and the runtime programs them into nftables. They contain
//! only resolved IPv4 addresses and no Kubernetes types.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use crate::{
    forwarding::{AddressRange, Protocol, ServiceAddress},
    host::programs::search_path,
};

/// The connections that a node's Pods may accept and open. Replies, connections from the node and
/// a Pod's connections to itself are always allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PacketFilter {
    /// Sandbox IDs by address. Only these sandboxes can send, each from its own address.
    pub sandboxes: BTreeMap<Ipv4Addr, String>,
    pub ingress: RuleSet,
    pub egress: RuleSet,
}

/// The rules for one direction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuleSet {
    /// The local Pods whose connections are dropped unless a rule allows them.
    pub isolated: BTreeSet<Ipv4Addr>,
    pub rules: BTreeSet<AllowRule>,
}

/// Allows connections between local Pods and their peers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AllowRule {
    pub pods: BTreeSet<Ipv4Addr>,
    pub peers: Peers,
    /// The destination ports after DNAT. `None` allows every port and protocol.
    pub ports: Option<PortRange>,
}

/// The other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peers {
    Addresses(BTreeSet<Ipv4Addr>),
    Block {
        range: AddressRange,
        except: Vec<AddressRange>,
    },
    /// A destination before DNAT, for the services that the agent provides on arbitrary ports.
    Service(ServiceAddress),
}

impl Peers {
    /// Every address.
    pub const ANY: Peers = Peers::Block { range: AddressRange::ALL, except: Vec::new() };

    /// Returns whether `address` is one of the peers.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        match self {
            Peers::Addresses(addresses) => addresses.contains(&address),
            Peers::Block { range, except } => {
                range.contains(address) && !except.iter().any(|range| range.contains(address))
            }
            Peers::Service(service) => service.address == address,
        }
    }
}

/// An inclusive range of ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    pub protocol: Protocol,
    pub first: u16,
    pub last: u16,
}

impl PortRange {
    /// Returns whether the port is in the range.
    pub fn contains(&self, protocol: Protocol, port: u16) -> bool {
        self.protocol == protocol && (self.first..=self.last).contains(&port)
    }
}

/// Why other runtimes cannot filter packets.
pub const NEEDS_BUILT_IN_RUNTIME: &str = "it does not use the built-in runtime and Pod network";
/// Why the built-in runtime cannot filter packets with CNI plugins.
pub const USES_CNI: &str = "it uses CNI plugins instead of the built-in Pod network";

/// Returns why the built-in runtime cannot filter packets on this host. Needs no privileges and
/// does not test the kernel.
pub fn find_unsupported_reason(uses_cni: bool) -> Option<&'static str> {
    if uses_cni {
        return Some(USES_CNI);
    }
    let has_nft = std::env::split_paths(&search_path()).any(|path| path.join("nft").is_file());
    (!has_nft).then_some("nft is not installed (package `nftables`)")
}
