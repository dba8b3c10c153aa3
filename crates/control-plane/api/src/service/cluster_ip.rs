//! Cluster IP allocation for Services. The caller supplies the addresses in use and the randomness.

use std::{collections::BTreeSet, net::Ipv4Addr};

use piecework_json::Value;

/// First address of the Service range. `default/kubernetes` has the next one.
pub const RANGE_START: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 0);
/// Length of the range's prefix, in bits.
pub const RANGE_PREFIX: u8 = 16;
/// Size of the static band at the start of the range, which is kept for explicit requests until the
/// rest is exhausted.
pub const STATIC_ADDRESSES: u32 = 256;
/// The `clusterIP` of a headless Service.
pub const HEADLESS: &str = "None";

/// Validation message for `clusterIPs` without `clusterIP`.
pub const MISSING_CLUSTER_IP_MESSAGE: &str = "must be empty when `clusterIP` is not specified";

/// Returns the Service range in CIDR notation.
pub fn format_range() -> String {
    format!("{RANGE_START}/{RANGE_PREFIX}")
}

/// Returns the size of the range, including the reserved first and last addresses.
const fn size() -> u32 {
    1 << (32 - RANGE_PREFIX as u32)
}

/// Returns true if the address can be assigned to a Service.
pub fn is_in_range(address: Ipv4Addr) -> bool {
    let offset = u32::from(address).wrapping_sub(u32::from(RANGE_START));
    offset > 0 && offset < size() - 1
}

/// Returns the address of `default/kubernetes`.
pub fn api_server_address() -> Ipv4Addr {
    Ipv4Addr::from(u32::from(RANGE_START) + 1)
}

/// Returns the cluster IPs of the given Services.
pub fn collect_used<'a>(services: impl Iterator<Item = &'a Value>) -> BTreeSet<Ipv4Addr> {
    services.filter_map(|service| service["spec"]["clusterIP"].as_str()?.parse().ok()).collect()
}

/// Returns true if the Service needs a cluster IP and has none.
pub fn needs_allocation(service: &Value) -> bool {
    let spec = &service["spec"];
    spec["type"] != "ExternalName" && spec["clusterIP"].as_str().unwrap_or_default().is_empty()
}

/// Finds an unused address, starting at a `random` offset and trying the static band last. Returns
/// `None` if the range is full.
pub fn find_free(used: &BTreeSet<Ipv4Addr>, random: u32) -> Option<Ipv4Addr> {
    let first = STATIC_ADDRESSES;
    let last = size() - 1;
    let dynamic =
        (0..last - first).map(|step| first + (random.wrapping_add(step)) % (last - first));
    dynamic
        .chain(1..first)
        .map(|offset| Ipv4Addr::from(u32::from(RANGE_START) + offset))
        .find(|address| !used.contains(address))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn allocates_unique_addresses_until_exhausted() {
        let mut used = BTreeSet::new();
        for random in [0, 7, u32::MAX, 65_000] {
            let address = find_free(&used, random).unwrap();
            assert!(is_in_range(address) && used.insert(address), "{address}");
            assert!(u32::from(address) - u32::from(RANGE_START) >= STATIC_ADDRESSES);
        }
        used.extend(
            (STATIC_ADDRESSES..size() - 1)
                .map(|offset| Ipv4Addr::from(u32::from(RANGE_START) + offset)),
        );
        assert_eq!(find_free(&used, 3), Some(api_server_address()), "the static band comes last");
        used.extend(
            (1..STATIC_ADDRESSES).map(|offset| Ipv4Addr::from(u32::from(RANGE_START) + offset)),
        );
        assert_eq!(find_free(&used, 3), None);
        for outside in ["10.96.0.0", "10.96.255.255", "10.97.0.1", "10.95.255.255"] {
            assert!(!is_in_range(outside.parse().unwrap()), "{outside}");
        }
    }

    #[test]
    fn detects_services_needing_address() {
        for (spec, expected) in [
            (json!({}), true),
            (json!({"clusterIP": ""}), true),
            (json!({"clusterIP": "None"}), false),
            (json!({"type": "ExternalName"}), false),
        ] {
            assert_eq!(needs_allocation(&json!({"spec": spec})), expected, "{spec}");
        }
        let services =
            [json!({"spec": {"clusterIP": "10.96.0.9"}}), json!({"spec": {"clusterIP": "None"}})];
        assert_eq!(collect_used(services.iter()), BTreeSet::from(["10.96.0.9".parse().unwrap()]));
    }
}
