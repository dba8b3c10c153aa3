//! The tmpfs at `live/`, which holds state that is valid only for the current boot.
//!
//! Creating and deleting files on disk would dominate a short container's run time: ext4 without a
//! journal scans the inodes deleted in the last five seconds on every create. Only the intent (see
//! `intent_files`) goes to disk, and is restored here after a reboot.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use parking_lot::Mutex;
use piecework_fs::Durability;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::{
    directories::{CONTAINERS, Directories},
    intent_files::IntentFiles,
    records::{self, StartIntent, list_names},
};
use crate::{
    Error,
    error::Context as _,
    host::{privileges, rootless},
    state::overlay,
};

/// Serializes mounting and unmounting. The tmpfs exists only while sandboxes do, so an idle server
/// leaves no mount behind if it is killed.
static MOUNT_LOCK: Mutex<()> = Mutex::new(());

/// Creates the state directories and restores containers from earlier boots, so that they are
/// reported as lost.
pub fn open(directories: &Directories, intents: &IntentFiles) -> Result<(), Error> {
    let _guard = MOUNT_LOCK.lock();
    let needs_sync = intents.durability == Durability::Synced && !directories.intents().exists();
    for directory in [directories.live(), directories.intents(), directories.roots()] {
        fs::create_dir_all(&directory).context(|| format!("create {}", directory.display()))?;
    }
    // An intent is durable only if its parent directories are.
    for directory in directories.intents().ancestors().take(if needs_sync { 2 } else { 0 }) {
        records::sync_directory(directory).context(|| format!("sync {}", directory.display()))?;
    }
    for intent in intents.adopt()? {
        ensure_mounted(directories, intents)?;
        restore(directories, &intent)?;
    }
    Ok(())
}

/// Creates a sandbox's directory, mounting the tmpfs if needed.
pub fn create_sandbox_directory(
    directories: &Directories,
    intents: &IntentFiles,
    containers: &Path,
) -> Result<(), Error> {
    let _guard = MOUNT_LOCK.lock();
    ensure_mounted(directories, intents)?;
    fs::create_dir_all(containers).context(|| format!("create {}", containers.display()))
}

/// Unmounts the tmpfs and deletes the pooled intent files if no sandboxes remain.
///
/// # Errors
///
/// Fails if the tmpfs cannot be listed or unmounted.
pub fn close_empty(directories: &Directories, intents: &IntentFiles) -> Result<(), Error> {
    let _guard = MOUNT_LOCK.lock();
    let live = directories.live();
    let step = || format!("unmount {}", live.display());
    let is_in_use = || {
        Ok::<_, Error>(
            !list_names(&directories.sandboxes())?.is_empty()
                || !list_names(&directories.trash())?.is_empty(),
        )
    };
    if !live.exists() || !is_mounted(&live).context(step)? || is_in_use()? {
        return Ok(());
    }
    intents.discard_pooled();
    // Unmount lazily, because a child being spawned briefly holds copies of our fds. The tmpfs is
    // empty.
    unmount(&live, UnmountFlags::DETACH).context(step)
}

fn ensure_mounted(directories: &Directories, intents: &IntentFiles) -> Result<(), Error> {
    let live = directories.live();
    let step = || format!("prepare {}", live.display());
    // A rootless mount ends with the namespace holder, which containers can outlive. The next
    // server would not find them, and start them again.
    let may_vanish = rootless::is_active() && intents.durability == Durability::Synced;
    // An unprivileged runtime keeps its records on disk, and a later one must not hide them.
    if !is_mounted(&live).context(step)?
        && privileges::can_mount()
        && !may_vanish
        && list_names(&directories.sandboxes())?.is_empty()
    {
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        // Keep the default size, half of RAM. A Pod that filled a small shared tmpfs would block
        // all others.
        mount("tmpfs", &live, "tmpfs", flags, c"mode=700").context(step)?;
    }
    for directory in [directories.sandboxes(), directories.trash()] {
        fs::create_dir_all(directory).context(step)?;
    }
    Ok(())
}

fn is_mounted(live: &Path) -> io::Result<bool> {
    let parent = live.parent().unwrap_or(live);
    Ok(fs::metadata(live)?.dev() != fs::metadata(parent)?.dev())
}

fn restore(directories: &Directories, intent: &StartIntent) -> Result<(), Error> {
    let sandbox = directories.sandbox(&intent.spec.sandbox)?;
    let container = directories.container(&intent.spec.sandbox, &intent.spec.id)?;
    if container.join(records::CONTAINER).exists() {
        // Already restored during this boot.
        return Ok(());
    }
    let step = || format!("restore {}", container.display());
    fs::create_dir_all(&container).context(step)?;
    records::write(&sandbox.join(records::SANDBOX), &intent.sandbox, false).context(step)?;
    records::write(&container.join(records::CONTAINER), intent, false).context(step)
}

/// Removes the records and root filesystems of a sandbox's containers.
pub fn remove_containers(files: &IntentFiles, sandbox: &Path) -> Result<(), Error> {
    let containers = sandbox.join(CONTAINERS);
    let ids = list_names(&containers)?;
    let mut intents: Vec<StartIntent> = Vec::new();
    for id in &ids {
        let record = containers.join(id).join(records::CONTAINER);
        intents.extend(records::read(&record).context(|| format!("read {}", record.display()))?);
    }
    for id in &ids {
        remove_records(files, &containers.join(id), id)?;
    }
    intents.iter().for_each(|intent| overlay::discard(&intent.root));
    Ok(())
}

/// Removes a container's intent and claim.
pub fn remove_records(files: &IntentFiles, container: &Path, id: &str) -> Result<(), Error> {
    files.remove(id)?;
    // Delete the claim before the remaining files, which are the only evidence that its shim has
    // moved on to another container.
    for record in [records::CONTAINER, records::SHIM].map(|name| container.join(name)) {
        match fs::remove_file(&record) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).context(|| format!("delete {}", record.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Deletes every rootfs that no live container uses.
pub fn sweep_roots(directories: &Directories) -> Result<(), Error> {
    let mut in_use = std::collections::BTreeSet::new();
    for parent in [directories.sandboxes(), directories.trash()] {
        for sandbox in list_names(&parent)? {
            let containers = parent.join(sandbox).join(CONTAINERS);
            for id in list_names(&containers)? {
                let container = containers.join(id);
                if container.join(records::EXIT).exists() {
                    continue;
                }
                let record = container.join(records::CONTAINER);
                let intent: Option<StartIntent> =
                    records::read(&record).context(|| format!("read {}", record.display()))?;
                in_use.extend(intent.map(|intent| intent.root));
            }
        }
    }
    let roots =
        list_names(&directories.roots())?.into_iter().map(|name| directories.roots().join(name));
    roots.filter(|root| !in_use.contains(root)).for_each(|root| overlay::discard(&root));
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn uses_default_size_and_unmounts_when_empty() {
        let root = tempfile::tempdir().unwrap();
        let directories = Directories::new(fs::canonicalize(root.path()).unwrap());
        let intents = IntentFiles::new(directories.intents(), Durability::Synced);
        open(&directories, &intents).unwrap();
        create_sandbox_directory(&directories, &intents, &directories.containers("p").unwrap())
            .unwrap();
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        fs::remove_dir_all(directories.sandbox("p").unwrap()).unwrap();
        close_empty(&directories, &intents).unwrap();
        let live = directories.live();
        assert!(!is_mounted(&live).unwrap());
        let entry = mounts.lines().find(|line| line.contains(live.to_str().unwrap())).unwrap();
        assert!(!entry.contains("size="), "{entry}");
    }
}
