//! The node's Pod network: a bridge, a veth pair per sandbox, address allocation, masquerading and
//! Services.
//!
//! Each Pod has a /32 address and routes everything through the bridge's address, so that the host
//! sees Pod-to-Pod replies and can reverse the Service DNAT.
//!
//! Everything except routes is created on first use. `remove` tears it down after the last sandbox
//! is gone.

mod bridge;
mod docker_firewall;
mod filter;
mod filter_rules;
mod link;
mod netlink;
mod nft;
pub mod probe;
mod retired_netns;
mod rules;
mod subnet;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::Ipv4Addr,
    panic::resume_unwind,
    sync::Arc,
    thread,
};

use parking_lot::Mutex;

pub use self::{
    link::{HostNetlink, LinkRole},
    subnet::Subnet,
};
use self::{netlink::Netlink, retired_netns::RetiredNetns};
use crate::{
    Error, bridge_netns,
    error::Context as _,
    forwarding::{AddressRange, Forwarding, MAX_POD_PREFIX_LEN, PodNetwork, PodRoute},
    state::{directories::Directories, records},
};

/// Stores the chosen subnet, so that it stays the same across restarts.
const RECORD: &str = "network.json";
/// Exists while the bridge and its rules are being removed, so that an interrupted removal is repeated.
const TEARDOWN_MARKER: &str = "removing-network";
/// Controls whether bridged packets traverse netfilter. Provided by `br_netfilter`, which Docker
/// loads.
const BRIDGE_NF_SYSCTL: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
const IP_FORWARD_SYSCTL: &str = "/proc/sys/net/ipv4/ip_forward";

/// The loopback interface's index in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// State of the Pod network.
pub struct Network {
    directories: Directories,
    state: Mutex<NetworkState>,
    /// A separate lock, so that sandboxes do not wait for `nft`. Acquire it before `state`.
    applied: Mutex<AppliedRules>,
    /// No other lock is acquired while this one is held.
    filter: Mutex<filter::AppliedFilter>,
    retired: Arc<RetiredNetns>,
}

#[derive(Default)]
struct NetworkState {
    subnet: Option<Subnet>,
    /// The bridge's interface index, once the bridge and masquerading are set up.
    bridge: Option<u32>,
    used: BTreeSet<Ipv4Addr>,
    last_allocated: Option<Ipv4Addr>,
    /// Released addresses that the previous Pod's namespace may still hold, with the name and index
    /// of its host-side veth.
    lingering: BTreeMap<Ipv4Addr, (String, u32)>,
    /// The Service CIDR, which the Pod network must avoid.
    service_range: Option<AddressRange>,
}

/// The forwarding rules currently in effect.
#[derive(Default)]
struct AppliedRules {
    /// The bridge that the rules were applied for. Any other bridge has its initial rules or those
    /// of a previous run.
    bridge: Option<u32>,
    forwarding: Forwarding,
}

impl Network {
    /// Loads the network state. `used` holds the addresses of existing sandboxes.
    pub fn new(directories: Directories, used: BTreeSet<Ipv4Addr>) -> Result<Self, Error> {
        let record = directories.root().join(RECORD);
        let subnet = records::read(&record).context(|| format!("read {}", record.display()))?;
        let state = Mutex::new(NetworkState { subnet, used, ..NetworkState::default() });
        Ok(Network {
            directories,
            state,
            applied: Mutex::default(),
            filter: Mutex::default(),
            retired: Arc::default(),
        })
    }

    /// Reserves `desired` or a free address, creating the bridge if needed.
    ///
    /// # Errors
    ///
    /// Fails if the bridge cannot be set up or no address is free.
    pub fn reserve(&self, desired: Option<Ipv4Addr>) -> Result<Ipv4Addr, Error> {
        let mut state = self.state.lock();
        let subnet = self.ensure_bridge(&mut state)?;
        let address = match desired {
            Some(address) => address,
            None => subnet.allocate(&state.used, state.last_allocated).ok_or_else(|| {
                Error::Failed(format!(
                    "all {} addresses of the Pod network {}/{} are in use: wait for Pods to \
                     finish, or use hostNetwork",
                    subnet.capacity(),
                    subnet.network,
                    subnet.prefix
                ))
            })?,
        };
        state.used.insert(address);
        state.last_allocated = Some(address);
        drop(state);
        self.delete_lingering(address);
        Ok(address)
    }

    /// Returns whether a Service range has been configured.
    pub fn has_services(&self) -> bool {
        self.state.lock().service_range.is_some()
    }

