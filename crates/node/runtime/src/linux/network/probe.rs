//! Tries the Pod network's rules, and sends packets through the host's firewall.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::{Ipv4Addr, UdpSocket},
    os::fd::AsRawFd,
    time::Duration,
};

use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};

use super::{
    Subnet, docker_firewall, netlink::Netlink, nft, no_free_subnet_error, read_routes, rules,
};
use crate::{
    Error,
    error::Context as _,
    forwarding::{AddressRange, Forwarding},
};

/// A path counts as blocked after this many datagrams were lost.
const MAX_DATAGRAMS: usize = 12;
/// In total longer than three ARP requests, which a new link on a busy host may need.
const DATAGRAM_TIMEOUT: Duration = Duration::from_millis(300);
const LINK_PREFIX_LEN: u8 = 30;

/// The traffic from Pods that the host's firewall lets pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowedTraffic {
    /// To the host itself, which serves DNS and the API.
    pub input: bool,
    /// Through the host.
    pub forward: bool,
}

/// Installs and removes the rules of a Pod network. Call it in a private network namespace.
///
/// # Errors
///
/// Fails if `nft` is missing or the kernel rejects the rules.
pub fn try_nftables() -> Result<(), Error> {
    let subnet = Subnet::choose(0, "", &[]).ok_or_else(no_free_subnet_error)?;
    let table = "piecework_probe";
    let target = rules::RuleTarget { table, bridge: "pwprobe", subnet };
    nft::run(&rules::build_install_script(target, &Forwarding::default()))?;
    nft::remove(table)
}

/// Sends datagrams between two temporary network namespaces and the host, over interfaces that are
/// named like those of Pods. Forwarding is enabled only on these interfaces.
pub fn try_firewall() -> Result<AllowedTraffic, Error> {
    let subnet = Subnet::choose(std::process::id().into(), &read_routes()?, &[]);
    let pods = subnet.and_then(|subnet| subnet.pod_network()).ok_or_else(no_free_subnet_error)?;
    let send = || -> io::Result<_> {
        let first = Endpoint::connect(pods.range, pods.gateway, 0)?;
        let second = Endpoint::connect(pods.range, pods.gateway, 1)?;
        let host = UdpSocket::bind((pods.gateway, 0))?;
        Ok(AllowedTraffic {
            input: can_send(&first.socket, &host)?,
            forward: can_send(&first.socket, &second.socket)?,
        })
    };
    send().context(|| "connect two test network namespaces".into())
}

/// A socket in its own network namespace, connected to the host by a veth pair.
struct Endpoint {
    interface: String,
    socket: UdpSocket,
}

impl Endpoint {
    /// Uses the `number`th /30 of `range`, whose first address is `first_address`.
    fn connect(range: AddressRange, first_address: Ipv4Addr, number: u8) -> io::Result<Self> {
        let gateway = Ipv4Addr::from(u32::from(first_address) + 4 * u32::from(number));
        let address = Ipv4Addr::from(u32::from(gateway) + 1);
        let interface = format!("pwt{:x}", u32::from(address));
        let mut host = Netlink::open_here()?;
        let configure = || -> io::Result<UdpSocket> {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let namespace = File::open("/proc/thread-self/ns/net")?;
            // Index 0 stands for no bridge.
            host.add_veth_pair(&interface, 0, "eth0", [2, 0, 0, 0, 0, 1], namespace.as_raw_fd())?;
            assign_address(&mut host, &interface, gateway)?;
            let mut inner = Netlink::open_here()?;
            let index = assign_address(&mut inner, "eth0", address)?;
            inner.add_onlink_route(index, range, gateway)?;
            UdpSocket::bind((address, 0))
        };
        let socket = std::thread::scope(|scope| scope.spawn(configure).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let endpoint = Self { interface, socket };
        fs::write(format!("/proc/sys/net/ipv4/conf/{}/forwarding", endpoint.interface), "1")?;
        docker_firewall::allow(&endpoint.interface, &BTreeSet::new());
        Ok(endpoint)
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        docker_firewall::remove(&self.interface);
        // If this fails, the kernel deletes the pair along with the namespace.
        let _ = Netlink::open_here().and_then(|mut netlink| netlink.delete(&self.interface));
    }
}

/// Also brings the interface up, and returns its index.
fn assign_address(netlink: &mut Netlink, interface: &str, address: Ipv4Addr) -> io::Result<u32> {
    let index = netlink.find_link_index(interface)?.ok_or(io::ErrorKind::NotFound)?;
    netlink.add_address(index, address, LINK_PREFIX_LEN)?;
    netlink.set_up(index)?;
    Ok(index)
}

fn can_send(sender: &UdpSocket, receiver: &UdpSocket) -> io::Result<bool> {
    receiver.set_read_timeout(Some(DATAGRAM_TIMEOUT))?;
    for _ in 0..MAX_DATAGRAMS {
        sender.send_to(&[0], receiver.local_addr()?)?;
        if receiver.recv(&mut [0]).is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}
