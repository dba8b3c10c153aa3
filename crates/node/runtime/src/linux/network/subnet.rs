//! Chooses the Pod subnet and allocates addresses in it.
//!
//! The subnet is a /22 in 10.0.0.0/8 that avoids the Service range and, where possible, the host's
//! routes.

use std::{collections::BTreeSet, net::Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::forwarding::{AddressRange, PodNetwork};

/// The prefix length of new Pod networks. Its 1021 Pod addresses nearly fill a bridge's 1023 ports.
pub const PREFIX: u8 = 22;
/// The number of /22 networks in 10.0.0.0/8.
const CANDIDATES: u64 = 1 << (PREFIX - 8);
/// Routes with at least this prefix length are never overlapped.
const MIN_RESPECTED_PREFIX: u32 = 16;

/// The Pod subnet of one data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    pub network: Ipv4Addr,
    pub prefix: u8,
}

impl Subnet {
    /// Returns the first free subnet outside `reserved`, starting at an offset derived from `hash`.
    /// `routes` is the content of `/proc/net/route`.
    pub fn choose(hash: u64, routes: &str, reserved: &[AddressRange]) -> Option<Self> {
        let routes = parse_destinations(routes);
        // A VPN may route all of 10.0.0.0/8 or 0.0.0.0/1. Such ranges are sparsely used, so ignore
        // the widest routes until a subnet is free.
        (0..=MIN_RESPECTED_PREFIX).find_map(|min_prefix| {
            let respected =
                routes.iter().copied().filter(|(_, mask)| mask.count_ones() >= min_prefix);
            Self::find_first_free(
                hash,
                &respected.chain(reserved.iter().map(|range| range.bits())).collect::<Vec<_>>(),
            )
        })
    }

    /// Returns the interfaces in `routes`, the text of `/proc/net/route`, that lead to this subnet.
    pub fn list_interfaces(self, routes: &str) -> impl Iterator<Item = &str> {
        let destination = format!("{:08X}", u32::from_ne_bytes(self.network.octets()));
        let rows = routes.lines().filter_map(|line| line.split_once('\t'));
        rows.filter(move |(_, rest)| rest.starts_with(&destination)).map(|(name, _)| name)
    }

    /// Returns the first subnet that overlaps none of the `(network, mask)` pairs.
    fn find_first_free(hash: u64, taken: &[(u32, u32)]) -> Option<Self> {
        (0..CANDIDATES)
            .map(|step| {
                let number = (hash.wrapping_add(step) % CANDIDATES) as u32;
                Subnet {
                    network: Ipv4Addr::from(0x0a00_0000 | number << (32 - PREFIX)),
                    prefix: PREFIX,
                }
            })
            .find(|subnet| !taken.iter().any(|(network, mask)| subnet.overlaps(*network, *mask)))
    }

    /// Returns whether the subnet overlaps `range`.
    pub fn overlaps_range(&self, range: AddressRange) -> bool {
        let (network, mask) = range.bits();
        self.overlaps(network, mask)
    }

    /// Converts an address range.
    pub fn from_range(range: AddressRange) -> Self {
        Subnet { network: Ipv4Addr::from(range.bits().0), prefix: range.prefix() }
    }

    /// Returns the gateway and range, or `None` if the prefix is invalid.
    pub fn pod_network(&self) -> Option<PodNetwork> {
        Some(PodNetwork {
            gateway: self.gateway(),
            range: AddressRange::new(self.network, self.prefix)?,
        })
    }

    fn overlaps(&self, network: u32, mask: u32) -> bool {
        let shorter = mask & (u32::MAX << (32 - u32::from(self.prefix)));
        u32::from(self.network) & shorter == network & shorter
    }

    /// Returns the bridge's address.
    pub fn gateway(&self) -> Ipv4Addr {
        self.host(1)
    }

    fn host(&self, number: u32) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.network) | number)
    }

    /// Returns the number of Pod addresses, which excludes the network, gateway and broadcast
    /// addresses.
    pub fn capacity(&self) -> u32 {
        (1 << (32 - u32::from(self.prefix))) - 3
    }

    /// Returns the next free address, if any. Starting after `last` delays reuse.
    pub fn allocate(&self, used: &BTreeSet<Ipv4Addr>, last: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
        let first = last.map_or(0, |last| {
            u32::from(last).saturating_sub(u32::from(self.network) + 1) % self.capacity()
        });
        (0..self.capacity())
            .map(|step| self.host(2 + (first + step) % self.capacity()))
            .find(|address| !used.contains(address))
    }
}

