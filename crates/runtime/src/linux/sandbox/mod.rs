//! Making and removing the shared surroundings of a Pod's containers.
//!
//! In: a sandbox specification. Out: pinned namespaces, an address, cgroup, `/etc` files, a record.
//! Never: shows a sandbox before it is complete (`sandbox.json` is written last), or after its address may belong to another.

pub(crate) mod dial;
pub(super) mod namespaces;
pub(crate) mod shared_etc;
pub(super) mod shared_memory;
pub(super) mod sysctls;
pub(super) mod trash;

use std::{
    fs::{self, File},
    io::Read,
    net::Ipv4Addr,
    path::Path,
    sync::Arc,
};

use self::namespaces::Pins;
use super::{
    cgroup::{Layout, hierarchy},
    cni,
    containers::rootfs_pool::Roots,
    network::{HostNetlink, Link, Network, Spare},
    process::ProcessIdentity,
    rootless,
    shims::spawner::Spawner,
    state::{
        directories::Directories,
        intent_files::IntentFiles,
        records::{self, EtcFile, SandboxRecord},
        tmpfs,
    },
};
use crate::{Error, SandboxSpec, clock, error::Context as _, resolver};
use piecework_fs::remove_tree;
use tokio::time::Instant;

/// The kernel's limit for a host name, in bytes.
const MAX_HOSTNAME_BYTES: usize = 64;
/// The beginning of `/etc/hosts`, to the letter as upstream's nodes write it: conformance tests look for the first line.
const MANAGED_HOSTS: &str = "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n";
/// What stands above the machine's own file for Pods in its network.
const HOST_NETWORK_HOSTS: &str = "# Kubernetes-managed hosts file (host network).\n";

/// What all operations on sandboxes need.
#[derive(Clone, Copy)]
pub struct Machine<'a> {
    pub directories: &'a Directories,
    pub intents: &'a IntentFiles,
    pub layout: &'a Layout,
    pub network: &'a Network,
    pub spawner: &'a Spawner,
    pub cni: Option<&'a cni::Places>,
    pub roots: &'a Arc<Roots>,
}

/// Reads a sandbox's record; `None` if there is no (complete) sandbox.
pub fn record(directory: &Path) -> Result<Option<SandboxRecord>, Error> {
    records::read(&directory.join(records::SANDBOX)).context(|| format!("read sandbox {}", directory.display()))
}

/// Who holds the process namespace that the sandbox's containers share; `None` if nobody does.
pub fn process_holder(directory: &Path) -> Result<Option<ProcessIdentity>, Error> {
    let step = || format!("look for the holder of the process namespace of {}", directory.display());
    let holder: Option<ProcessIdentity> = records::read(&directory.join(records::PROCESSES)).context(step)?;
    let Some(holder) = holder else { return Ok(None) };
    Ok(holder.is_alive().context(step)?.then_some(holder))
}

/// Is all there that the containers join? Not after a reboot.
fn complete(directory: &Path, pins: &Pins, spec: &SandboxSpec) -> Result<bool, Error> {
    if !pins.complete() {
        return Ok(false);
    }
    if !spec.share_processes || spec.host_pid {
        return Ok(true);
    }
    Ok(process_holder(directory)?.is_some())
}

/// Makes the sandbox, or repairs it when its namespaces are gone (reboot). Idempotent.
pub fn create(machine: Machine<'_>, spec: &SandboxSpec) -> Result<SandboxRecord, Error> {
    if let Some((field, what)) = out_of_reach(machine.layout, spec).filter(|_| rootless::is_inside()) {
        return Err(Error::Unsupported(format!("{field} needs {what}, which piecework has only as root")));
    }
    let directory = machine.directories.sandbox(&spec.id)?;
    let pins = Pins::of(&directory, spec);
    let existing = record(&directory)?;
    if let Some(record) = &existing
        && complete(&directory, &pins, spec)?
    {
        return Ok(record.clone());
    }
    let containers = machine.directories.containers(&spec.id)?;
    let tried_before = directory.exists();
    tmpfs::make_directory(machine.directories, &containers)?;
    // Half a set-up of an earlier attempt.
    cni::delete(machine.directories, &spec.id, &pins.network())?;
    machine.network.spares.give_up(&spec.id);
    if tried_before {
        if let Some(number) = pins.network_number() {
            // Whoever is left in there must not answer for the address that the new one gets.
            machine.network.cut_off(number)?;
        }
        pins.release()?;
        shared_memory::release(&directory)?;
        shared_etc::release(&directory)?;
    }
    let cgroup = machine.directories.cgroup_sandbox(&spec.id);
    hierarchy::create_parent(machine.layout, &cgroup)?;
    hierarchy::limit_sandbox(machine.layout, &cgroup, &spec.resources)?;
    let recorded = existing.and_then(|record| record.on_bridge());
    let address = if spec.own_network { Some(machine.network.reserve(recorded)?) } else { None };
    let made = make(machine, spec, &directory, &pins, address);
    match made {
        Ok(record) => Ok(record),
        Err(error) => {
            // The error that stopped the creation is the one to report; what cannot be removed now is collected at the next start.
            let _ = match address.filter(|_| recorded.is_none()) {
                Some(new) => tear_down_unrecorded(machine, &spec.id, &directory, new),
                None => tear_down(machine, &spec.id, &directory, address),
            };
            Err(error)
        }
    }
}