    /// Creates the bridge if needed. An unused subnet that overlaps `service_range` is replaced.
    ///
    /// # Errors
    ///
    /// Fails if no subnet is free or the bridge cannot be set up.
    pub fn prepare(&self, service_range: AddressRange) -> Result<PodNetwork, Error> {
        let mut state = self.state.lock();
        state.service_range = Some(service_range);
        if let Some(subnet) = state.subnet
            && subnet.overlaps_range(service_range)
        {
            if state.used.is_empty() {
                self.tear_down(&mut state)?;
                state.subnet = None;
            } else {
                tracing::warn!(
                    "the Pod network {}/{} overlaps the Service range {service_range}; \
                     Pods cannot reach Services in the overlap",
                    subnet.network,
                    subnet.prefix
                );
            }
        }
        let subnet = self.ensure_bridge(&mut state)?;
        subnet.pod_network().ok_or_else(|| {
            Error::Failed(format!(
                "the recorded Pod network has an invalid prefix length of {}",
                subnet.prefix
            ))
        })
    }

    /// Selects the subnet without creating the bridge. See `Runtime::choose_network`.
    ///
    /// # Errors
    ///
    /// Fails if `desired` is too small, no subnet is free or the choice cannot be saved.
    pub fn choose(
        &self,
        desired: Option<AddressRange>,
        salt: u64,
        service_range: AddressRange,
        taken: &[AddressRange],
    ) -> Result<AddressRange, Error> {
        if let Some(desired) = desired.filter(|desired| desired.prefix() > MAX_POD_PREFIX_LEN) {
            return Err(Error::Failed(format!("the network {desired} has no address for a Pod")));
        }
        let mut state = self.state.lock();
        state.service_range = Some(service_range);
        let fits = |subnet: &Subnet| match desired {
            Some(desired) => *subnet == Subnet::from_range(desired),
            None => {
                !subnet.overlaps_range(service_range)
                    && !taken.iter().any(|range| subnet.overlaps_range(*range))
            }
        };
        let subnet = match state.subnet {
            // Always keep a subnet that has Pods.
            Some(subnet) if fits(&subnet) || !state.used.is_empty() => subnet,
            previous => {
                if previous.is_some() {
                    self.tear_down(&mut state)?;
                }
                let subnet = match desired {
                    Some(desired) => Subnet::from_range(desired),
                    None => {
                        let routes = read_routes()?;
                        let excluded = [&[service_range][..], taken].concat();
                        Subnet::choose((self.directories.id() >> 24) ^ salt, &routes, &excluded)
                            .ok_or_else(no_free_subnet_error)?
                    }
                };
                self.save_subnet(&mut state, subnet)?;
                subnet
            }
        };
        Ok(subnet
            .pod_network()
            .ok_or_else(|| {
                Error::Failed(format!("invalid Pod network prefix length {}", subnet.prefix))
            })?
            .range)
    }

    /// Sets and persists the subnet.
    fn save_subnet(&self, state: &mut NetworkState, subnet: Subnet) -> Result<(), Error> {
        let record = self.directories.root().join(RECORD);
        records::write(&record, &subnet, true).context(|| format!("write {}", record.display()))?;
        state.subnet = Some(subnet);
        Ok(())
    }

    /// Syncs the routes to other nodes' Pods. See `Runtime::set_routes`.
    pub fn set_routes(&self, desired: &[PodRoute]) -> Result<Vec<(PodRoute, String)>, Error> {
        let step = || "set the routes to other nodes' Pods".to_owned();
        let mut netlink = Netlink::open().context(step)?;
        let existing = netlink.list_routes().context(step)?;
        for stale in existing.iter().filter(|existing| !desired.contains(existing)) {
            netlink.delete_route(*stale).context(step)?;
        }
        let mut unreachable = Vec::new();
        for route in desired.iter().filter(|route| !existing.contains(route)) {
            if let Err(error) = netlink.add_route(*route) {
                unreachable.push((*route, error.to_string()));
            }
        }
        Ok(unreachable)
    }

