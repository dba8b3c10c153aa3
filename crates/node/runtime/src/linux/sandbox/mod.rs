//! Creates and removes Pod sandboxes: pinned namespaces, an address, a cgroup and `/etc` files.
//!
//! A sandbox exists only while `sandbox.json` does. That record is written last and deleted before
//! the address is released.

pub(crate) mod dial;

use std::{
    fs::{self, File},
    io::Read,
    net::Ipv4Addr,
    path::Path,
};

use piecework_fs::remove_tree;

use super::{
    cni, member_cgroups,
    network::{HostNetlink, LinkRole, Network},
    shims::spawner::Spawner,
    user_namespace,
};
use crate::{
    Error, SandboxSpec, clock,
    error::Context as _,
    host::{
        cgroup::{CgroupLayout, hierarchy},
        features, privileges,
        process::ProcessIdentity,
        rootless, sysctls,
    },
    linux::namespaces::PinnedNamespaces,
    resolver,
    state::{
        directories::Directories,
        intent_files::IntentFiles,
        records::{self, EtcFile, SandboxRecord},
        shared_etc, shared_memory, tmpfs,
    },
};

/// The kernel's limit for a host name, in bytes.
const MAX_HOSTNAME_BYTES: usize = 64;
/// The start of `/etc/hosts`, identical to the kubelet's. Conformance tests check the first line.
const MANAGED_HOSTS: &str = "# Kubernetes-managed hosts file.\n\
    127.0.0.1\tlocalhost\n\
    ::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::0\tip6-localnet\n\
    fe00::0\tip6-mcastprefix\n\
    fe00::1\tip6-allnodes\n\
    fe00::2\tip6-allrouters\n";
/// The header placed before the host's own `/etc/hosts` for host-network Pods.
const HOST_NETWORK_HOSTS: &str = "# Kubernetes-managed hosts file (host network).\n";

/// The host resources that sandbox operations use.
#[derive(Clone, Copy)]
pub struct HostContext<'a> {
    pub directories: &'a Directories,
    pub intents: &'a IntentFiles,
    pub layout: &'a CgroupLayout,
    pub network: &'a Network,
    pub spawner: &'a Spawner,
    pub cni: Option<&'a cni::CniPaths>,
}

/// Reads a sandbox's record. Returns `None` if the sandbox is missing or incomplete.
pub fn read_record(directory: &Path) -> Result<Option<SandboxRecord>, Error> {
    records::read(&directory.join(records::SANDBOX))
        .context(|| format!("read sandbox {}", directory.display()))
}

/// Returns the live pause process that holds the sandbox's shared PID namespace, if any.
pub fn find_pause_process(directory: &Path) -> Result<Option<ProcessIdentity>, Error> {
    let step = || format!("check the pause process of {}", directory.display());
    let pause: Option<ProcessIdentity> =
        records::read(&directory.join(records::PROCESSES)).context(step)?;
    let Some(pause) = pause else { return Ok(None) };
    Ok(pause.is_alive().context(step)?.then_some(pause))
}

/// Returns whether all of the sandbox's namespaces exist, which is not the case after a reboot.
fn is_complete(
    directory: &Path,
    pins: &PinnedNamespaces,
    spec: &SandboxSpec,
) -> Result<bool, Error> {
    if !pins.all_pinned() {
        return Ok(false);
    }
    if !spec.share_processes || spec.host_pid {
        return Ok(true);
    }
    Ok(find_pause_process(directory)?.is_some())
}

/// Creates the sandbox, or repairs it if its namespaces are gone. Idempotent.
///
/// # Errors
///
/// Fails if the spec needs root in rootless mode or a setup step fails.
pub fn create(host: HostContext<'_>, spec: &SandboxSpec) -> Result<SandboxRecord, Error> {
    if !spec.host_processes && !privileges::can_mount() {
        return Err(Error::Unsupported(
            "this node runs only host processes, because it may not create namespaces; see \
             `piecework doctor`"
                .into(),
        ));
    }
    if let Some((field, requirement)) = find_unsupported_rootless_field(host.layout, spec)
        .filter(|_| rootless::is_active() && !spec.host_processes)
    {
        return Err(Error::Unsupported(format!(
            "{field} needs {requirement}; run piecework as root"
        )));
    }
    spec.runtime_handler.as_deref().map_or(Ok(()), features::check_handler)?;
    if spec.own_users {
        features::check_user_namespaces()?;
    }
    let directory = host.directories.sandbox(&spec.id)?;
    let pins = PinnedNamespaces::from_spec(&directory, spec);
    let existing = read_record(&directory)?;
    if let Some(record) = &existing
        && is_complete(&directory, &pins, spec)?
    {
        return Ok(record.clone());
    }
    let containers = host.directories.containers(&spec.id)?;
    let is_retry = directory.exists();
    tmpfs::create_sandbox_directory(host.directories, host.intents, &containers)?;
    // Clean up after any earlier partial attempt.
    cni::delete(host.directories, &spec.id, &pins.network_path())?;
    if is_retry {
        if let Some(inode) = pins.network_inode() {
            // The old namespace must not respond to the new one's address.
            host.network.disconnect(inode)?;
        }
        pins.release()?;
        shared_memory::release(&directory)?;
        shared_etc::release(&directory)?;
    }
    let member = spec.account.as_ref().map(|account| account.uid);
    let cgroup = format!("{}/{}", member_cgroups::build_path(host.directories, member), spec.id);
    let top = host.directories.cgroup_root();
    hierarchy::create_parent(host.layout, &cgroup)?;
    hierarchy::apply_sandbox_limits(host.layout, &top, &cgroup, &spec.resources)?;
    let recorded = existing.and_then(|record| record.bridge_address());
    let address = if spec.own_network { Some(host.network.reserve(recorded)?) } else { None };
    let result = match spec.host_processes {
        true => record_host_sandbox(spec, &directory),
        false => set_up(host, spec, &directory, &pins, address),
    };
    match result {
        Ok(record) => Ok(record),
        Err(error) => {
            // Report the original error. Anything that cannot be removed now is cleaned up at the
            // next start.
            let _ = match address.filter(|_| recorded.is_none()) {
                Some(new) => tear_down_unrecorded(host, &spec.id, &directory, new),
                None => tear_down(host, &spec.id, &directory, address),
            };
            Err(error)
        }
    }
}