/// No later removal knows of an address that is in no record: it is freed also if the rest fails, as without file descriptors.
fn tear_down_unrecorded(machine: Machine<'_>, id: &str, directory: &Path, address: Ipv4Addr) -> Result<(), Error> {
    let pins = Pins::all(directory);
    if let Some(namespace) = pins.network_number() {
        machine.network.leave_behind(address, namespace);
    }
    let removed = tear_down(machine, id, directory, None);
    // A namespace that stays would answer for the address. This takes no descriptor.
    pins.release()?;
    machine.network.release(address);
    removed
}

/// A field that a Pod cannot have from a server which is not root, and what it would take.
fn out_of_reach(layout: &Layout, spec: &SandboxSpec) -> Option<(&'static str, &'static str)> {
    let machine = "the machine's own namespaces";
    [
        (spec.host_pid, "hostPID", machine),
        (spec.host_ipc, "hostIPC", machine),
        (spec.share_processes && *layout == Layout::Absent, "shareProcessNamespace", "cgroups"),
    ]
    .into_iter()
    .find_map(|(asked, field, what)| asked.then_some((field, what)))
}

fn make(
    machine: Machine<'_>,
    spec: &SandboxSpec,
    directory: &Path,
    pins: &Pins,
    address: Option<Ipv4Addr>,
) -> Result<SandboxRecord, Error> {
    let hostname: String = spec.hostname.chars().take(MAX_HOSTNAME_BYTES).collect();
    let mut host_netlink = HostNetlink::open()?;
    let cni = machine.cni.filter(|_| spec.own_network);
    let link = if cni.is_some() { Link::Services } else { Link::Whole };
    // Before the pins, which say whether the sandbox is complete.
    shared_memory::make(directory, spec)?;
    let spare = if spec.own_network && link == Link::Whole { machine.network.take_spare(&mut host_netlink) } else { None };
    let enter = || machine.network.move_in(spare.as_ref()?, address?);
    let inside = |is_there: bool| {
        if let Some(address) = address.filter(|_| !is_there) {
            machine.network.attach(link, address, &mut host_netlink)?;
        }
        if spec.own_network && !is_there {
            sysctls::set_usual();
        }
        sysctls::set(spec)
    };
    let made = pins.make(&hostname, enter, inside)?.unwrap_or_else(Instant::now);
    if link == Link::Whole {
        machine.network.spares.lend(spec, made);
    }
    let given = cni.map(|places| cni::add(places, machine.directories, spec, &pins.network())).transpose()?;
    let (address, for_services) = if given.is_some() { (given, address) } else { (address, None) };
    let record = SandboxRecord { spec: spec.clone(), address, created_at: clock::now(), etc: etc(spec, address), for_services };
    shared_etc::create(directory, &record)?;
    if spec.share_processes && !spec.host_pid {
        hold_processes(machine, &spec.id, directory)?;
    }
    records::write(&directory.join(records::SANDBOX), &record, false).context(|| "write sandbox.json".into())?;
    Ok(record)
}

/// The files below `/etc` that all containers of a Pod get over their image's.
pub(crate) fn etc(spec: &SandboxSpec, address: Option<Ipv4Addr>) -> Vec<EtcFile> {
    let hostname: String = spec.hostname.chars().take(MAX_HOSTNAME_BYTES).collect();
    let resolver = spec.resolv_conf.clone().unwrap_or_else(|| resolver::of_machine(spec.own_network));
    let files = [("hostname", format!("{hostname}\n")), ("hosts", hosts(spec, &hostname, address)), ("resolv.conf", resolver)];
    files.map(|(name, content)| EtcFile { target: format!("/etc/{name}"), content }).into()
}

