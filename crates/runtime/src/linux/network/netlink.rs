//! The few rtnetlink requests that Pod networking needs, written by hand: synchronous, usable on any thread and so in any network
//! namespace.
//!
//! In: interface names, addresses. Out: requests acknowledged by the kernel.
//! Never: keeps state; a socket belongs to the namespace that it was opened in.

pub mod conntrack;

use std::{
    io,
    net::Ipv4Addr,
    os::fd::{AsRawFd, OwnedFd, RawFd},
};

use nix::{
    errno::Errno,
    sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket},
};

use crate::{
    forwarding::{AddressRange, PodRoute},
    pod_side,
};

/// Bytes for one answer; acknowledgements and single links are far smaller.
const ANSWER_BYTES: usize = 32 * 1024;

const IFLA_IFNAME: u16 = libc::IFLA_IFNAME;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_INFO_SLAVE_KIND: u16 = 4;
const IFLA_INFO_SLAVE_DATA: u16 = 5;
const IFLA_BRPORT_MODE: u16 = 4;
const IFLA_INET6_ADDR_GEN_MODE: u16 = 8;
const IN6_ADDR_GEN_MODE_NONE: u8 = 1;
const VETH_INFO_PEER: u16 = 1;
/// The next hop is to be reached on the link, although no route says so.
const RTNH_F_ONLINK: u32 = 4;
/// Who made a route, by which ours are told from others' (a number that iproute2's rt_protos does not name).
const ROUTE_PROTOCOL: u8 = 112;
const NLA_F_NESTED: u16 = 0x8000;
const HEADER_BYTES: usize = 16;

/// Of an interface, in the order of transmission.
pub type HardwareAddress = [u8; 6];

/// A netlink socket in one network namespace, whichever its user is in.
pub struct Netlink {
    socket: OwnedFd,
    sequence: u32,
}

/// A message under construction.
struct Request(Vec<u8>);

impl Request {
    fn new(kind: u16, flags: i32) -> Self {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        bytes[6..8].copy_from_slice(&((flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16).to_ne_bytes());
        Request(bytes)
    }

    /// `struct ifinfomsg`; `up` sets the interface up.
    fn link(mut self, index: u32, up: bool) -> Self {
        let flags = if up { libc::IFF_UP as u32 } else { 0 };
        self.0.extend([0; 4]);
        self.0.extend(index.to_ne_bytes());
        self.0.extend(flags.to_ne_bytes());
        self.0.extend(flags.to_ne_bytes());
        self
    }

    fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend(bytes);
        self
    }

