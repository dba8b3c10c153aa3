//! Connects a Pod to the bridge with a veth pair and configures its address and routes.
//!
//! Interfaces created by other software are left alone.

use std::{
    fs::{self, File},
    io,
    net::Ipv4Addr,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
};

use super::{
    BRIDGE_NF_SYSCTL, LOOPBACK_INDEX, Network, disable_accept_ra,
    netlink::{HardwareAddress, Netlink},
};
use crate::{Error, bridge_netns, error::Context as _, forwarding::AddressRange};

/// The prefix length of a single address.
const HOST_PREFIX: u8 = 32;

/// The role of a Pod's veth pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkRole {
    /// The Pod's only network interface.
    Primary,
    /// A second interface for Services, DNS and the API server. CNI plugins provide the primary
    /// one.
    Services,
}

impl LinkRole {
    /// Returns the interface name inside the Pod.
    fn interface(self) -> &'static str {
        match self {
            LinkRole::Primary => "eth0",
            LinkRole::Services => "services0",
        }
    }
}

/// A netlink socket in the bridge's namespace, for use by a thread in a Pod's namespace.
pub struct HostNetlink(Netlink);

impl HostNetlink {
    /// Opens the socket. Call this before entering the Pod's namespace.
    pub fn open() -> Result<Self, Error> {
        Netlink::open().map(HostNetlink).context(|| "open netlink".into())
    }
}

/// Derives the Pod's MAC address from its IP, so that ARP caches stay valid when the IP is reused.
pub(super) fn derive_hardware_address(address: Ipv4Addr) -> HardwareAddress {
    let [a, b, c, d] = address.octets();
    [0x0a, 0x58, a, b, c, d]
}

fn error_context(address: Ipv4Addr) -> impl Fn() -> String + Copy {
    move || format!("set up the network of {address}")
}

impl Network {
    /// Connects the calling thread's network namespace to the bridge. Idempotent.
    pub fn attach(
        &self,
        link: LinkRole,
        address: Ipv4Addr,
        host_netlink: &mut HostNetlink,
    ) -> Result<(), Error> {
        let step = error_context(address);
        let mut netlink = Netlink::open_here().context(step)?;
        netlink.set_up(LOOPBACK_INDEX).context(step)?;
        let name = link.interface();
        // The primary link is created once, with the namespace, so skip the lookup, which takes the
        // RTNL lock.
        let existing = if link == LinkRole::Services {
            netlink.find_link_index(name).context(step)?
        } else {
            None
        };
        let pod_index = match existing {
            Some(existing) => existing,
            None => {
                self.create_veth_pair(link, address, host_netlink)?;
                let index = netlink
                    .find_link_index(name)
                    .context(step)?
                    .ok_or_else(|| Error::Failed(format!("interface {name} vanished")))?;
                // The Pod network has only IPv4. This fails on hosts without IPv6.
                let _ = netlink.disable_ipv6_link_local(name);
                disable_accept_ra(name);
                index
            }
        };
        netlink.set_up(pod_index).context(step)?;
        let (subnet, services) = {
            let state = self.state.lock();
            (state.subnet.ok_or_else(not_set_up_error)?, state.service_range)
        };
        netlink.add_address(pod_index, address, HOST_PREFIX).context(step)?;
        let gateway = subnet.gateway();
        let only_gateway = AddressRange::new(gateway, HOST_PREFIX);
        let destinations = match link {
            LinkRole::Primary => vec![AddressRange::ALL],
            LinkRole::Services => only_gateway.into_iter().chain(services).collect(),
        };
        destinations
            .into_iter()
            .try_for_each(|destination| netlink.add_onlink_route(pod_index, destination, gateway))
            .context(step)
    }

    /// Creates a veth pair between the bridge and the calling thread's namespace.
    fn create_veth_pair(
        &self,
        link: LinkRole,
        address: Ipv4Addr,
        host_netlink: &mut HostNetlink,
    ) -> Result<(), Error> {
        let bridge = self.state.lock().bridge.ok_or_else(not_set_up_error)?;
        let step = error_context(address);
        let netns = File::open("/proc/thread-self/ns/net").context(step)?;
        let host_veth = match link {
            // Named after the namespace, which can outlive its Pod.
            LinkRole::Primary => {
                self.directories.namespace_veth(netns.metadata().context(step)?.ino())
            }
            LinkRole::Services => self.directories.veth(address),
        };
        let add = |netlink: &mut Netlink| {
            netlink.add_veth_pair(
                &host_veth,
                bridge,
                link.interface(),
                derive_hardware_address(address),
                netns.as_raw_fd(),
            )
        };
        let mut result = add(&mut host_netlink.0);
        if result
            .as_ref()
            .is_err_and(|error: &io::Error| error.raw_os_error() == Some(libc::EEXIST))
        {
            // A crash left an interface with the same address or inode number in its name.
            host_netlink.0.delete(&host_veth).context(step)?;
            result = add(&mut host_netlink.0);
        }
        match result {
            Err(error) if error.raw_os_error() == Some(libc::EXFULL) => {
                return Err(Error::Failed(format!(
                    "bridge {} has no free port for {address} (the limit is 1023): wait for Pods \
                     to finish or use hostNetwork",
                    self.directories.bridge()
                )));
            }
            result => result.context(step)?,
        }
        // A bridge port has no use for an address, and removing one makes the kernel scan all
        // tracked connections. This fails on hosts without IPv6.
        let _ = host_netlink.0.disable_ipv6_link_local(&host_veth);
        enable_hairpin_if_needed(&host_veth, &mut host_netlink.0).context(step)
    }

    /// Records that the namespace with this inode number still has `address`. An open connection
    /// can keep it alive for minutes.
    ///
    /// Call this while the namespace is pinned, because inode numbers are reused. If `file`
    /// has the namespace open, it is destroyed together with those of other Pods.
    pub fn track_lingering(&self, address: Ipv4Addr, namespace: u64, file: Option<File>) {
        let host_veth = self.directories.namespace_veth(namespace);
        if let Ok(Some(index)) =
            Netlink::open().and_then(|mut netlink| netlink.find_link_index(&host_veth))
        {
            self.state.lock().lingering.insert(address, (host_veth, index));
            if let Some(file) = file {
                self.retired.push(file);
            }
        }
    }

    /// Deletes any lingering interface with `address`, so that two namespaces never respond to it.
    pub(super) fn delete_lingering(&self, address: Ipv4Addr) {
        let Some((host_veth, index)) = self.state.lock().lingering.remove(&address) else { return };
        // It is usually gone already, and its name or index may have been reused.
        let delete = |mut netlink: Netlink| {
            if netlink.find_link_index(&host_veth)? == Some(index) {
                netlink.delete_by_index(index)
            } else {
                Ok(())
            }
        };
        if let Err(error) = Netlink::open().and_then(delete) {
            tracing::warn!(%address, %error, "failed to delete the previous Pod's interface; \
                 it may still respond to this address");
        }
    }
}

fn not_set_up_error() -> Error {
    Error::Failed("the Pod network is not set up".into())
}

/// Enables hairpin mode if `br_netfilter` is active. The bridge then performs DNAT itself, and must
/// return packets to their source port when a Pod reaches itself through a Service.
pub(super) fn enable_hairpin_if_needed(
    host_veth: &str,
    host_netlink: &mut Netlink,
) -> io::Result<()> {
    if !bridge_netns::is_separate()
        && fs::read(BRIDGE_NF_SYSCTL).is_ok_and(|value| value.starts_with(b"1"))
    {
        host_netlink.enable_hairpin(host_veth)?;
    }
    Ok(())
}