    /// Applies forwarding rules.
    ///
    /// # Errors
    ///
    /// Fails if `prepare` has not been called, or if `nft` is missing or fails.
    pub fn set_forwarding(&self, desired: &Forwarding) -> Result<(), Error> {
        let mut applied = self.applied.lock();
        let (subnet, bridge) = {
            let state = self.state.lock();
            match (state.subnet, state.bridge) {
                (Some(subnet), Some(bridge)) => (subnet, bridge),
                _ => return Err(Error::Failed("the Pod network is not set up".into())),
            }
        };
        let previous =
            (applied.bridge == Some(bridge)).then(|| std::mem::take(&mut applied.forwarding));
        applied.bridge = None;
        let table = self.directories.nft_table();
        let name = self.directories.bridge();
        let target = rules::RuleTarget { table: &table, bridge: &name, subnet };
        let changes = match &previous {
            Some(previous) => rules::build_update_script(target, previous, desired),
            None => rules::build_install_script(target, desired),
        };
        if !changes.is_empty() {
            match nft::run(&changes) {
                // The table may have been changed externally. For example, a firewall restart
                // flushes all tables.
                Err(Error::Failed(reason)) if previous.is_some() => {
                    tracing::warn!(
                        "incremental nftables update failed; reinstalling all Pod network rules: \
                         {reason}"
                    );
                    nft::run(&rules::build_install_script(target, desired))?;
                }
                result => result?,
            }
        }
        if previous.as_ref().is_none_or(|previous| previous.pod_networks != desired.pod_networks) {
            docker_firewall::allow(&name, &desired.pod_networks);
        }
        if let Some(Err(error)) =
            previous.map(|previous| netlink::conntrack::delete_stale_flows(&previous, desired))
        {
            tracing::warn!(%error, "failed to delete conntrack entries; \
                 UDP clients may keep sending to removed endpoints");
        }
        *applied = AppliedRules { bridge: Some(bridge), forwarding: desired.clone() };
        Ok(())
    }

    /// Repairs external changes to the bridge, IP forwarding and the rules.
    pub fn restore(&self) -> Result<(), Error> {
        let mut applied = self.applied.lock();
        self.restore_filter()?;
        self.restore_bridge()?;
        let (subnet, bridge) = {
            let state = self.state.lock();
            (state.subnet, state.bridge)
        };
        if bridge.is_some()
            && bridge_netns::run(|| fs::read_to_string(IP_FORWARD_SYSCTL))
                .is_ok_and(|setting| setting.trim() == "0")
        {
            tracing::warn!(
                "re-enabling net.ipv4.ip_forward, which Pods need; \
                 check whether a file in /etc/sysctl.d disables it"
            );
            enable_forwarding()?;
        }
        let Some(subnet) = subnet.filter(|_| bridge.is_some() && applied.bridge.is_some()) else {
            return Ok(());
        };
        let table = self.directories.nft_table();
        let name = self.directories.bridge();
        // Docker may have started since the last check.
        docker_firewall::allow(&name, &applied.forwarding.pod_networks);
        // A recreated bridge may have only the default rules.
        if applied.bridge != bridge || !nft::has_chain(&table, rules::LAST_CHAIN)? {
            tracing::warn!(
                "the Pod network's nftables rules are missing, possibly after a firewall restart; \
                 reinstalling them"
            );
            nft::run(&rules::build_install_script(
                rules::RuleTarget { table: &table, bridge: &name, subnet },
                &applied.forwarding,
            ))?;
            applied.bridge = bridge;
        }
        Ok(())
    }

    fn ensure_bridge(&self, state: &mut NetworkState) -> Result<Subnet, Error> {
        let subnet = match state.subnet {
            Some(subnet) => subnet,
            None => {
                let routes = read_routes()?;
                let service_range: Vec<AddressRange> = state.service_range.into_iter().collect();
                let subnet = Subnet::choose(self.directories.id() >> 24, &routes, &service_range)
                    .ok_or_else(no_free_subnet_error)?;
                self.save_subnet(state, subnet)?;
                subnet
            }
        };
        if state.bridge.is_none() {
            let own = self.directories.bridge();
            if let Some(other) = subnet.list_interfaces(&read_routes()?).find(|name| *name != own) {
                tracing::warn!(
                    "Pods may be unreachable, because {other} also has their network; if this data \
                     directory is a copy, stop the original or run `ip link delete {other}`"
                );
            }
            // With Services, `set_forwarding` follows, and installs all rules at once.
            state.bridge = Some(self.create_bridge(subnet, state.service_range.is_none())?);
        }
        Ok(subnet)
    }

    /// Releases a sandbox's address after its namespace was unpinned.
    ///
    /// The kernel deletes the interfaces along with their namespaces, in batches. Deleting each one
    /// here would hold the RTNL lock for 20 ms.
    pub fn release(&self, address: Ipv4Addr) {
        self.state.lock().used.remove(&address);
    }

