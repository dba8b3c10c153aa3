//! Generates the `nft -f` script for a [`PacketFilter`].
//!
//! A bridge table ties each veth to its addresses and makes Pods send everything through the host,
//! where an IPv4 table filters connections after DNAT. The script replaces the rules in one
//! transaction and keeps the chains, so the hooks stay registered throughout.

use std::{collections::BTreeMap, fmt::Display, net::Ipv4Addr};

use super::{link::derive_hardware_address, netlink::HardwareAddress};
use crate::{
    packet_filter::{AllowRule, PacketFilter, Peers, PortRange, RuleSet},
    state::directories::Directories,
};

/// A chain of the IPv4 table, to test for its presence.
pub const FORWARD_CHAIN: &str = "forward";

/// Returns a script that creates or updates both tables. `veths` has the host-side interface of
/// each address.
pub fn build_install_script(
    table: &str,
    directories: &Directories,
    veths: &BTreeMap<Ipv4Addr, String>,
    filter: &PacketFilter,
) -> String {
    build_bridge_table(table, directories, veths)
        + &build_ip_table(table, &directories.bridge(), filter)
}

/// Returns a script that deletes both tables if they exist.
pub fn build_remove_script(table: &str) -> String {
    ["bridge", "ip"]
        .map(|family| format!("add table {family} {table}\ndelete table {family} {table}\n"))
        .concat()
}

fn build_bridge_table(
    table: &str,
    directories: &Directories,
    veths: &BTreeMap<Ipv4Addr, String>,
) -> String {
    let prefix = directories.namespace_veth_prefix();
    let gateway = format_hardware_address(directories.bridge_address());
    let senders = format_set(veths.iter().map(|(address, veth)| {
        let hardware = format_hardware_address(derive_hardware_address(*address));
        format!("\"{veth}\" . {hardware} . {address}")
    }));
    let accepted = senders.map_or_else(String::new, |senders| {
        format!(
            r"ether type ip ether daddr {gateway} iifname . ether saddr . ip saddr {senders} accept
            ether type arp iifname . ether saddr . arp saddr ip {senders} iifname . arp saddr ether . arp saddr ip {senders} accept"
        )
    });
    // The priority is ahead of `br_netfilter`, so forged packets never reach connection tracking.
    format!(
        "add table bridge {table}
        flush table bridge {table}
        table bridge {table} {{
            chain from_pod {{
                {accepted}
                drop
            }}
            chain prerouting {{
                type filter hook prerouting priority -300; policy accept;
                iifname \"{prefix}*\" jump from_pod
            }}
            chain forward {{
                type filter hook forward priority -300; policy accept;
                iifname \"{prefix}*\" ether type arp drop
            }}
        }}\n"
    )
}

fn build_ip_table(table: &str, bridge: &str, filter: &PacketFilter) -> String {
    let egress = build_chain(&filter.egress, "saddr", "daddr");
    let ingress = build_chain(&filter.ingress, "daddr", "saddr");
    let drop_forged = format_set(filter.sandboxes.keys()).map_or_else(String::new, |local| {
        format!("iifname != \"{bridge}\" oifname \"{bridge}\" ip saddr {local} drop")
    });
    format!(
        "add table ip {table}
        flush table ip {table}
        table ip {table} {{
            chain pod_egress {{
                {egress}
            }}
            chain pod_ingress {{
                {ingress}
            }}
            chain input {{
                type filter hook input priority -10; policy accept;
                ct state established,related accept
                iifname \"{bridge}\" jump pod_egress
            }}
            chain {FORWARD_CHAIN} {{
                type filter hook forward priority -10; policy accept;
                {drop_forged}
                ct state established,related accept
                iifname \"{bridge}\" jump pod_egress
                oifname \"{bridge}\" jump pod_ingress
            }}
        }}\n"
    )
}

/// Returns rules that drop what `set` does not allow. `local` and `peer` name IP header fields.
fn build_chain(set: &RuleSet, local: &str, peer: &str) -> String {
    let hairpin = format_set(set.isolated.iter().map(|address| format!("{address} . {address}")));
    let (Some(isolated), Some(hairpin)) = (format_set(&set.isolated), hairpin) else {
        return String::new();
    };
    let rules: String =
        set.rules.iter().filter_map(|rule| format_rule(rule, local, peer)).collect();
    format!("ip {local} != {isolated} return\nip saddr . ip daddr {hairpin} return\n{rules}drop")
}

/// Returns `None` if the rule matches nothing.
fn format_rule(rule: &AllowRule, local: &str, peer: &str) -> Option<String> {
    let pods = format_set(&rule.pods)?;
    let peers = match &rule.peers {
        Peers::Addresses(addresses) => format!("ip {peer} {}", format_set(addresses)?),
        Peers::Block { range, except } => match format_set(except) {
            Some(except) => format!("ip {peer} {range} ip {peer} != {except}"),
            None => format!("ip {peer} {range}"),
        },
        Peers::Service(service) => format!(
            "ct original ip daddr {} meta l4proto {} ct original proto-dst {}",
            service.address,
            service.protocol.name(),
            service.port
        ),
    };
    let ports = rule.ports.map_or_else(String::new, |PortRange { protocol, first, last }| {
        let ports = if first == last { first.to_string() } else { format!("{first}-{last}") };
        format!(" {} dport {ports}", protocol.name())
    });
    Some(format!("ip {local} {pods} {peers}{ports} return\n"))
}

/// Formats an anonymous set. Returns `None` for an empty one, which nft does not accept.
fn format_set(elements: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let elements: Vec<String> = elements.into_iter().map(|element| element.to_string()).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

fn format_hardware_address(address: HardwareAddress) -> String {
    address.map(|byte| format!("{byte:02x}")).join(":")
}
