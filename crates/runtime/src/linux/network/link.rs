//! A Pod's way to the bridge: a pair of interfaces, with an address and routes inside.
//!
//! In: a thread in the Pod's network namespace, a reserved address. Out: the Pod reaches what it is for. Never: touches an interface that
//! somebody else made; leaves an address in a namespace that waits for another Pod.

use std::{
    fs::{self, File},
    io,
    net::Ipv4Addr,
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::MetadataExt,
    },
};

use nix::sched::{CloneFlags, setns};
use tokio::time::Instant;

use super::{
    BRIDGE_FILTERED, LOOPBACK_INDEX, Network, ignore_routers,
    netlink::{HardwareAddress, Netlink},
    netns_pool::{self, Spare},
};
use crate::{Error, bridge_netns, error::Context as _, forwarding::AddressRange};

/// Prefix length of a network of one address.
const HOST_PREFIX: u8 = 32;

/// What a Pod has its pair for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    /// Everything: the Pod has no other network.
    Whole,
    /// Services, names and the API server; the Pod's own network was made by somebody else (CNI plugins).
    Services,
}

impl Link {
    /// The interface that the Pod sees.
    fn interface(self) -> &'static str {
        match self {
            Link::Whole => "eth0",
            Link::Services => "services0",
        }
    }
}

/// A socket where the bridge is, to be used from a thread in a Pod's network namespace.
pub struct HostNetlink(Netlink);

impl HostNetlink {
    /// Call it before the thread leaves.
    pub fn open() -> Result<Self, Error> {
        Netlink::open().map(HostNetlink).context(|| "open netlink".into())
    }
}

/// Of the Pod's end. Whoever has talked to an earlier Pod of this address keeps its hardware address in mind for a while.
fn hardware_address(address: Ipv4Addr) -> HardwareAddress {
    let [a, b, c, d] = address.octets();
    [0x0a, 0x58, a, b, c, d]
}

fn step(address: Ipv4Addr) -> impl Fn() -> String + Copy {
    move || format!("set up the network of {address}")
}

impl Network {
    /// Sets up the network namespace of the calling thread; `host_netlink` is in the host's. Idempotent.
    pub fn attach(&self, link: Link, address: Ipv4Addr, host_netlink: &mut HostNetlink) -> Result<(), Error> {
        let step = step(address);
        let mut netlink = Netlink::open_here().context(step)?;
        netlink.set_up(LOOPBACK_INDEX).context(step)?;
        let name = link.interface();
        // Its own network is made once, with its namespace; asking would take the lock that all network changes share.
        let known = if link == Link::Services { netlink.index(name).context(step)? } else { None };
        let inner = match known {
            Some(known) => known,
            None => {
                self.make_pair(link, address, host_netlink)?;
                let made = netlink.index(name).context(step)?.ok_or_else(|| Error::Failed(format!("interface {name} vanished")))?;
                // Pods have IPv4. One that does nothing then sends nothing, and its namespace can serve again. Some machines have no IPv6.
                let _ = netlink.disable_ipv6_link_local(made);
                ignore_routers(name);
                made
            }
        };
        netlink.set_up(inner).context(step)?;
        self.give_address(link, address, inner, &mut netlink)
    }

    fn give_address(&self, link: Link, address: Ipv4Addr, inner: u32, netlink: &mut Netlink) -> Result<(), Error> {
        let (subnet, services) = {
            let state = self.state();
            (state.subnet.ok_or_else(not_set_up)?, state.kept_free)
        };
        let step = step(address);
        netlink.add_address(inner, address, HOST_PREFIX).context(step)?;
        let gateway = subnet.gateway();
        let only_gateway = AddressRange::new(gateway, HOST_PREFIX);
        let destinations = match link {
            Link::Whole => vec![AddressRange::EVERYTHING],
            Link::Services => only_gateway.into_iter().chain(services).collect(),
        };
        destinations.into_iter().try_for_each(|to| netlink.add_onlink_route(inner, to, gateway)).context(step)
    }

    /// One end at the bridge, the other in the calling thread's namespace.
    fn make_pair(&self, link: Link, address: Ipv4Addr, host_netlink: &mut HostNetlink) -> Result<(), Error> {
        let bridge = self.state().bridge.ok_or_else(not_set_up)?;
        let step = step(address);
        let own = File::open("/proc/thread-self/ns/net").context(step)?;
        let outer = match link {
            // Several Pods may have it, one after the other.
            Link::Whole => self.directories.veth_of_namespace(own.metadata().context(step)?.ino()),
            Link::Services => self.directories.veth(address),
        };
        let add = |netlink: &mut Netlink| netlink.add_pair(&outer, bridge, link.interface(), hardware_address(address), own.as_raw_fd());
        let mut made = add(&mut host_netlink.0);
        if made.as_ref().is_err_and(|error: &io::Error| error.raw_os_error() == Some(libc::EEXIST)) {
            // A leftover of a crash has the same name if it had the same address, or the same number.
            host_netlink.0.delete(&outer).context(step)?;
            made = add(&mut host_netlink.0);
        }
        match made {
            Err(error) if error.raw_os_error() == Some(libc::EXFULL) => {
                return Err(Error::Failed(format!(
                    "bridge {} has no free port for {address}: a Linux bridge takes 1023, wait for Pods to end or use hostNetwork",
                    self.directories.bridge()
                )));
            }
            result => result.context(step)?,
        }
        send_back(&outer, &mut host_netlink.0).context(step)
    }

