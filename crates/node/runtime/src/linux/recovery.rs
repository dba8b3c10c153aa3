//! Crash recovery and final cleanup.
//!
//! Reconciles a runtime root's records with its kernel resources. Running containers and other
//! roots are left alone.

use std::{collections::BTreeSet, fs};

use super::{namespaces::PinnedNamespaces, trash};
use crate::{
    Error,
    host::cgroup::{CgroupLayout, hierarchy},
    linux::{
        cni, containers, member_cgroups,
        network::Network,
        sandbox::{self, HostContext},
        shims::spawner::Spawner,
    },
    state::{
        directories::{CGROUP_TOP, Directories},
        intent_files::IntentFiles,
        records::list_names,
        tmpfs,
    },
};

/// Removes leaked resources and rebuilds the network state. Runs at startup, before any other
/// operation.
pub fn recover(
    directories: &Directories,
    intents: &IntentFiles,
    layout: &CgroupLayout,
    spawner: &Spawner,
) -> Result<Network, Error> {
    let mut addresses = BTreeSet::new();
    let mut unfinished = BTreeSet::new();
    let mut live = BTreeSet::new();
    for id in list_names(&directories.sandboxes())? {
        let directory = directories.sandboxes().join(&id);
        match sandbox::read_record(&directory)? {
            Some(record) => {
                addresses.extend(record.bridge_address());
                live.insert(id);
            }
            None => {
                unfinished.insert(id);
            }
        }
    }
    remove_leaked_cgroups(layout, &directories.cgroup_root(), &live);
    let network = Network::new(directories.clone(), addresses)?;
    let host = HostContext { directories, intents, layout, network: &network, spawner, cni: None };
    for id in unfinished {
        // Creation or removal was interrupted.
        tracing::info!(sandbox = id, "removing an unfinished sandbox");
        let directory = directories.sandboxes().join(&id);
        if let Err(error) = containers::terminate_all(host, &directory, true)
            .and_then(|_| sandbox::tear_down(host, &id, &directory, None))
        {
            tracing::warn!(
                sandbox = id,
                %error,
                "failed to remove an unfinished sandbox; will retry at the next start"
            );
        }
    }
    trash::recover(host, |id| live.contains(id))?;
    cni::recover(directories, |id| live.contains(id))?;
    tmpfs::sweep_roots(directories)?;
    network.remove_leaked_veths(live.iter().filter_map(|id| {
        PinnedNamespaces::all(&directories.sandboxes().join(id)).network_inode()
    }))?;
    Ok(network)
}

/// Removes the sandbox cgroups below `parent` that are not `live`.
fn remove_leaked_cgroups(layout: &CgroupLayout, parent: &str, live: &BTreeSet<String>) {
    for name in member_cgroups::list_child_names(layout, parent) {
        let path = format!("{parent}/{name}");
        if member_cgroups::parse_name(&name).is_some() {
            remove_leaked_cgroups(layout, &path, live);
            continue;
        }
        if live.contains(&name) {
            continue;
        }
        tracing::info!(cgroup = path, "removing a cgroup leaked by an earlier crash");
        if let Err(error) =
            hierarchy::kill(layout, &path).and_then(|()| hierarchy::remove(layout, &path))
        {
            tracing::warn!(
                cgroup = path,
                %error,
                "failed to remove a cgroup; will retry at the next start"
            );
        }
    }
}

/// Removes the root's network and parent cgroups if no sandboxes remain.
pub fn close_empty(host: HostContext<'_>) -> Result<(), Error> {
    if !list_names(&host.directories.sandboxes())?.is_empty() {
        return Ok(());
    }
    let HostContext { directories, layout, network, .. } = host;
    network.remove()?;
    for cgroup in [directories.cgroup_root(), directories.cgroup_shared()] {
        hierarchy::remove(layout, &cgroup)?;
    }
    // The top-level cgroup is shared, so this succeeds only for the last root.
    for directory in layout.directories(CGROUP_TOP) {
        let _ = fs::remove_dir(directory);
    }
    Ok(())
}
