//! The Pods' network on one machine: a bridge, a pair of interfaces per sandbox, addresses, masquerading, Services.
//!
//! In: sandboxes that come and go, what is to be delivered where. Out: an address for each, with the way out through the host.
//! A Pod's address is its own network, and everything goes to the bridge's address first: only then does the host see the answers that a
//! Service's Pod gives to another Pod, and can give them the Service's address again.
//! Never: makes anything but routes before the first sandbox needs it; leaves anything after the last is gone and `remove` was called.

mod bridge;
mod docker_firewall;
mod link;
mod netlink;
mod netns_pool;
mod nft;
mod rules;
mod subnet;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
};

use self::netlink::Netlink;
pub use self::{
    link::{HostNetlink, Link},
    netns_pool::{Spare, Spares},
    nft::search_path,
    subnet::Subnet,
};
use super::state::{directories::Directories, records};
use crate::{
    Error, bridge_netns,
    error::Context as _,
    forwarding::{AddressRange, Forwarding, LONGEST_POD_PREFIX, PodNetwork, PodRoute},
};

/// Where the chosen network is kept, so that a restart does not move running Pods.
const RECORD: &str = "network.json";
/// Whether packets within a bridge pass the packet filter (the module br_netfilter, which Docker loads).
const BRIDGE_FILTERED: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
/// Whether packets are passed on between interfaces.
const FORWARDS: &str = "/proc/sys/net/ipv4/ip_forward";

/// The number that the loopback interface has in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// State of the Pod network.
pub struct Network {
    directories: Directories,
    state: Mutex<State>,
    /// Of its own, and taken before `state`: sandboxes must not wait for `nft`.
    applied: Mutex<Applied>,
    pub spares: Arc<Spares>,
}

#[derive(Default)]
struct State {
    subnet: Option<Subnet>,
    /// The bridge's number, once bridge and masquerading are in place.
    bridge: Option<u32>,
    used: BTreeSet<Ipv4Addr>,
    last: Option<Ipv4Addr>,
    /// Free addresses that the namespace of their last Pod may still have, with name and number of its interface at the bridge.
    left_behind: BTreeMap<Ipv4Addr, (String, u32)>,
    /// Not for Pods.
    kept_free: Option<AddressRange>,
}

/// What the machine delivers.
#[derive(Default)]
struct Applied {
    /// The bridge that it holds for; another one has the rules that it was made with, or those of an earlier process.
    bridge: Option<u32>,
    forwarding: Forwarding,
}