/// Returns `(network, mask)` for each gateway and non-default route. The fields are hexadecimal in
/// network byte order.
fn parse_destinations(routes: &str) -> Vec<(u32, u32)> {
    routes
        .lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let number =
                |index: usize| u32::from_str_radix(fields.get(index)?, 16).ok().map(u32::from_be);
            Some([(number(1)?, number(7)?), (number(2)?, u32::MAX)])
        })
        .flatten()
        .filter(|(_, mask)| *mask != 0)
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const HEAD: &str =
        "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n";

    #[test]
    fn finds_the_interfaces_with_the_same_network() {
        let subnet = Subnet::from_range("10.200.4.0/22".parse().unwrap());
        let routes = "Iface\tDestination\neth0\t00000000\t0004C80A\npw1b\t0004C80A\t00000000\n";
        assert_eq!(Vec::from_iter(subnet.list_interfaces(routes)), ["pw1b"]);
    }

    #[test]
    fn free_networks_are_found() {
        let row = |destination: &str, mask: &str| {
            format!("eth0\t{destination}\t00000000\t0001\t0\t0\t0\t{mask}\t0\t0\t0\n")
        };
        let default = row("00000000", "00000000");
        let rows = [
            (0x0102, String::new(), Some("10.4.8.0")),
            (0x0102, default.clone(), Some("10.4.8.0")),
            (0x1_0102, default.clone(), Some("10.4.8.0")),
            // 10.4.9.0/24 and 10.4.15.128/25 are in use.
            (0x0102, row("0009040A", "00FFFFFF") + &row("800F040A", "80FFFFFF"), Some("10.4.16.0")),
            // 10.4.0.0/16 is in use.
            (0x0102, row("0000040A", "0000FFFF"), Some("10.5.0.0")),
            // Some kernels print the highest metrics as negative numbers.
            (0x0102, row("0000040A", "-1\t0000FFFF").replace("0\t-1", "-1"), Some("10.5.0.0")),
            // The search wraps around.
            (0x3fff, row("00FEFF0A", "00FFFFFF"), Some("10.0.0.0")),
            // A VPN routes 0.0.0.0/1 or 10.0.0.0/8, but 10.4.0.0/16 is still avoided.
            (0x0102, row("00000000", "00000080") + &row("0000040A", "0000FFFF"), Some("10.5.0.0")),
            (0x0102, row("0000000A", "000000FF") + &row("0000040A", "0000FFFF"), Some("10.5.0.0")),
            // The default gateway, 10.4.8.1, is inside the VPN's range.
            (
                0x0102,
                row("0000000A", "000000FF")
                    + &default.replacen("\t00000000\t0001", "\t0108040A\t0003", 1),
                Some("10.4.12.0"),
            ),
            (
                7,
                (0..=255).map(|second| row(&format!("0000{second:02X}0A"), "0000FFFF")).collect(),
                None,
            ),
            // 10.96.0.0/12 is reserved.
            (0x1800, String::new(), Some("10.112.0.0")),
            (0x1bff, String::new(), Some("10.112.0.0")),
        ];
        let reserved = ["10.96.0.0/12".parse().unwrap()];
        for (hash, routes, expected) in rows {
            let chosen = Subnet::choose(hash, &format!("{HEAD}{routes}"), &reserved);
            assert_eq!(
                chosen.map(|subnet| subnet.network.to_string()).as_deref(),
                expected,
                "{hash:x} {routes}"
            );
        }
    }

    #[test]
    fn allocates_addresses_round_robin() {
        for (prefix, last) in
            [(24, Ipv4Addr::new(10, 1, 4, 254)), (22, Ipv4Addr::new(10, 1, 7, 254))]
        {
            let subnet = Subnet { network: Ipv4Addr::new(10, 1, 4, 0), prefix };
            let address = |last| Ipv4Addr::new(10, 1, 4, last);
            let broadcast = Ipv4Addr::from(u32::from(last) + 1);
            let mut used = BTreeSet::new();
            assert_eq!(subnet.gateway(), address(1));
            assert_eq!(subnet.allocate(&used, None), Some(address(2)));
            assert_eq!(subnet.allocate(&used, Some(address(2))), Some(address(3)));
            assert_eq!(subnet.allocate(&used, Some(last)), Some(address(2)));
            let mut previous = None;
            for _ in 0..subnet.capacity() {
                let next = subnet.allocate(&used, previous).unwrap();
                assert!(used.insert(next) && next > subnet.gateway() && next < broadcast, "{next}");
                previous = Some(next);
            }
            assert_eq!((previous, subnet.allocate(&used, previous)), (Some(last), None));
            used.remove(&address(77));
            assert_eq!(subnet.allocate(&used, previous), Some(address(77)));
        }
    }
}