    /// Deletes this data directory's veths that belong to no sandbox. `namespaces` holds the inode
    /// numbers of the live network namespaces that it created.
    pub fn remove_leaked_veths(
        &self,
        namespaces: impl IntoIterator<Item = u64>,
    ) -> Result<(), Error> {
        // The veth of a CNI or CRI sandbox is named after its address.
        let mut expected: BTreeSet<String> =
            self.state.lock().used.iter().map(|address| self.directories.veth(*address)).collect();
        expected.extend(namespaces.into_iter().map(|inode| self.directories.namespace_veth(inode)));
        delete_interfaces(&self.directories, &expected)
    }

    /// Deletes the veth pair of the namespace with this inode number, which may still have
    /// processes.
    pub fn disconnect(&self, namespace: u64) -> Result<(), Error> {
        let name = self.directories.namespace_veth(namespace);
        Netlink::open()
            .and_then(|mut netlink| netlink.delete(&name))
            .context(|| format!("remove interface {name}"))
    }

    /// Removes bridge and masquerading if no sandbox is left.
    pub fn remove(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        if state.used.is_empty() { self.tear_down(&mut state) } else { Ok(()) }
    }

    fn tear_down(&self, state: &mut NetworkState) -> Result<(), Error> {
        self.retired.close_all();
        self.remove_filter()?;
        let name = self.directories.bridge();
        let mut netlink = Netlink::open().context(|| format!("remove bridge {name}"))?;
        let bridge = netlink.find_link_index(&name).context(|| format!("look up bridge {name}"))?;
        let marker = self.directories.root().join(TEARDOWN_MARKER);
        if bridge.is_some() || marker.exists() {
            // A full disk must not prevent the removal.
            let _ = fs::write(&marker, "");
            // Each removal mostly waits for the kernel, so they overlap.
            thread::scope(|scope| {
                let table = scope.spawn(|| nft::remove(&self.directories.nft_table()));
                docker_firewall::remove(&name);
                netlink.delete(&name).context(|| format!("remove bridge {name}"))?;
                table.join().unwrap_or_else(|panic| resume_unwind(panic))
            })?;
            let _ = fs::remove_file(marker);
        }
        state.bridge = None;
        // Delete the veths that the kernel has not cleaned up yet.
        delete_interfaces(&self.directories, &BTreeSet::new())
    }
}

/// Enables forwarding on all interfaces. It is never disabled again, because other services may
/// have come to rely on it.
fn enable_forwarding() -> Result<(), Error> {
    bridge_netns::run(|| fs::write(IP_FORWARD_SYSCTL, "1")).context(|| "enable forwarding".into())
}

/// Reads the routing tables of the host and, if separate, of the bridge's namespace.
fn read_routes() -> Result<String, Error> {
    let read = |path: &str| fs::read_to_string(path);
    let mut routes = read("/proc/net/route").context(|| "read the host's routes".into())?;
    if bridge_netns::is_separate() {
        routes += &bridge_netns::run(|| read("/proc/thread-self/net/route"))
            .context(|| "read the Pods' routes".into())?;
    }
    Ok(routes)
}

/// Ignores IPv6 router advertisements on an interface in the current namespace. Any Pod could send
/// them to hijack the traffic of the host and other Pods.
fn disable_accept_ra(interface: &str) {
    match fs::write(format!("/proc/sys/net/ipv6/conf/{interface}/accept_ra"), "0") {
        // The file is missing if IPv6 is disabled.
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(interface, %error, "failed to disable IPv6 router advertisements")
        }
        _ => {}
    }
}

/// Brings up loopback in the calling thread's network namespace.
pub fn set_up_loopback() -> std::io::Result<()> {
    Netlink::open_here()?.set_up(LOOPBACK_INDEX)
}

fn no_free_subnet_error() -> Error {
    Error::Unsupported(
        "no free /22 network within 10.0.0.0/8 for Pods: check the host's routes".into(),
    )
}

/// Deletes this data directory's host-side veths, except those in `keep`.
fn delete_interfaces(directories: &Directories, keep: &BTreeSet<String>) -> Result<(), Error> {
    for name in list_veths(directories)?.iter().filter(|name| !keep.contains(*name)) {
        Netlink::open()
            .and_then(|mut netlink| netlink.delete(name))
            .context(|| format!("remove interface {name}"))?;
    }
    Ok(())
}

/// Lists this data directory's host-side veths.
fn list_veths(directories: &Directories) -> Result<Vec<String>, Error> {
    // Use procfs because sysfs shows the namespace that it was mounted in, not this thread's.
    let interfaces = bridge_netns::run(|| fs::read_to_string("/proc/thread-self/net/dev"))
        .context(|| "list interfaces".into())?;
    let names =
        interfaces.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name.trim());
    Ok(names.filter(|name| directories.is_veth(name)).map(str::to_owned).collect())
}