/// Starts the process that holds the process namespace, and returns when it is recorded.
fn hold_processes(machine: Machine<'_>, id: &str, directory: &Path) -> Result<(), Error> {
    let report = machine.spawner.pause(directory, &machine.directories.cgroup_pause(id))?;
    let mut told = [0];
    match File::from(report).read(&mut told) {
        Ok(1) => Ok(()),
        _ => Err(Error::Failed("the process that holds a Pod's process namespace could not be started: see spawner.log".into())),
    }
}

/// Removes the (containerless) sandbox with all traces. Idempotent.
pub fn tear_down(machine: Machine<'_>, id: &str, directory: &Path, address: Option<Ipv4Addr>) -> Result<(), Error> {
    hierarchy::discard(machine.layout, &machine.directories.cgroup_sandbox(id))?;
    // What is not given back now is told in its own record, which outlives the rest.
    let network = Pins::all(directory).network();
    let given_back = cni::delete(machine.directories, id, &network);
    discard(machine, directory, address, machine.network.spares.ended(id, &network))?;
    given_back
}

/// Lets go of namespaces and address and deletes the directory. `spare`: its network namespace, if another Pod may get it.
pub fn discard(machine: Machine<'_>, directory: &Path, address: Option<Ipv4Addr>, spare: Option<Spare>) -> Result<(), Error> {
    let pins = Pins::all(directory);
    if let Some(address) = address.filter(|_| spare.is_none())
        && let Some(namespace) = pins.network_number()
    {
        machine.network.leave_behind(address, namespace);
    }
    pins.release()?;
    shared_memory::release(directory)?;
    shared_etc::release(directory)?;
    tmpfs::forget(machine.intents, directory, |root, secluded| machine.roots.give_back(root, secluded))?;
    let record = directory.join(records::SANDBOX);
    match fs::remove_file(&record) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error).context(|| format!("delete {}", record.display())),
        _ => {}
    }
    // Without a record: once the address is free another sandbox may have it, and a repeated removal must not take it away.
    if let Some(address) = address {
        if let Some(spare) = spare {
            machine.network.move_out(spare, address);
        }
        machine.network.release(address);
    }
    match remove_tree(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error).context(|| format!("delete {}", directory.display())),
        _ => Ok(()),
    }
}

fn hosts(spec: &SandboxSpec, hostname: &str, address: Option<Ipv4Addr>) -> String {
    let mut text = String::from(MANAGED_HOSTS);
    match (address, &spec.domain) {
        (Some(address), Some(domain)) => {
            // The host name may be the whole name already (`setHostnameAsFQDN`).
            let first = hostname.strip_suffix(domain.as_str()).and_then(|first| first.strip_suffix('.')).unwrap_or(hostname);
            text.push_str(&format!("{address}\t{first}.{domain}\t{first}\n"));
        }
        (Some(address), None) => text.push_str(&format!("{address}\t{hostname}\n")),
        // With the host's network, its own names hold.
        (None, _) => {
            if let Ok(own) = fs::read_to_string("/etc/hosts") {
                text = format!("{HOST_NETWORK_HOSTS}{own}");
            }
        }
    }
    for line in &spec.hosts {
        text.push_str(line);
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_finds_itself() {
        let address = Some(Ipv4Addr::new(10, 1, 2, 3));
        let mut spec = SandboxSpec::default();
        let plain = hosts(&spec, "web-0", address);
        assert!(plain.starts_with("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n"), "{plain}");
        assert!(plain.ends_with("fe00::2\tip6-allrouters\n10.1.2.3\tweb-0\n"), "{plain}");
        assert!(hosts(&spec, "web-0", None).starts_with("# Kubernetes-managed hosts file"));
        spec.domain = Some("web.default.svc.cluster.local".into());
        spec.hosts = vec!["10.9.9.9\tother".into()];
        for hostname in ["web-0", "web-0.web.default.svc.cluster.local"] {
            let text = hosts(&spec, hostname, address);
            assert!(text.ends_with("10.1.2.3\tweb-0.web.default.svc.cluster.local\tweb-0\n10.9.9.9\tother\n"), "{text}");
        }
    }
}
