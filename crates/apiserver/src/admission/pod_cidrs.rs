//! No two nodes have addresses of Pods in common, and no machine has one, or routes to them would lead anywhere.
//!
//! In: a Node that says which addresses its Pods have, or where it is. Out: 422 when that meets another Node's, the API server's or a
//! Service's. Never: a choice (nodes choose, and choose again when they are refused).

use std::net::{IpAddr, SocketAddr};

use piecework_api::{
    cluster_ip, meta,
    status::{FieldError, Status},
};
use piecework_json::Value;

use super::Review;
use crate::{error::Outcome, identity::node_name, storage::lookup::all};

/// Whether it is IPv6, the first address, the bits that count.
type Range = (bool, u128, u32);

/// What nodes choose from: a network of 10.0.0.0/8 with a prefix of at least so many bits. People may give a Node any other.
const CHOICE: Range = (false, 10 << 120, 8);
const SHORTEST_CHOSEN_PREFIX: u32 = 22;

/// Whether the Node gets a network by this write, which then needs a turn. A new one may have `podCIDR` alone: defaults come later.
pub(super) fn asks(node: &Value, old: Option<&Value>) -> bool {
    let has_one = |node: &Value| node["spec"]["podCIDR"].is_string() || !ranges(node).is_empty();
    has_one(node) && old.is_none_or(|old| ranges(old) != ranges(node))
}

pub(super) async fn check(review: &Review<'_>, object: &Value) -> Outcome<()> {
    let changed = |part: &str, field: &str| review.old.is_none_or(|old| old[part][field] != object[part][field]);
    let wanted = if changed("spec", "podCIDRs") { ranges(object) } else { Vec::new() };
    let moved = if changed("status", "addresses") { addresses(object) } else { Vec::new() };
    if wanted.is_empty() && moved.is_empty() {
        return Ok(());
    }
    let refuse = |part: &str, field: &str, why: String| -> Outcome<()> {
        let error = FieldError::invalid(format!("{part}.{field}"), object[part][field].clone(), why);
        Err(Status::invalid(review.kind, meta::name(object), vec![error]).into())
    };
    let server = review.admission.cluster.advertise.parse().ok().map(|address: SocketAddr| only(address.ip()));
    if let Some(why) = wanted.iter().find_map(|range| fault(*range, node_name(review.by).is_some(), server)) {
        return refuse("spec", "podCIDRs", why.to_owned());
    }
    for other in
        all(&review.admission.storage, "v1", "Node", None).await?.iter().filter(|other| meta::name(&other.object) != meta::name(object))
    {
        let (taken, name) = (ranges(&other.object), meta::name(&other.object));
        if meet(&wanted, &taken) {
            return refuse("spec", "podCIDRs", format!("has addresses in common with those of node {name:?}"));
        }
        if meet(&wanted, &addresses(&other.object)) {
            return refuse("spec", "podCIDRs", format!("has the address of node {name:?}"));
        }
        if meet(&moved, &taken) {
            return refuse("status", "addresses", format!("has an address of the Pods of node {name:?}"));
        }
    }
    Ok(())
}

/// Why no node's Pods can have these addresses. `chosen`: by the node itself.
fn fault(range: Range, chosen: bool, server: Option<Range>) -> Option<&'static str> {
    if chosen && !(range.2 >= SHORTEST_CHOSEN_PREFIX && overlap(range, CHOICE)) {
        Some("is not a network that a node may choose: a /22 of 10.0.0.0/8, or a part of one")
    } else if parse(&cluster_ip::range()).is_some_and(|services| overlap(range, services)) {
        Some("has addresses of Services")
    } else if server.is_some_and(|server| overlap(range, server)) {
        Some("has the API server's address")
    } else {
        None
    }
}

fn ranges(node: &Value) -> Vec<Range> {
    node["spec"]["podCIDRs"].as_array().into_iter().flatten().filter_map(Value::as_str).filter_map(parse).collect()
}

/// Where the machine is.
fn addresses(node: &Value) -> Vec<Range> {
    let all = node["status"]["addresses"].as_array().into_iter().flatten();
    all.filter_map(|address| address["address"].as_str()?.parse().ok()).map(only).collect()
}

/// The range of one address.
fn only(address: IpAddr) -> Range {
    match address.to_canonical() {
        IpAddr::V4(address) => (false, u128::from(u32::from(address)) << 96, 32),
        IpAddr::V6(address) => (true, u128::from(address), 128),
    }
}

fn parse(text: &str) -> Option<Range> {
    let (address, prefix) = text.split_once('/')?;
    let prefix: u32 = prefix.parse().ok()?;
    match address.parse().ok()? {
        IpAddr::V4(address) => (prefix <= 32).then(|| (false, u128::from(u32::from(address)) << 96, prefix)),
        IpAddr::V6(address) => (prefix <= 128).then(|| (true, u128::from(address), prefix)),
    }
}

fn meet(some: &[Range], others: &[Range]) -> bool {
    some.iter().any(|range| others.iter().any(|other| overlap(*range, *other)))
}

fn overlap(one: Range, other: Range) -> bool {
    let mask = u128::MAX.checked_shl(128 - one.2.min(other.2)).unwrap_or(0);
    one.0 == other.0 && one.1 & mask == other.1 & mask
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_in_common() {
        let rows = [
            ("10.4.0.0/22", "10.4.4.0/22", false),
            ("10.4.0.0/22", "10.4.3.0/24", true),
            ("10.4.0.0/22", "10.0.0.0/8", true),
            ("0.0.0.0/0", "192.0.2.0/24", true),
            ("fd00::/64", "fd00::/64", true),
            ("fd00::/64", "fd00:0:0:1::/64", false),
            ("0.0.0.0/0", "::/0", false),
        ];
        for (one, other, common) in rows {
            let both = parse(one).zip(parse(other));
            assert_eq!(both.map(|(one, other)| overlap(one, other)), Some(common), "{one} {other}");
        }
    }

    #[test]
    fn nodes_choose_from_one_range_and_nobody_takes_the_clusters_addresses() {
        let server = parse("172.16.0.1/32");
        // The range, whether a node and an administrator may have it.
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
            let fine = |chosen| parse(range).is_some_and(|range| fault(range, chosen, server).is_none());
            assert_eq!((fine(true), fine(false)), (node, administrator), "{range}");
        }
    }
}
