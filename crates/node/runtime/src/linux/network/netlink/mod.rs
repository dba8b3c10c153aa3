//! Configures links, addresses and routes through rtnetlink.
//!
//! Requests are synchronous, so they work on a thread that has entered a Pod's network namespace.
//! Only the needed parts of a response are decoded: the full parser rejects a message if any of its
//! attributes has an unexpected layout, and layouts vary between kernel versions.

pub mod conntrack;
mod socket;

use std::{io, net::Ipv4Addr, os::fd::RawFd};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage as Request,
    address::{AddressAttribute, AddressMessage},
    link::{
        AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridgePort, InfoData, InfoKind,
        InfoPortData, InfoPortKind, InfoVeth, LinkAttribute, LinkFlags, LinkHeader, LinkInfo,
        LinkMessage,
    },
    route::{RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteType},
};

use self::socket::{NetlinkSocket, find_attribute, to_io_error};
use crate::{
    bridge_netns,
    forwarding::{AddressRange, PodRoute},
};

/// Marks the routes to other nodes' Pods. The number is unassigned in iproute2's `rt_protos`.
const POD_ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(112);

/// The size of `struct rtmsg`, which precedes the attributes of a route.
const ROUTE_HEADER_BYTES: usize = 12;

/// A MAC address.
pub type HardwareAddress = [u8; 6];

/// An rtnetlink connection to one network namespace, usable from any thread.
///
/// All methods return the kernel's errno if the socket fails or the request is rejected.
pub struct Netlink(NetlinkSocket);

impl Netlink {
    /// Connects to the network namespace of the Pod bridge.
    pub fn open() -> io::Result<Self> {
        bridge_netns::run(Self::open_here)
    }

    /// Connects to the calling thread's network namespace.
    pub fn open_here() -> io::Result<Self> {
        NetlinkSocket::open(None).map(Netlink)
    }

    /// Returns the index of a link, or `None` if it does not exist.
    pub fn find_link_index(&mut self, name: &str) -> io::Result<Option<u32>> {
        let responses = ignore_errno(
            libc::ENODEV,
            self.0.request(Request::GetLink(build_link_by_name(name, [])), 0),
        )?;
        responses
            .last()
            .map(|link| LinkHeader::parse(link).map(|header| header.index).map_err(to_io_error))
            .transpose()
    }

    /// Creates a bridge unless it exists.
    pub fn add_bridge(&mut self, name: &str, address: HardwareAddress) -> io::Result<()> {
        let info = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]);
        let bridge = build_link_by_name(name, [LinkAttribute::Address(address.into()), info]);
        ignore_errno(libc::EEXIST, self.create(Request::NewLink(bridge)))
    }

    /// Creates a veth pair: `outer` up and on `bridge`, `inner` with `address` in
    /// `inner_namespace`.
    ///
    /// This is a single request because each one takes the host-wide RTNL lock.
    pub fn add_veth_pair(
        &mut self,
        outer: &str,
        bridge: u32,
        inner: &str,
        address: HardwareAddress,
        inner_namespace: RawFd,
    ) -> io::Result<()> {
        // By default the kernel creates queues for every CPU, then removes all but one and waits
        // for an RCU grace period.
        let queues = [LinkAttribute::NumTxQueues(1), LinkAttribute::NumRxQueues(1)];
        let mut peer = build_link_by_name(
            inner,
            [LinkAttribute::Address(address.into()), LinkAttribute::NetNsFd(inner_namespace)],
        );
        peer.attributes.extend(queues.clone());
        let info = vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
        ];
        let mut link = build_link_by_name(
            outer,
            [LinkAttribute::Controller(bridge), LinkAttribute::LinkInfo(info)],
        );
        link.attributes.extend(queues);
        self.create(Request::NewLink(with_up_flag(link)))
    }

    /// Lets the bridge send packets back through the port on which they arrived.
    ///
    /// The equivalent sysfs file is avoided because its writers spin on the RTNL lock.
    pub fn enable_hairpin(&mut self, name: &str) -> io::Result<()> {
        let port = InfoPortData::BridgePort(vec![InfoBridgePort::HairpinMode(true)]);
        let info = LinkAttribute::LinkInfo(vec![
            LinkInfo::PortKind(InfoPortKind::Bridge),
            LinkInfo::PortData(port),
        ]);
        self.execute(Request::NewLink(with_up_flag(build_link_by_name(name, [info]))))
    }

    /// Adds a link to a bridge and brings it up.
    pub fn attach_to_bridge(&mut self, name: &str, bridge: u32) -> io::Result<()> {
        self.execute(Request::NewLink(with_up_flag(build_link_by_name(
            name,
            [LinkAttribute::Controller(bridge)],
        ))))
    }

    /// Brings a link up.
    pub fn set_up(&mut self, index: u32) -> io::Result<()> {
        self.execute(Request::NewLink(with_up_flag(build_link_by_index(index, []))))
    }

    /// Stops the kernel from generating and announcing an IPv6 address. The link must not have a
    /// carrier yet.
    pub fn disable_ipv6_link_local(&mut self, name: &str) -> io::Result<()> {
        let ipv6 = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        self.execute(Request::NewLink(build_link_by_name(
            name,
            [LinkAttribute::AfSpecUnspec(vec![ipv6])],
        )))
    }

    /// Deletes the named link and its veth peer, if it exists.
    pub fn delete(&mut self, name: &str) -> io::Result<()> {
        ignore_errno(libc::ENODEV, self.execute(Request::DelLink(build_link_by_name(name, []))))
    }

    /// Deletes the link with this index and its veth peer, if it exists.
    pub fn delete_by_index(&mut self, index: u32) -> io::Result<()> {
        ignore_errno(libc::ENODEV, self.execute(Request::DelLink(build_link_by_index(index, []))))
    }

    /// Adds an address to a link unless it is already assigned.
    pub fn add_address(&mut self, index: u32, address: Ipv4Addr, prefix: u8) -> io::Result<()> {
        let broadcast = Ipv4Addr::from(
            u32::from(address) | u32::MAX.checked_shr(u32::from(prefix)).unwrap_or(0),
        );
        let mut message = build_address(index, address, prefix);
        message.attributes.extend([
            AddressAttribute::Address(address.into()),
            AddressAttribute::Broadcast(broadcast),
        ]);
        ignore_errno(libc::EEXIST, self.create(Request::NewAddress(message)))
    }

    /// Routes `destination` through `gateway`, which need not be in a subnet of link `index`.
    pub fn add_onlink_route(
        &mut self,
        index: u32,
        destination: AddressRange,
        gateway: Ipv4Addr,
    ) -> io::Result<()> {
        let mut message = build_route(destination, gateway, RouteProtocol::Boot);
        message.header.flags = RouteFlags::OnLink;
        message.attributes.push(RouteAttribute::Oif(index));
        ignore_errno(libc::EEXIST, self.create(Request::NewRoute(message)))
    }

    /// Adds a route to another node's Pods, unless that destination already has one.
    pub fn add_route(&mut self, route: PodRoute) -> io::Result<()> {
        ignore_errno(
            libc::EEXIST,
            self.create(Request::NewRoute(build_route(
                route.pods,
                route.gateway,
                POD_ROUTE_PROTOCOL,
            ))),
        )
    }

    /// Deletes a route created by [`Self::add_route`], if it exists.
    pub fn delete_route(&mut self, route: PodRoute) -> io::Result<()> {
        ignore_errno(
            libc::ESRCH,
            self.execute(Request::DelRoute(build_route(
                route.pods,
                route.gateway,
                POD_ROUTE_PROTOCOL,
            ))),
        )
    }

    /// Lists the routes created by [`Self::add_route`], including those of earlier processes.
    pub fn list_routes(&mut self) -> io::Result<Vec<PodRoute>> {
        let mut filter = RouteMessage::default();
        filter.header.address_family = AddressFamily::Inet;
        let responses = self.0.request(Request::GetRoute(filter), NLM_F_DUMP)?;
        Ok(responses.iter().filter_map(|route| parse_pod_route(route)).collect())
    }

    fn create(&mut self, request: Request) -> io::Result<()> {
        self.0.request(request, NLM_F_CREATE | NLM_F_EXCL).map(drop)
    }

    fn execute(&mut self, request: Request) -> io::Result<()> {
        self.0.request(request, 0).map(drop)
    }
}

