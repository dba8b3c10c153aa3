//! Deletes the connection tracking entries of removed Service endpoints and Pods.
//!
//! NAT rules apply only to the first packet of a flow, so a client that keeps sending from one
//! port would otherwise never reach the Pod that replaced its endpoint.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use netlink_packet_core::{DefaultMessage, DefaultNla, NLA_F_NESTED, NLM_F_DUMP, Nla};
use rustix::net::netlink::NETFILTER;

use super::socket::{NetlinkSocket, find_attribute, to_io_error};
use crate::{
    bridge_netns,
    forwarding::{Forwarding, Protocol},
};

// From linux/netfilter/nfnetlink_conntrack.h. Message types include the subsystem.
const IPCTNL_MSG_CT_GET: u16 = 0x101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
/// The header of a request about IPv4 flows.
const NFGENMSG: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];

/// Deletes the translated UDP flows to endpoints that a Service has in `old` but not in `new`.
///
/// # Errors
/// The kernel has no conntrack netlink interface, or rejects a request.
pub fn delete_stale_flows(old: &Forwarding, new: &Forwarding) -> io::Result<()> {
    let mut removed = BTreeSet::new();
    for (service, backends) in
        old.services.iter().filter(|(service, _)| service.protocol == Protocol::Udp)
    {
        let remaining = new
            .services
            .get(service)
            .map(|backends| backends.endpoints.as_slice())
            .unwrap_or_default();
        removed.extend(
            backends.endpoints.iter().copied().filter(|endpoint| !remaining.contains(endpoint)),
        );
    }
    if removed.is_empty() {
        return Ok(());
    }
    delete_flows(|entry| find_stale_tuple(entry, &removed))
}

/// Deletes all flows from or to `addresses`, so that their next owners inherit no connections.
///
/// # Errors
/// The kernel has no conntrack netlink interface, or rejects a request.
pub fn delete_address_flows(addresses: &BTreeSet<Ipv4Addr>) -> io::Result<()> {
    if addresses.is_empty() {
        return Ok(());
    }
    delete_flows(|entry| {
        let attributes = entry.get(NFGENMSG.len()..)?;
        let original = find_attribute(attributes, CTA_TUPLE_ORIG)?;
        // The sources of the two directions are the real endpoints, regardless of NAT.
        [original, find_attribute(attributes, CTA_TUPLE_REPLY)?]
            .into_iter()
            .filter_map(|tuple| parse_address(tuple, CTA_IP_V4_SRC))
            .any(|source| addresses.contains(&source))
            .then_some(original)
    })
}

/// Deletes the entries for which `select` returns the original tuple.
fn delete_flows(select: impl Fn(&[u8]) -> Option<&[u8]>) -> io::Result<()> {
    let mut socket = bridge_netns::run(|| NetlinkSocket::open(Some(NETFILTER)))?;
    let list = DefaultMessage::new(IPCTNL_MSG_CT_GET, NFGENMSG.to_vec());
    for entry in socket.request(list, NLM_F_DUMP)? {
        let Some(tuple) = select(&entry) else { continue };
        let mut payload = NFGENMSG.to_vec();
        DefaultNla::new(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple.to_vec())
            .emit(&mut payload)
            .map_err(to_io_error)?;
        match socket.request(DefaultMessage::new(IPCTNL_MSG_CT_DELETE, payload), 0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the original tuple of an entry that was translated to a `removed` endpoint.
fn find_stale_tuple<'a>(entry: &'a [u8], removed: &BTreeSet<SocketAddrV4>) -> Option<&'a [u8]> {
    let attributes = entry.get(NFGENMSG.len()..)?;
    let original = find_attribute(attributes, CTA_TUPLE_ORIG)?;
    let destination = parse_udp_address(original, CTA_IP_V4_DST, CTA_PROTO_DST_PORT)?;
    let endpoint = parse_udp_address(
        find_attribute(attributes, CTA_TUPLE_REPLY)?,
        CTA_IP_V4_SRC,
        CTA_PROTO_SRC_PORT,
    )?;
    (destination != endpoint && removed.contains(&endpoint)).then_some(original)
}

fn parse_address(tuple: &[u8], kind: u16) -> Option<Ipv4Addr> {
    let octets = find_attribute(find_attribute(tuple, CTA_TUPLE_IP)?, kind)?;
    <[u8; 4]>::try_from(octets).ok().map(Ipv4Addr::from)
}

fn parse_udp_address(tuple: &[u8], address_kind: u16, port_kind: u16) -> Option<SocketAddrV4> {
    let transport = find_attribute(tuple, CTA_TUPLE_PROTO)?;
    let address = parse_address(tuple, address_kind)?;
    let port = u16::from_be_bytes(find_attribute(transport, port_kind)?.try_into().ok()?);
    (find_attribute(transport, CTA_PROTO_NUM)? == [libc::IPPROTO_UDP as u8])
        .then(|| SocketAddrV4::new(address, port))
}