/// Tears down a sandbox whose address is not recorded. The address is released even if the rest
/// fails, for example with `EMFILE`, since a later removal would not find it.
fn tear_down_unrecorded(
    host: HostContext<'_>,
    id: &str,
    directory: &Path,
    address: Ipv4Addr,
) -> Result<(), Error> {
    let pins = PinnedNamespaces::all(directory);
    if let Some(namespace) = pins.network_inode() {
        host.network.track_lingering(address, namespace, None);
    }
    let removed = tear_down(host, id, directory, None);
    // A surviving namespace would still respond to the address. Unpinning needs no fd.
    pins.release()?;
    host.network.release(address);
    removed
}

/// Returns a Pod field that rootless mode cannot support, and what it requires.
fn find_unsupported_rootless_field(
    layout: &CgroupLayout,
    spec: &SandboxSpec,
) -> Option<(&'static str, &'static str)> {
    let host = "the host's namespaces";
    [
        (spec.host_pid, "hostPID", host),
        (spec.host_ipc, "hostIPC", host),
        (
            spec.share_processes && *layout == CgroupLayout::Absent,
            "shareProcessNamespace",
            "cgroups",
        ),
    ]
    .into_iter()
    .find_map(|(requested, field, requirement)| requested.then_some((field, requirement)))
}

fn record_host_sandbox(spec: &SandboxSpec, directory: &Path) -> Result<SandboxRecord, Error> {
    let record = SandboxRecord {
        spec: spec.clone(),
        address: None,
        created_at: clock::now(),
        etc: Vec::new(),
        services_address: None,
        first_host_id: None,
    };
    records::write(&directory.join(records::SANDBOX), &record, false)
        .context(|| "write sandbox.json".into())?;
    Ok(record)
}

fn set_up(
    host: HostContext<'_>,
    spec: &SandboxSpec,
    directory: &Path,
    pins: &PinnedNamespaces,
    address: Option<Ipv4Addr>,
) -> Result<SandboxRecord, Error> {
    let hostname: String = spec.hostname.chars().take(MAX_HOSTNAME_BYTES).collect();
    let mut host_netlink = HostNetlink::open()?;
    let cni = host.cni.filter(|_| spec.own_network);
    let link = if cni.is_some() { LinkRole::Services } else { LinkRole::Primary };
    // Do this before pinning the namespaces, which marks the sandbox as complete.
    shared_memory::create(directory, spec)?;
    let owned = spec
        .own_users
        .then(|| user_namespace::create(host.spawner, directory, spec))
        .transpose()?;
    let configure = || {
        if let Some(address) = address {
            host.network.attach(link, address, &mut host_netlink)?;
        }
        if spec.own_users {
            // The sysctls were set from inside the user namespace.
            return Ok(());
        }
        if spec.own_network {
            sysctls::set_defaults(rootless::read_max_gid());
        }
        sysctls::set(spec)
    };
    match &owned {
        Some(owned) => pins.adopt(owned, &hostname, configure)?,
        None => pins.create(&hostname, configure)?,
    }
    let cni_address = cni
        .map(|paths| cni::add(paths, host.directories, spec, &pins.network_path()))
        .transpose()?;
    let (address, services_address) =
        if cni_address.is_some() { (cni_address, address) } else { (address, None) };
    let record = SandboxRecord {
        spec: spec.clone(),
        address,
        created_at: clock::now(),
        etc: build_etc_files(spec, address),
        services_address,
        first_host_id: owned.map(|owned| owned.first_host_id),
    };
    shared_etc::create(directory, &record)?;
    if spec.share_processes && !spec.host_pid {
        start_pause(host, &spec.id, directory)?;
    }
    records::write(&directory.join(records::SANDBOX), &record, false)
        .context(|| "write sandbox.json".into())?;
    Ok(record)
}