impl Network {
    /// `used`: addresses of the sandboxes on disk.
    pub fn new(directories: Directories, used: BTreeSet<Ipv4Addr>) -> Result<Self, Error> {
        let record = directories.root().join(RECORD);
        let subnet = records::read(&record).context(|| format!("read {}", record.display()))?;
        let state = Mutex::new(State { subnet, used, ..State::default() });
        Ok(Network { directories, state, applied: Mutex::default(), spares: Arc::default() })
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        // A panic while the lock was held leaves at worst an address reserved.
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Reserves an address (`wanted`, if it is free or the sandbox had it before) and sees to the bridge.
    pub fn reserve(&self, wanted: Option<Ipv4Addr>) -> Result<Ipv4Addr, Error> {
        let mut state = self.state();
        let subnet = self.ready(&mut state)?;
        let address = match wanted {
            Some(address) => address,
            None => subnet.allocate(&state.used, state.last).ok_or_else(|| {
                Error::Failed(format!(
                    "all {} addresses of the Pod network {}/{} are in use, which is also what one Linux bridge can take: \
                         wait for Pods to end, or use hostNetwork",
                    subnet.capacity(),
                    subnet.network,
                    subnet.prefix
                ))
            })?,
        };
        state.used.insert(address);
        state.last = Some(address);
        drop(state);
        self.take_back(address);
        Ok(address)
    }

    /// Whether somebody has asked for Services (`prepare`).
    pub fn leads_to_services(&self) -> bool {
        self.state().kept_free.is_some()
    }

    /// Sees to the bridge. A network that is not in use and meets `kept_free` is given up for another.
    pub fn prepare(&self, kept_free: AddressRange) -> Result<PodNetwork, Error> {
        let mut state = self.state();
        state.kept_free = Some(kept_free);
        if let Some(subnet) = state.subnet
            && subnet.meets(kept_free)
        {
            if state.used.is_empty() {
                self.remove_shared(&mut state)?;
                state.subnet = None;
            } else {
                tracing::warn!(
                    "the Pod network {}/{} is within {kept_free}: its Pods do not reach Services that have their addresses",
                    subnet.network,
                    subnet.prefix
                );
            }
        }
        let subnet = self.ready(&mut state)?;
        subnet.pod_network().ok_or_else(|| Error::Failed(format!("the recorded Pod network has a prefix of {} bits", subnet.prefix)))
    }

    /// Settles the network without making anything (see `Runtime::choose_network`).
    pub fn choose(
        &self,
        wanted: Option<AddressRange>,
        salt: u64,
        kept_free: AddressRange,
        taken: &[AddressRange],
    ) -> Result<AddressRange, Error> {
        if let Some(wanted) = wanted.filter(|wanted| wanted.prefix() > LONGEST_POD_PREFIX) {
            return Err(Error::Failed(format!("the network {wanted} has no address for a Pod")));
        }
        let mut state = self.state();
        state.kept_free = Some(kept_free);
        let fits = |subnet: &Subnet| match wanted {
            Some(wanted) => *subnet == Subnet::of_range(wanted),
            None => !subnet.meets(kept_free) && !taken.iter().any(|range| subnet.meets(*range)),
        };
        let subnet = match state.subnet {
            // One with Pods in it stays in any case.
            Some(subnet) if fits(&subnet) || !state.used.is_empty() => subnet,
            before => {
                if before.is_some() {
                    self.remove_shared(&mut state)?;
                }
                let subnet = match wanted {
                    Some(wanted) => Subnet::of_range(wanted),
                    None => {
                        let routes = routes()?;
                        let not = [&[kept_free][..], taken].concat();
                        Subnet::choose((self.directories.hash() >> 24) ^ salt, &routes, &not).ok_or_else(none_free)?
                    }
                };
                self.settle(&mut state, subnet)?;
                subnet
            }
        };
        Ok(subnet.pod_network().ok_or_else(|| Error::Failed(format!("a Pod network of {} bits", subnet.prefix)))?.range)
    }

    /// From now on, also after a restart.
    fn settle(&self, state: &mut State, subnet: Subnet) -> Result<(), Error> {
        let record = self.directories.root().join(RECORD);
        records::write(&record, &subnet, true).context(|| format!("write {}", record.display()))?;
        state.subnet = Some(subnet);
        Ok(())
    }

    /// Has the kernel send what is for `wanted` networks to their machines (see `Runtime::route`).
    pub fn route(&self, wanted: &[PodRoute]) -> Result<Vec<(PodRoute, String)>, Error> {
        let step = || "set the routes to other machines' Pods".to_owned();
        let mut netlink = Netlink::open().context(step)?;
        let known = netlink.routes().context(step)?;
        for stale in known.iter().filter(|known| !wanted.contains(known)) {
            netlink.delete_route(*stale).context(step)?;
        }
        let mut unreachable = Vec::new();
        for route in wanted.iter().filter(|route| !known.contains(route)) {
            if let Err(error) = netlink.add_route(*route) {
                unreachable.push((*route, error.to_string()));
            }
        }
        Ok(unreachable)
    }

    /// Delivers as `wanted` says from now on. The bridge is there (`prepare`).
    pub fn forward(&self, wanted: &Forwarding) -> Result<(), Error> {
        // A panic while the lock was held leaves at worst rules that do not fit; see below.
        let mut applied = self.applied.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (subnet, bridge) = {
            let state = self.state();
            match (state.subnet, state.bridge) {
                (Some(subnet), Some(bridge)) => (subnet, bridge),
                _ => return Err(Error::Failed("the Pod network is not set up".into())),
            }
        };
        let before = (applied.bridge == Some(bridge)).then(|| std::mem::take(&mut applied.forwarding));
        applied.bridge = None;
        let (table, name) = (self.directories.nft_table(), self.directories.bridge());
        let place = rules::Place { table: &table, bridge: &name, subnet };
        let changes = match &before {
            Some(before) => rules::update(place, before, wanted),
            None => rules::install(place, wanted),
        };
        if !changes.is_empty() {
            match nft::run(&changes) {
                // Somebody may have changed our table (a firewall's restart empties all): it is made anew, whole.
                Err(Error::Failed(why)) if before.is_some() => {
                    tracing::warn!("making all rules of the Pod network anew, a change did not fit what is there: {why}");
                    nft::run(&rules::install(place, wanted))?;
                }
                result => result?,
            }
        }
        if before.as_ref().is_none_or(|before| before.pod_networks != wanted.pod_networks) {
            docker_firewall::allow(&name, &wanted.pod_networks);
        }
        if let Some(Err(error)) = before.map(|before| netlink::conntrack::delete_stale_flows(&before, wanted)) {
            tracing::warn!(%error, "failed to delete conntrack entries; UDP clients may keep sending to removed endpoints");
        }
        *applied = Applied { bridge: Some(bridge), forwarding: wanted.clone() };
        Ok(())
    }

    /// Brings back what `forward` has made, if somebody has taken it away.
    pub fn restore(&self) -> Result<(), Error> {
        let mut applied = self.applied.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.restore_bridge()?;
        let (subnet, bridge) = {
            let state = self.state();
            (state.subnet, state.bridge)
        };
        if bridge.is_some() && bridge_netns::on(|| fs::read_to_string(FORWARDS)).is_ok_and(|setting| setting.trim() == "0") {
            tracing::warn!("net.ipv4.ip_forward was switched off, as by a file in /etc/sysctl.d; Pods need it, so it is switched on again");
            enable_forwarding()?;
        }
        let Some(subnet) = subnet.filter(|_| bridge.is_some() && applied.bridge.is_some()) else { return Ok(()) };
        let (table, name) = (self.directories.nft_table(), self.directories.bridge());
        // Docker may have started since the last check.
        docker_firewall::allow(&name, &applied.forwarding.pod_networks);
        // A new bridge may have brought rules without Services.
        if applied.bridge != bridge || !nft::has_chain(&table, rules::LAST_CHAIN)? {
            tracing::warn!("the rules of the Pod network are gone, as after the restart of a firewall; they are made anew");
            nft::run(&rules::install(rules::Place { table: &table, bridge: &name, subnet }, &applied.forwarding))?;
            applied.bridge = bridge;
        }
        Ok(())
    }

    fn ready(&self, state: &mut State) -> Result<Subnet, Error> {
        let subnet = match state.subnet {
            Some(subnet) => subnet,
            None => {
                let routes = routes()?;
                let kept_free: Vec<AddressRange> = state.kept_free.into_iter().collect();
                let subnet = Subnet::choose(self.directories.hash() >> 24, &routes, &kept_free).ok_or_else(none_free)?;
                self.settle(state, subnet)?;
                subnet
            }
        };
        if state.bridge.is_none() {
            state.bridge = Some(self.make_bridge(subnet)?);
        }
        Ok(subnet)
    }

    /// Frees the address of a sandbox whose namespaces have been let go. The kernel removes the interfaces with the namespace, many at a
    /// time; asking for each one here would hold the caller, and all other network changes, for 20 ms. A namespace that may serve again has
    /// been looked at before (`move_out`).
    pub fn release(&self, address: Ipv4Addr) {
        self.state().used.remove(&address);
    }

    /// Removes interfaces of this root that belong to no sandbox. `namespaces`: the numbers of the sandboxes' network namespaces, where
    /// this root has made them.
    pub fn collect_leaks(&self, namespaces: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        // Earlier versions named all by their addresses.
        let mut expected: BTreeSet<String> = self.state().used.iter().map(|address| self.directories.veth(*address)).collect();
        expected.extend(namespaces.into_iter().map(|number| self.directories.veth_of_namespace(number)));
        delete_interfaces(&self.directories, &expected)
    }

    /// Takes the interfaces away from a network namespace of this number, in which somebody may still be.
    pub fn cut_off(&self, namespace: u64) -> Result<(), Error> {
        let name = self.directories.veth_of_namespace(namespace);
        Netlink::open().and_then(|mut netlink| netlink.delete(&name)).context(|| format!("remove interface {name}"))
    }

    /// Removes bridge and masquerading if no sandbox is left.
    pub fn remove(&self) -> Result<(), Error> {
        let mut state = self.state();
        if state.used.is_empty() { self.remove_shared(&mut state) } else { Ok(()) }
    }

    fn remove_shared(&self, state: &mut State) -> Result<(), Error> {
        self.spares.discard_idle();
        let name = self.directories.bridge();
        let mut netlink = Netlink::open().context(|| format!("remove bridge {name}"))?;
        if netlink.index(&name).context(|| format!("look for bridge {name}"))?.is_some() {
            nft::remove(&self.directories.nft_table())?;
            docker_firewall::remove(&name);
            netlink.delete(&name).context(|| format!("remove bridge {name}"))?;
        }
        state.bridge = None;
        // Whatever the kernel has not got round to.
        delete_interfaces(&self.directories, &BTreeSet::new())
    }
}

/// Both the bridge and the interfaces that lead out must forward. Left on: other services may rely on it by now.
fn enable_forwarding() -> Result<(), Error> {
    bridge_netns::on(|| fs::write(FORWARDS, "1")).context(|| "enable forwarding".into())
}

/// The machine's, and those of the network namespace that the bridge is in, if that is another one.
fn routes() -> Result<String, Error> {
    let read = |path: &str| fs::read_to_string(path);
    let mut routes = read("/proc/net/route").context(|| "read the host's routes".into())?;
    if bridge_netns::is_apart() {
        routes += &bridge_netns::on(|| read("/proc/thread-self/net/route")).context(|| "read the Pods' routes".into())?;
    }
    Ok(routes)
}

/// Keeps an interface of the calling thread's network namespace from taking addresses and routes from whoever calls himself an IPv6 router:
/// any Pod could, and have the traffic of the others, and of the machine.
fn ignore_routers(interface: &str) {
    match fs::write(format!("/proc/sys/net/ipv6/conf/{interface}/accept_ra"), "0") {
        // Without IPv6 there are no such routers.
        Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(interface, %error, "IPv6 routers are not ignored"),
        _ => {}
    }
}

/// Switches the loopback interface of the calling thread's network namespace on.
pub fn set_up_loopback() -> std::io::Result<()> {
    Netlink::open_here()?.set_up(LOOPBACK_INDEX)
}

fn none_free() -> Error {
    Error::Unsupported("no free /22 network within 10.0.0.0/8 for Pods: check the host's routes".into())
}

/// Deletes this root's host-side interfaces except those in `keep`.
fn delete_interfaces(directories: &Directories, keep: &BTreeSet<String>) -> Result<(), Error> {
    for name in pair_names(directories)?.iter().filter(|name| !keep.contains(*name)) {
        Netlink::open().and_then(|mut netlink| netlink.delete(name)).context(|| format!("remove interface {name}"))?;
    }
    Ok(())
}

/// This root's host-side interfaces.
fn pair_names(directories: &Directories) -> Result<Vec<String>, Error> {
    // As this thread sees it: what is below /sys shows the namespace that it was mounted in.
    let interfaces = bridge_netns::on(|| fs::read_to_string("/proc/thread-self/net/dev")).context(|| "list interfaces".into())?;
    let names = interfaces.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name.trim());
    Ok(names.filter(|name| directories.is_veth(name)).map(str::to_owned).collect())
}
