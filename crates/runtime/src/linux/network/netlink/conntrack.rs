//! Deletes the connection tracking entries of UDP flows whose Service endpoint is gone.
//!
//! NAT rules apply only to the first packet of a flow, so a client that keeps sending from one
//! port would otherwise never reach the Pod that replaced its endpoint.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use super::{HEADER_BYTES, NLA_F_NESTED, Netlink, Request};
use crate::{
    forwarding::{Forwarding, Protocol},
    pod_side,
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
const NFGENMSG: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];

/// Deletes the translated UDP flows to endpoints that a Service has in `old` but not in `new`.
///
/// # Errors
/// The kernel has no conntrack netlink interface, or rejects a request.
pub fn delete_stale_flows(old: &Forwarding, new: &Forwarding) -> io::Result<()> {
    let mut removed = BTreeSet::new();
    for (service, delivery) in old.services.iter().filter(|(service, _)| service.protocol == Protocol::Udp) {
        let kept = new.services.get(service).map(|delivery| delivery.endpoints.as_slice()).unwrap_or_default();
        removed.extend(delivery.endpoints.iter().copied().filter(|endpoint| !kept.contains(endpoint)));
    }
    if removed.is_empty() {
        return Ok(());
    }
    let open = || socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkNetFilter);
    let mut netlink = Netlink { socket: pod_side::on(|| open().map_err(io::Error::from))?, sequence: 0 };
    for entry in netlink.dump(Request::new(IPCTNL_MSG_CT_GET, libc::NLM_F_DUMP).bytes(&NFGENMSG))? {
        let Some(tuple) = find_stale_tuple(&entry, &removed) else { continue };
        match netlink.exchange(Request::new(IPCTNL_MSG_CT_DELETE, 0).bytes(&NFGENMSG).attribute(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the original tuple of an entry that was translated to a `removed` endpoint.
fn find_stale_tuple<'a>(entry: &'a [u8], removed: &BTreeSet<SocketAddrV4>) -> Option<&'a [u8]> {
    let attributes = entry.get(HEADER_BYTES + NFGENMSG.len()..)?;
    let original = find_attribute(attributes, CTA_TUPLE_ORIG)?;
    let destination = parse_udp_address(original, CTA_IP_V4_DST, CTA_PROTO_DST_PORT)?;
    let endpoint = parse_udp_address(find_attribute(attributes, CTA_TUPLE_REPLY)?, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?;
    (destination != endpoint && removed.contains(&endpoint)).then_some(original)
}

fn parse_udp_address(tuple: &[u8], address_kind: u16, port_kind: u16) -> Option<SocketAddrV4> {
    let transport = find_attribute(tuple, CTA_TUPLE_PROTO)?;
    let address: [u8; 4] = find_attribute(find_attribute(tuple, CTA_TUPLE_IP)?, address_kind)?.try_into().ok()?;
    let port = u16::from_be_bytes(find_attribute(transport, port_kind)?.try_into().ok()?);
    (find_attribute(transport, CTA_PROTO_NUM)? == [libc::IPPROTO_UDP as u8]).then(|| SocketAddrV4::new(Ipv4Addr::from(address), port))
}

fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let header = attributes.get(..4)?;
        let length = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let payload = attributes.get(4..length)?;
        if u16::from_ne_bytes([header[2], header[3]]) & !NLA_F_NESTED == kind {
            return Some(payload);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}
