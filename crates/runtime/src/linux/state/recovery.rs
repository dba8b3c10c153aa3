//! Putting things right after crashes, and leaving nothing behind at the end.
//!
//! In: the directories of a root and what the kernel still holds in its name. Out: the two in agreement.
//! Never: touches a running container, or anything of another root.

use std::{collections::BTreeSet, fs, sync::Arc};

use super::{
    directories::{CGROUP_TOP, Directories},
    intent_files::IntentFiles,
    tmpfs,
};
use crate::{
    Error,
    linux::{
        cgroup::{Layout, hierarchy},
        cni,
        containers::{self, names, rootfs_pool::Roots},
        network::Network,
        sandbox::{self, Machine, namespaces::Pins, trash},
        shims::spawner::Spawner,
    },
};

/// Where earlier versions had what is `Directories::cgroup_shared` now; no sandbox has such an id.
const EARLIER_SHARED: &str = ".shared";

/// Called when the runtime is opened, before anything else runs in this process.
pub fn recover(
    directories: &Directories,
    intents: &IntentFiles,
    layout: &Layout,
    spawner: &Spawner,
    roots: &Arc<Roots>,
) -> Result<Network, Error> {
    let mut addresses = BTreeSet::new();
    let mut unfinished = BTreeSet::new();
    let mut kept = BTreeSet::new();
    for id in names(&directories.sandboxes())? {
        let directory = directories.sandboxes().join(&id);
        match sandbox::record(&directory)? {
            Some(record) => {
                addresses.extend(record.on_bridge());
                kept.insert(id);
            }
            None => {
                unfinished.insert(id);
            }
        }
    }
    for directory in layout.directories(&directories.cgroup_root()) {
        for child in hierarchy::children(&directory) {
            let name = child.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            // What is in the shared one is also in a sandbox's.
            if !kept.contains(&name) && name != EARLIER_SHARED {
                let path = directories.cgroup_sandbox(&name);
                tracing::info!(cgroup = path, "removing a cgroup that an earlier crash left");
                if let Err(error) = hierarchy::kill(layout, &path).and_then(|()| hierarchy::remove(layout, &path)) {
                    tracing::warn!(cgroup = path, %error, "a cgroup is left until the next start");
                }
            }
        }
    }
    let network = Network::new(directories.clone(), addresses)?;
    let machine = Machine { directories, intents, layout, network: &network, spawner, cni: None, roots };
    for id in unfinished {
        // The creation did not get as far as its record, or the removal not to its end.
        tracing::info!(sandbox = id, "removing an unfinished sandbox");
        let directory = directories.sandboxes().join(&id);
        if let Err(error) = containers::end_all(machine, &directory, true).and_then(|_| sandbox::tear_down(machine, &id, &directory, None))
        {
            tracing::warn!(sandbox = id, %error, "an unfinished sandbox is left until the next start");
        }
    }
    trash::recover(machine, |id| kept.contains(id))?;
    cni::recover(directories, |id| kept.contains(id))?;
    tmpfs::sweep_roots(directories)?;
    network.collect_leaks(kept.iter().filter_map(|id| Pins::all(&directories.sandboxes().join(id)).network_number()))?;
    Ok(network)
}

/// Removes what all sandboxes share, if there are none.
pub fn close_empty(machine: Machine<'_>) -> Result<(), Error> {
    if !names(&machine.directories.sandboxes())?.is_empty() {
        return Ok(());
    }
    remove_common(machine.directories, machine.layout, machine.network)
}

/// Removes what the sandboxes of a root had together. None is left.
pub fn remove_common(directories: &Directories, layout: &Layout, network: &Network) -> Result<(), Error> {
    network.remove()?;
    for cgroup in [directories.cgroup_root(), directories.cgroup_shared()] {
        hierarchy::remove(layout, &cgroup)?;
    }
    // The top is shared with other roots: only the last one succeeds.
    for directory in layout.directories(CGROUP_TOP) {
        let _ = fs::remove_dir(directory);
    }
    Ok(())
}