/// Returns the `/etc` files that are mounted into each of the Pod's containers.
pub(crate) fn build_etc_files(spec: &SandboxSpec, address: Option<Ipv4Addr>) -> Vec<EtcFile> {
    let hostname: String = spec.hostname.chars().take(MAX_HOSTNAME_BYTES).collect();
    let resolver = spec
        .resolv_conf
        .clone()
        .unwrap_or_else(|| resolver::read_host_resolv_conf(spec.own_network));
    let files = [
        ("hostname", format!("{hostname}\n")),
        ("hosts", build_hosts_file(spec, &hostname, address)),
        ("resolv.conf", resolver),
    ];
    files.map(|(name, content)| EtcFile { target: format!("/etc/{name}"), content }).into()
}

/// Starts the pause process and waits until it is recorded.
fn start_pause(host: HostContext<'_>, id: &str, directory: &Path) -> Result<(), Error> {
    // Container IDs are longer, so they cannot collide with this name.
    let cgroup =
        format!("{}/pause", member_cgroups::find_sandbox(host.layout, host.directories, id));
    let report = host.spawner.start_pause(directory, &cgroup)?;
    let mut byte = [0];
    match File::from(report).read(&mut byte) {
        Ok(1) => Ok(()),
        _ => Err(Error::Failed("failed to start the Pod's pause process: see spawner.log".into())),
    }
}

/// Removes all resources of a sandbox that has no containers. Idempotent.
pub fn tear_down(
    host: HostContext<'_>,
    id: &str,
    directory: &Path,
    address: Option<Ipv4Addr>,
) -> Result<(), Error> {
    hierarchy::discard(
        host.layout,
        &member_cgroups::find_sandbox(host.layout, host.directories, id),
    )?;
    // Continue if this fails: the CNI record outlives the sandbox, so it is retried later.
    let network = PinnedNamespaces::all(directory).network_path();
    let cni_result = cni::delete(host.directories, id, &network);
    discard(host, directory, address)?;
    cni_result
}

/// Releases the namespaces and address and deletes the directory.
pub fn discard(
    host: HostContext<'_>,
    directory: &Path,
    address: Option<Ipv4Addr>,
) -> Result<(), Error> {
    let pins = PinnedNamespaces::all(directory);
    if let Some(address) = address
        && let Some(namespace) = pins.network_inode()
    {
        host.network.track_lingering(address, namespace, File::open(pins.network_path()).ok());
    }
    pins.release()?;
    shared_memory::release(directory)?;
    shared_etc::release(directory)?;
    tmpfs::remove_containers(host.intents, directory)?;
    let record = directory.join(records::SANDBOX);
    match fs::remove_file(&record) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).context(|| format!("delete {}", record.display()));
        }
        _ => {}
    }
    // Release the address only after the record is gone, so that a retry cannot take it from its
    // next owner.
    if let Some(address) = address {
        host.network.release(address);
    }
    match remove_tree(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).context(|| format!("delete {}", directory.display()))
        }
        _ => Ok(()),
    }
}

fn build_hosts_file(spec: &SandboxSpec, hostname: &str, address: Option<Ipv4Addr>) -> String {
    let mut text = String::from(MANAGED_HOSTS);
    match (address, &spec.domain) {
        (Some(address), Some(domain)) => {
            // The hostname may already be fully qualified (`setHostnameAsFQDN`).
            let short_name = hostname
                .strip_suffix(domain.as_str())
                .and_then(|short_name| short_name.strip_suffix('.'))
                .unwrap_or(hostname);
            text.push_str(&format!("{address}\t{short_name}.{domain}\t{short_name}\n"));
        }
        (Some(address), None) => text.push_str(&format!("{address}\t{hostname}\n")),
        // Host-network Pods use the host's entries.
        (None, _) => {
            if let Ok(host_entries) = fs::read_to_string("/etc/hosts") {
                text = format!("{HOST_NETWORK_HOSTS}{host_entries}");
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
    fn hosts_file_contains_the_pod() {
        let address = Some(Ipv4Addr::new(10, 1, 2, 3));
        let mut spec = SandboxSpec::default();
        let plain = build_hosts_file(&spec, "web-0", address);
        assert!(
            plain.starts_with("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n"),
            "{plain}"
        );
        assert!(plain.ends_with("fe00::2\tip6-allrouters\n10.1.2.3\tweb-0\n"), "{plain}");
        assert!(
            build_hosts_file(&spec, "web-0", None).starts_with("# Kubernetes-managed hosts file")
        );
        spec.domain = Some("web.default.svc.cluster.local".into());
        spec.hosts = vec!["10.9.9.9\tother".into()];
        for hostname in ["web-0", "web-0.web.default.svc.cluster.local"] {
            let text = build_hosts_file(&spec, hostname, address);
            assert!(
                text.ends_with(
                    "10.1.2.3\tweb-0.web.default.svc.cluster.local\tweb-0\n10.9.9.9\tother\n"
                ),
                "{text}"
            );
        }
    }
}