    /// A network namespace that waits for a Pod, if there is one.
    pub fn take_spare(&self, host_netlink: &mut HostNetlink) -> Option<Spare> {
        let spare = self.spares.take()?;
        // Perhaps packets pass the packet filter only since it was made.
        let ready =
            spare.namespace.metadata().and_then(|file| send_back(&self.directories.veth_of_namespace(file.ino()), &mut host_netlink.0));
        ready.inspect_err(|error| tracing::debug!(%error, "a network namespace has lost its interface")).ok().map(|()| spare)
    }

    /// Brings the calling thread into a spare network namespace, which gets this address; returns when it was made. `None`: it does not
    /// work any more, and the thread needs another one.
    pub fn move_in(&self, spare: &Spare, address: Ipv4Addr) -> Option<Instant> {
        match self.enter(spare, address) {
            Ok(()) => Some(spare.made),
            Err(error) => {
                tracing::debug!(%error, "a network namespace does not serve again");
                None
            }
        }
    }

    fn enter(&self, spare: &Spare, address: Ipv4Addr) -> Result<(), Error> {
        let step = step(address);
        setns(spare.namespace.as_fd(), CloneFlags::CLONE_NEWNET).context(step)?;
        let mut netlink = Netlink::open_here().context(step)?;
        let inner = own_interface(&mut netlink).context(step)?;
        netlink.set_hardware_address(inner, hardware_address(address)).context(step)?;
        self.give_address(Link::Whole, address, inner, &mut netlink)
    }

    /// Keeps the network namespace of a Pod that has ended for another one, if nobody has used it. Before its address is free. Blocks.
    pub fn move_out(&self, spare: Spare, address: Ipv4Addr) {
        let untouched = bridge_netns::within(&spare.namespace, || {
            let mut netlink = Netlink::open_here()?;
            let read = |name: &str| fs::read_to_string(format!("/proc/thread-self/net/{name}"));
            // The kernel may still be sending what the Pod wrote last.
            if !netns_pool::is_silent(&read("dev")?) {
                return Ok(false);
            }
            let inner = own_interface(&mut netlink)?;
            // From now on nobody gets an answer from it, so that what it has sent stays as it is.
            netlink.delete_address(inner, address, HOST_PREFIX)?;
            Ok(netns_pool::is_untouched(&read("dev")?, &read("protocols")?))
        });
        let untouched = untouched.inspect_err(|error| tracing::debug!(%address, %error, "a network namespace does not serve again"));
        if untouched.unwrap_or(false) {
            self.spares.keep(spare);
        } else if let Ok(file) = spare.namespace.metadata() {
            self.leave_behind(address, file.ino());
        }
    }

    /// Notes that the network namespace of this number keeps the address. A connection that is not closed yet holds it for minutes. Call
    /// it while something else holds it: afterwards the number may be another one's.
    pub fn leave_behind(&self, address: Ipv4Addr, namespace: u64) {
        let outer = self.directories.veth_of_namespace(namespace);
        if let Ok(Some(index)) = Netlink::open().and_then(|mut netlink| netlink.index(&outer)) {
            self.state().left_behind.insert(address, (outer, index));
        }
    }

    /// Before another Pod gets the address: two would answer for it.
    pub(super) fn take_back(&self, address: Ipv4Addr) {
        let Some((outer, index)) = self.state().left_behind.remove(&address) else { return };
        // Mostly it is gone, and its name or its number may be another one's.
        let delete = |mut netlink: Netlink| if netlink.index(&outer)? == Some(index) { netlink.delete_by_index(index) } else { Ok(()) };
        if let Err(error) = Netlink::open().and_then(delete) {
            tracing::warn!(%address, %error, "the last Pod of this address may still answer for it");
        }
    }
}

fn not_set_up() -> Error {
    Error::Failed("the Pod network is not set up".into())
}

/// The Pod's end of the pair, in the namespace of this socket.
fn own_interface(netlink: &mut Netlink) -> io::Result<u32> {
    netlink.index(Link::Whole.interface())?.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// While packets within bridges pass the packet filter, the bridge itself translates addresses, and has to send a Pod's packets back to
/// where they came from when the Pod meets itself behind a Service.
pub(super) fn send_back(outer: &str, host_netlink: &mut Netlink) -> io::Result<()> {
    if !bridge_netns::is_apart() && fs::read(BRIDGE_FILTERED).is_ok_and(|value| value.starts_with(b"1")) {
        host_netlink.enable_hairpin(outer)?;
    }
    Ok(())
}
