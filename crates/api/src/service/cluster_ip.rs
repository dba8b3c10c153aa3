//! The addresses of Services.
//!
//! In: a Service, addresses in use. Out: a free address of the range. Never: a lookup; randomness (the caller brings it).

use piecework_json::Value;
use std::{collections::BTreeSet, net::Ipv4Addr};

/// First address of the range; the Service `default/kubernetes` has the one after it.
pub const RANGE_START: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 0);
/// Length of the range's prefix, in bits.
pub const RANGE_PREFIX: u8 = 16;
/// Addresses at the start of the range that are given only to those who ask for them (upstream's static band).
pub const STATIC_ADDRESSES: u32 = 256;
/// What a Service without an address of its own says.
pub const HEADLESS: &str = "None";

/// What is wrong with a `clusterIPs` beside an empty `clusterIP`.
pub const WITHOUT_SINGULAR: &str = "must be empty when `clusterIP` is not specified";

/// `10.96.0.0/16`.
pub fn range() -> String {
    format!("{RANGE_START}/{RANGE_PREFIX}")
}

/// How many addresses the range has; the first and the last are given to nobody.
const fn size() -> u32 {
    1 << (32 - RANGE_PREFIX as u32)
}

/// Whether somebody may have this address.
pub fn in_range(address: Ipv4Addr) -> bool {
    let offset = u32::from(address).wrapping_sub(u32::from(RANGE_START));
    offset > 0 && offset < size() - 1
}

/// The address of `default/kubernetes`.
pub fn of_api_server() -> Ipv4Addr {
    Ipv4Addr::from(u32::from(RANGE_START) + 1)
}

/// Addresses of these Services.
pub fn in_use<'a>(services: impl Iterator<Item = &'a Value>) -> BTreeSet<Ipv4Addr> {
    services.filter_map(|service| service["spec"]["clusterIP"].as_str()?.parse().ok()).collect()
}

/// Whether the Service should have an address and has none.
pub fn wanted(service: &Value) -> bool {
    let spec = &service["spec"];
    spec["type"] != "ExternalName" && spec["clusterIP"].as_str().unwrap_or_default().is_empty()
}

/// A free address, looked for from `random` on; first beyond the static band. None: all are taken.
pub fn free(used: &BTreeSet<Ipv4Addr>, random: u32) -> Option<Ipv4Addr> {
    let (first, last) = (STATIC_ADDRESSES, size() - 1);
    let dynamic = (0..last - first).map(|step| first + (random.wrapping_add(step)) % (last - first));
    dynamic.chain(1..first).map(|offset| Ipv4Addr::from(u32::from(RANGE_START) + offset)).find(|address| !used.contains(address))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn the_range_is_used_up_without_a_repetition() {
        let mut used = BTreeSet::new();
        for random in [0, 7, u32::MAX, 65_000] {
            let address = free(&used, random).unwrap();
            assert!(in_range(address) && used.insert(address), "{address}");
            assert!(u32::from(address) - u32::from(RANGE_START) >= STATIC_ADDRESSES);
        }
        used.extend((STATIC_ADDRESSES..size() - 1).map(|offset| Ipv4Addr::from(u32::from(RANGE_START) + offset)));
        assert_eq!(free(&used, 3), Some(of_api_server()), "the static band comes last");
        used.extend((1..STATIC_ADDRESSES).map(|offset| Ipv4Addr::from(u32::from(RANGE_START) + offset)));
        assert_eq!(free(&used, 3), None);
        for outside in ["10.96.0.0", "10.96.255.255", "10.97.0.1", "10.95.255.255"] {
            assert!(!in_range(outside.parse().unwrap()), "{outside}");
        }
    }

    #[test]
    fn who_wants_an_address() {
        for (spec, expected) in [
            (json!({}), true),
            (json!({"clusterIP": ""}), true),
            (json!({"clusterIP": "None"}), false),
            (json!({"type": "ExternalName"}), false),
        ] {
            assert_eq!(wanted(&json!({"spec": spec})), expected, "{spec}");
        }
        let services = [json!({"spec": {"clusterIP": "10.96.0.9"}}), json!({"spec": {"clusterIP": "None"}})];
        assert_eq!(in_use(services.iter()), BTreeSet::from(["10.96.0.9".parse().unwrap()]));
    }
}
