//! Validates the Pod CIDRs and addresses of Nodes.
//!
//! To keep routes unambiguous, a Pod CIDR must not overlap another Node's Pod CIDR or address, the
//! API server's address or the Service range. Violations are rejected with 422. Nodes pick their
//! own CIDR and retry with another one when it is rejected.

use std::net::{IpAddr, SocketAddr};

use piecework_api::{
    cluster_ip, meta,
    status::{FieldError, Status},
};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{error::ApiResult, identity::node_name, storage::lookup::list_objects};

/// A CIDR as (is IPv6, left-aligned address, prefix length).
type Cidr = (bool, u128, u32);

/// The range that nodes pick their own CIDR from. Administrators may assign CIDRs outside it.
const SELF_ASSIGNABLE_RANGE: Cidr = (false, 10 << 120, 8);
const MIN_SELF_ASSIGNED_PREFIX: u32 = 22;

/// Returns whether this write assigns a Pod CIDR and must therefore be serialized. A new Node may
/// have only `podCIDR`, because defaulting runs later.
pub(super) fn assigns_cidr(node: &Value, old: Option<&Value>) -> bool {
    let has_cidr =
        |node: &Value| node["spec"]["podCIDR"].is_string() || !parse_pod_cidrs(node).is_empty();
    has_cidr(node) && old.is_none_or(|old| parse_pod_cidrs(old) != parse_pod_cidrs(node))
}

pub(super) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    let has_changed = |part: &str, field: &str| {
        review.old.is_none_or(|old| old[part][field] != object[part][field])
    };
    let new_ranges =
        if has_changed("spec", "podCIDRs") { parse_pod_cidrs(object) } else { Vec::new() };
    let new_addresses =
        if has_changed("status", "addresses") { parse_addresses(object) } else { Vec::new() };
    if new_ranges.is_empty() && new_addresses.is_empty() {
        return Ok(());
    }
    let reject = |part: &str, field: &str, reason: String| -> ApiResult<()> {
        let error =
            FieldError::invalid(format!("{part}.{field}"), object[part][field].clone(), reason);
        Err(Status::invalid(review.kind, meta::name(object), vec![error]).into())
    };
    let server = review
        .admission
        .cluster
        .advertise
        .parse()
        .ok()
        .map(|address: SocketAddr| to_host_range(address.ip()));
    if let Some(reason) = new_ranges
        .iter()
        .find_map(|range| check_range(*range, node_name(review.requester).is_some(), server))
    {
        return reject("spec", "podCIDRs", reason.to_owned());
    }
    for other in list_objects(&review.admission.storage, "v1", "Node", None)
        .await?
        .iter()
        .filter(|other| meta::name(&other.object) != meta::name(object))
    {
        let other_ranges = parse_pod_cidrs(&other.object);
        let name = meta::name(&other.object);
        if any_overlap(&new_ranges, &other_ranges) {
            return reject("spec", "podCIDRs", format!("overlaps the Pod CIDR of node {name:?}"));
        }
        if any_overlap(&new_ranges, &parse_addresses(&other.object)) {
            return reject("spec", "podCIDRs", format!("contains the address of node {name:?}"));
        }
        if any_overlap(&new_addresses, &other_ranges) {
            return reject(
                "status",
                "addresses",
                format!("contains an address in the Pod CIDR of node {name:?}"),
            );
        }
    }
    Ok(())
}

/// Returns why `range` cannot be a Pod CIDR, if it is invalid. `self_assigned` means that the node
/// picked it.
fn check_range(range: Cidr, self_assigned: bool, server: Option<Cidr>) -> Option<&'static str> {
    if self_assigned
        && !(range.2 >= MIN_SELF_ASSIGNED_PREFIX && overlaps(range, SELF_ASSIGNABLE_RANGE))
    {
        Some("must be a /22 or smaller subnet of 10.0.0.0/8 when set by a node")
    } else if parse_cidr(&cluster_ip::format_range())
        .is_some_and(|services| overlaps(range, services))
    {
        Some("overlaps the Service CIDR")
    } else if server.is_some_and(|server| overlaps(range, server)) {
        Some("contains the API server's address")
    } else {
        None
    }
}

fn parse_pod_cidrs(node: &Value) -> Vec<Cidr> {
    node["spec"]["podCIDRs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .filter_map(parse_cidr)
        .collect()
}

/// Returns the Node's host addresses.
fn parse_addresses(node: &Value) -> Vec<Cidr> {
    let addresses = node["status"]["addresses"].as_array().into_iter().flatten();
    addresses
        .filter_map(|address| address["address"].as_str()?.parse().ok())
        .map(to_host_range)
        .collect()
}

/// Returns the range that contains only `address`.
fn to_host_range(address: IpAddr) -> Cidr {
    match address.to_canonical() {
        IpAddr::V4(address) => (false, u128::from(u32::from(address)) << 96, 32),
        IpAddr::V6(address) => (true, u128::from(address), 128),
    }
}

fn parse_cidr(text: &str) -> Option<Cidr> {
    let (address, prefix) = text.split_once('/')?;
    let prefix: u32 = prefix.parse().ok()?;
    match address.parse().ok()? {
        IpAddr::V4(address) => {
            (prefix <= 32).then(|| (false, u128::from(u32::from(address)) << 96, prefix))
        }
        IpAddr::V6(address) => (prefix <= 128).then(|| (true, u128::from(address), prefix)),
    }
}

fn any_overlap(candidates: &[Cidr], others: &[Cidr]) -> bool {
    candidates.iter().any(|range| others.iter().any(|other| overlaps(*range, *other)))
}

fn overlaps(first: Cidr, second: Cidr) -> bool {
    let mask = u128::MAX.checked_shl(128 - first.2.min(second.2)).unwrap_or(0);
    first.0 == second.0 && first.1 & mask == second.1 & mask
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_overlapping_ranges() {
        let rows = [
            ("10.4.0.0/22", "10.4.4.0/22", false),
            ("10.4.0.0/22", "10.4.3.0/24", true),
            ("10.4.0.0/22", "10.0.0.0/8", true),
            ("0.0.0.0/0", "192.0.2.0/24", true),
            ("fd00::/64", "fd00::/64", true),
            ("fd00::/64", "fd00:0:0:1::/64", false),
            ("0.0.0.0/0", "::/0", false),
        ];
        for (first, second, expected) in rows {
            let both = parse_cidr(first).zip(parse_cidr(second));
            assert_eq!(
                both.map(|(first, second)| overlaps(first, second)),
                Some(expected),
                "{first} {second}"
            );
        }
    }

    #[test]
    fn restricts_self_assigned_and_reserved_ranges() {
        let server = parse_cidr("172.16.0.1/32");
        // (range, allowed for a node, allowed for an administrator)
        let rows = [
            ("10.4.0.0/22", true, true),
            ("10.4.0.0/24", true, true),
            ("10.4.0.0/21", false, true),
            ("172.20.0.0/22", false, true),
            ("192.0.2.10/32", false, true),
            ("fd00::/64", false, true),
            ("10.96.4.0/22", false, false),
            ("10.0.0.0/8", false, false),
            ("172.16.0.0/24", false, false),
        ];
        for (range, node, administrator) in rows {
            let is_allowed = |self_assigned| {
                parse_cidr(range)
                    .is_some_and(|range| check_range(range, self_assigned, server).is_none())
            };
            assert_eq!((is_allowed(true), is_allowed(false)), (node, administrator), "{range}");
        }
    }
}