fn ignore_errno<T: Default>(errno: i32, result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.raw_os_error() == Some(errno) => Ok(T::default()),
        result => result,
    }
}

fn build_link_by_index(
    index: u32,
    attributes: impl IntoIterator<Item = LinkAttribute>,
) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes.extend(attributes);
    message
}

fn build_link_by_name(
    name: &str,
    attributes: impl IntoIterator<Item = LinkAttribute>,
) -> LinkMessage {
    build_link_by_index(0, [LinkAttribute::IfName(name.into())].into_iter().chain(attributes))
}

fn with_up_flag(mut message: LinkMessage) -> LinkMessage {
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    message
}

fn build_address(index: u32, address: Ipv4Addr, prefix: u8) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = prefix;
    message.header.index = index;
    message.attributes.push(AddressAttribute::Local(address.into()));
    message
}

fn build_route(
    destination: AddressRange,
    gateway: Ipv4Addr,
    protocol: RouteProtocol,
) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = AddressFamily::Inet;
    message.header.destination_prefix_length = destination.prefix();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = protocol;
    message.header.kind = RouteType::Unicast;
    let network = Ipv4Addr::from(destination.bits().0);
    message.attributes =
        vec![RouteAttribute::Destination(network.into()), RouteAttribute::Gateway(gateway.into())];
    message
}

fn parse_pod_route(payload: &[u8]) -> Option<PodRoute> {
    let header = RouteHeader::parse(payload).ok()?;
    if (header.address_family, header.table, header.protocol)
        != (AddressFamily::Inet, RouteHeader::RT_TABLE_MAIN, POD_ROUTE_PROTOCOL)
    {
        return None;
    }
    let attributes = payload.get(ROUTE_HEADER_BYTES..)?;
    let address =
        |kind| <[u8; 4]>::try_from(find_attribute(attributes, kind)?).ok().map(Ipv4Addr::from);
    let pods = AddressRange::new(address(libc::RTA_DST)?, header.destination_prefix_length)?;
    Some(PodRoute { pods, gateway: address(libc::RTA_GATEWAY)? })
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::{DefaultNla, Emitable};

    use super::*;

    #[test]
    fn parses_own_routes_despite_unexpected_attributes() {
        let route = PodRoute {
            pods: "10.244.3.0/24".parse().unwrap(),
            gateway: Ipv4Addr::new(192, 0, 2, 1),
        };
        for (protocol, expected) in [(POD_ROUTE_PROTOCOL, Some(route)), (RouteProtocol::Boot, None)]
        {
            let mut message = build_route(route.pods, route.gateway, protocol);
            message
                .attributes
                .insert(0, RouteAttribute::Other(DefaultNla::new(libc::RTA_CACHEINFO, vec![0; 3])));
            let mut payload = Vec::new();
            message.emit(&mut payload).unwrap();
            assert_eq!(parse_pod_route(&payload), expected);
        }
    }
}