    fn attribute(mut self, kind: u16, payload: &[u8]) -> Self {
        self.0.extend(((4 + payload.len()) as u16).to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(payload);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    fn name(self, name: &str) -> Self {
        self.attribute(IFLA_IFNAME, &[name.as_bytes(), &[0]].concat())
    }

    /// `struct rtmsg` and what belongs to it.
    fn route(self, route: PodRoute) -> Self {
        let mut head = vec![
            libc::AF_INET as u8,
            route.pods.prefix(),
            0,
            0,
            libc::RT_TABLE_MAIN,
            ROUTE_PROTOCOL,
            libc::RT_SCOPE_UNIVERSE,
            libc::RTN_UNICAST,
        ];
        head.extend(0u32.to_ne_bytes());
        self.bytes(&head).attribute(libc::RTA_DST, &route.pods.bits().0.to_be_bytes()).attribute(libc::RTA_GATEWAY, &route.gateway.octets())
    }

    fn nested(mut self, kind: u16, inside: impl FnOnce(Request) -> Request) -> Self {
        let start = self.0.len();
        self.0.extend([0; 2]);
        self.0.extend((kind | NLA_F_NESTED).to_ne_bytes());
        let mut all = inside(self);
        let length = (all.0.len() - start) as u16;
        all.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        all
    }
}

impl Netlink {
    /// Opens where the Pods' bridge is.
    pub fn open() -> io::Result<Self> {
        pod_side::on(Self::open_here)
    }

    /// Opens in the current thread's network namespace.
    pub fn open_here() -> io::Result<Self> {
        let socket = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
        Ok(Netlink { socket, sequence: 0 })
    }

    /// Number of an interface; `None` if it does not exist.
    pub fn index(&mut self, name: &str) -> io::Result<Option<u32>> {
        let answer = self.exchange(Request::new(libc::RTM_GETLINK, 0).link(0, false).name(name));
        match answer {
            Ok(Some(message)) => Ok(message.get(HEADER_BYTES + 4..HEADER_BYTES + 8).map(|b| u32::from_ne_bytes([b[0], b[1], b[2], b[3]]))),
            Ok(None) => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes a bridge with a hardware address of its own; fine if it exists.
    pub fn add_bridge(&mut self, name: &str, address: HardwareAddress) -> io::Result<()> {
        let request = Request::new(libc::RTM_NEWLINK, libc::NLM_F_CREATE | libc::NLM_F_EXCL)
            .link(0, false)
            .name(name)
            .attribute(libc::IFLA_ADDRESS, &address)
            .nested(libc::IFLA_LINKINFO, |info| info.attribute(IFLA_INFO_KIND, b"bridge"));
        existing_is_fine(self.exchange(request))
    }

    /// Makes a pair: `outer` here, up and under a bridge, and `inner` in the namespace behind `inner_namespace`. One request,
    /// because each takes a lock that all network changes of the machine share. `address`: of the inner one's hardware.
    pub fn add_pair(&mut self, outer: &str, bridge: u32, inner: &str, address: HardwareAddress, inner_namespace: RawFd) -> io::Result<()> {
        let request = Request::new(libc::RTM_NEWLINK, libc::NLM_F_CREATE | libc::NLM_F_EXCL)
            .link(0, true)
            .name(outer)
            .attribute(libc::IFLA_MASTER, &bridge.to_ne_bytes())
            .nested(libc::IFLA_LINKINFO, |info| {
                info.attribute(IFLA_INFO_KIND, b"veth").nested(IFLA_INFO_DATA, |data| {
                    data.nested(VETH_INFO_PEER, |peer| {
                        peer.link(0, false)
                            .name(inner)
                            .attribute(libc::IFLA_ADDRESS, &address)
                            .attribute(libc::IFLA_NET_NS_FD, &inner_namespace.to_ne_bytes())
                    })
                })
            });
        self.exchange(request).map(|_| ())
    }

    /// Lets the bridge send packets back to the interface that they came from. The same file in `/sys` does not wait for the lock of all
    /// network changes: its writers try again and again, at the cost of everybody.
    pub fn send_back(&mut self, name: &str) -> io::Result<()> {
        let request = Request::new(libc::RTM_NEWLINK, 0).link(0, true).name(name).nested(libc::IFLA_LINKINFO, |info| {
            info.attribute(IFLA_INFO_SLAVE_KIND, b"bridge").nested(IFLA_INFO_SLAVE_DATA, |data| data.attribute(IFLA_BRPORT_MODE, &[1]))
        });
        self.exchange(request).map(|_| ())
    }

    pub fn put_under(&mut self, name: &str, bridge: u32) -> io::Result<()> {
        let request = Request::new(libc::RTM_NEWLINK, 0).link(0, true).name(name).attribute(libc::IFLA_MASTER, &bridge.to_ne_bytes());
        self.exchange(request).map(|_| ())
    }

    pub fn set_up(&mut self, index: u32) -> io::Result<()> {
        self.exchange(Request::new(libc::RTM_NEWLINK, 0).link(index, true)).map(|_| ())
    }

    /// Keeps the kernel from giving an interface an IPv6 address, which it would announce and defend. Before it is up.
    pub fn without_ipv6_address(&mut self, index: u32) -> io::Result<()> {
        let request = Request::new(libc::RTM_NEWLINK, 0).link(index, false).nested(libc::IFLA_AF_SPEC, |families| {
            families.nested(libc::AF_INET6 as u16, |family| family.attribute(IFLA_INET6_ADDR_GEN_MODE, &[IN6_ADDR_GEN_MODE_NONE]))
        });
        self.exchange(request).map(|_| ())
    }

    pub fn set_hardware_address(&mut self, index: u32, address: HardwareAddress) -> io::Result<()> {
        let request = Request::new(libc::RTM_NEWLINK, 0).link(index, false).attribute(libc::IFLA_ADDRESS, &address);
        self.exchange(request).map(|_| ())
    }

    /// Removes an interface (and the other end of a pair); fine if it does not exist.
    pub fn delete(&mut self, name: &str) -> io::Result<()> {
        self.delete_as(Request::new(libc::RTM_DELLINK, 0).link(0, false).name(name))
    }

    /// The same by its number.
    pub fn delete_numbered(&mut self, index: u32) -> io::Result<()> {
        self.delete_as(Request::new(libc::RTM_DELLINK, 0).link(index, false))
    }

    fn delete_as(&mut self, request: Request) -> io::Result<()> {
        match self.exchange(request) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            result => result.map(|_| ()),
        }
    }

    /// Gives an interface an address; fine if it has it.
    pub fn add_address(&mut self, index: u32, address: Ipv4Addr, prefix: u8) -> io::Result<()> {
        let mut head = vec![libc::AF_INET as u8, prefix, 0, libc::RT_SCOPE_UNIVERSE];
        head.extend(index.to_ne_bytes());
        let broadcast = Ipv4Addr::from(u32::from(address) | u32::MAX.checked_shr(u32::from(prefix)).unwrap_or(0));
        let request = Request::new(libc::RTM_NEWADDR, libc::NLM_F_CREATE | libc::NLM_F_EXCL)
            .bytes(&head)
            .attribute(libc::IFA_LOCAL, &address.octets())
            .attribute(libc::IFA_ADDRESS, &address.octets())
            .attribute(libc::IFA_BROADCAST, &broadcast.octets());
        existing_is_fine(self.exchange(request))
    }

    /// Takes an address away from an interface. With the last one go its routes and what it knows of its neighbours.
    pub fn delete_address(&mut self, index: u32, address: Ipv4Addr, prefix: u8) -> io::Result<()> {
        let mut head = vec![libc::AF_INET as u8, prefix, 0, 0];
        head.extend(index.to_ne_bytes());
        self.exchange(Request::new(libc::RTM_DELADDR, 0).bytes(&head).attribute(libc::IFA_LOCAL, &address.octets())).map(|_| ())
    }

    /// Sends packets for `to` to `gateway`, which is behind interface `index` whatever that one's own network is.
    pub fn add_route_over(&mut self, index: u32, to: AddressRange, gateway: Ipv4Addr) -> io::Result<()> {
        let table = libc::RT_TABLE_MAIN;
        let mut head = vec![libc::AF_INET as u8, to.prefix(), 0, 0, table, libc::RTPROT_BOOT, libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST];
        head.extend(RTNH_F_ONLINK.to_ne_bytes());
        let request = Request::new(libc::RTM_NEWROUTE, libc::NLM_F_CREATE | libc::NLM_F_EXCL)
            .bytes(&head)
            .attribute(libc::RTA_DST, &to.bits().0.to_be_bytes())
            .attribute(libc::RTA_GATEWAY, &gateway.octets())
            .attribute(libc::RTA_OIF, &index.to_ne_bytes());
        existing_is_fine(self.exchange(request))
    }

    /// Sends packets for Pods of another machine there; fine if somebody else has a route for them already.
    pub fn add_route(&mut self, route: PodRoute) -> io::Result<()> {
        let request = Request::new(libc::RTM_NEWROUTE, libc::NLM_F_CREATE | libc::NLM_F_EXCL).route(route);
        existing_is_fine(self.exchange(request))
    }

    /// Undoes that; fine if it is gone.
    pub fn delete_route(&mut self, route: PodRoute) -> io::Result<()> {
        match self.exchange(Request::new(libc::RTM_DELROUTE, 0).route(route)) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            result => result.map(|_| ()),
        }
    }

    /// All routes that `add_route` made, also in another life.
    pub fn routes(&mut self) -> io::Result<Vec<PodRoute>> {
        let head = [libc::AF_INET as u8, 0, 0, 0, libc::RT_TABLE_MAIN, ROUTE_PROTOCOL, 0, 0, 0, 0, 0, 0];
        let answers = self.dump(Request::new(libc::RTM_GETROUTE, libc::NLM_F_DUMP).bytes(&head))?;
        Ok(answers.iter().filter_map(|answer| own_route(answer)).collect())
    }

    /// Sends one request whose answer has many parts.
    fn dump(&mut self, request: Request) -> io::Result<Vec<Vec<u8>>> {
        self.send(request)?;
        let mut answers = Vec::new();
        loop {
            let buffer = self.receive()?;
            for message in messages(&buffer) {
                match message.acknowledgement(self.sequence) {
                    Some(0) => return Ok(answers),
                    Some(error) => return Err(io::Error::from_raw_os_error(error)),
                    None if message.kind() == libc::NLMSG_DONE => return Ok(answers),
                    None => answers.push(message.0.to_vec()),
                }
            }
        }
    }

    fn send(&mut self, request: Request) -> io::Result<()> {
        self.sequence += 1;
        let mut bytes = request.0;
        let length = bytes.len() as u32;
        bytes[0..4].copy_from_slice(&length.to_ne_bytes());
        bytes[8..12].copy_from_slice(&self.sequence.to_ne_bytes());
        // Without an address it goes to the kernel.
        send(self.socket.as_raw_fd(), &bytes, MsgFlags::empty())?;
        Ok(())
    }

    fn receive(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let mut buffer = vec![0u8; ANSWER_BYTES];
            match recv(self.socket.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                Ok(count) => {
                    buffer.truncate(count);
                    return Ok(buffer);
                }
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sends one request. The first message that is not an acknowledgement is returned.
    fn exchange(&mut self, request: Request) -> io::Result<Option<Vec<u8>>> {
        self.send(request)?;
        let mut answer = None;
        loop {
            let buffer = self.receive()?;
            for message in messages(&buffer) {
                match message.acknowledgement(self.sequence) {
                    Some(0) => return Ok(answer),
                    Some(error) => return Err(io::Error::from_raw_os_error(error)),
                    None => answer = Some(message.0.to_vec()),
                }
            }
        }
    }
}

fn existing_is_fine(result: io::Result<Option<Vec<u8>>>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(()),
        result => result.map(|_| ()),
    }
}

struct Message<'a>(&'a [u8]);

/// The route in an answer, if it is one that `add_route` made.
fn own_route(answer: &[u8]) -> Option<PodRoute> {
    const ROUTE_BYTES: usize = 12;
    let head = answer.get(HEADER_BYTES..HEADER_BYTES + ROUTE_BYTES)?;
    if head[0] != libc::AF_INET as u8 || head[4] != libc::RT_TABLE_MAIN || head[5] != ROUTE_PROTOCOL {
        return None;
    }
    let address = |payload: &[u8]| <[u8; 4]>::try_from(payload).ok().map(Ipv4Addr::from);
    let (mut destination, mut gateway) = (None, None);
    let mut rest = answer.get(HEADER_BYTES + ROUTE_BYTES..)?;
    while let Some(header) = rest.get(..4) {
        let length = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let payload = rest.get(4..length)?;
        match u16::from_ne_bytes([header[2], header[3]]) {
            libc::RTA_DST => destination = address(payload),
            libc::RTA_GATEWAY => gateway = address(payload),
            _ => {}
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some(PodRoute { pods: AddressRange::new(destination?, head[1])?, gateway: gateway? })
}

impl Message<'_> {
    fn kind(&self) -> i32 {
        i32::from(u16::from_ne_bytes([self.0[4], self.0[5]]))
    }

    /// The error number of an acknowledgement of request `sequence`; 0 is success.
    fn acknowledgement(&self, sequence: u32) -> Option<i32> {
        let kind = u16::from_ne_bytes([self.0[4], self.0[5]]);
        let for_request = u32::from_ne_bytes([self.0[8], self.0[9], self.0[10], self.0[11]]);
        let code = self.0.get(HEADER_BYTES..HEADER_BYTES + 4)?;
        (i32::from(kind) == libc::NLMSG_ERROR && for_request == sequence).then(|| -i32::from_ne_bytes([code[0], code[1], code[2], code[3]]))
    }
}

fn messages(mut buffer: &[u8]) -> Vec<Message<'_>> {
    let mut all = Vec::new();
    while buffer.len() >= HEADER_BYTES {
        let length = u32::from_ne_bytes([buffer[0], buffer[1], buffer[2], buffer[3]]) as usize;
        if length < HEADER_BYTES || length > buffer.len() {
            break;
        }
        all.push(Message(&buffer[..length]));
        buffer = &buffer[length.next_multiple_of(4).min(buffer.len())..];
    }
    all
}
