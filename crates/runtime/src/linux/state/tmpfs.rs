//! The runtime's state of this boot: a filesystem in memory for everything that means nothing after a reboot.
//!
//! In: the root directory. Out: `live/` mounted, filled with what may have run before a reboot (`intent_files`).
//! Never: needs more than a file's worth of disk for a container: making and deleting files is what short containers spent most of their
//! time on (an ext4 without a journal looks at every file deleted within five seconds whenever it makes one).

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Mutex, PoisonError},
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::{
    directories::{CONTAINERS, Directories},
    intent_files::IntentFiles,
    records::{self, Intent},
};
use crate::{
    Error,
    error::Context as _,
    linux::containers::{names, rootfs_pool},
};

/// Held while the filesystem comes or goes: it goes with the last sandbox, so that an idle server, or one that was killed, has no mount.
static COMING_AND_GOING: Mutex<()> = Mutex::new(());

/// Finds the filesystem of an earlier process, or makes it if something may have run before a reboot: that is put back, for callers to
/// learn that it is lost.
pub fn open(directories: &Directories, intents: &IntentFiles) -> Result<(), Error> {
    let _alone = COMING_AND_GOING.lock().unwrap_or_else(PoisonError::into_inner);
    let is_new = !directories.intents().exists();
    for directory in [directories.live(), directories.intents(), directories.roots()] {
        fs::create_dir_all(&directory).context(|| format!("make {}", directory.display()))?;
    }
    // An intent is no more durable than the names on the way to it.
    for directory in directories.intents().ancestors().take(if is_new { 2 } else { 0 }) {
        records::sync_directory(directory).context(|| format!("make {} durable", directory.display()))?;
    }
    for intent in intents.adopt()? {
        mount_once(directories)?;
        restore(directories, &intent)?;
    }
    Ok(())
}

/// Makes a sandbox's directory, with the filesystem below it.
pub fn make_directory(directories: &Directories, containers: &Path) -> Result<(), Error> {
    let _alone = COMING_AND_GOING.lock().unwrap_or_else(PoisonError::into_inner);
    mount_once(directories)?;
    fs::create_dir_all(containers).context(|| format!("make {}", containers.display()))
}

/// Takes the filesystem away, and the files that wait for intents, if no sandbox is left.
pub fn close_empty(directories: &Directories, intents: &IntentFiles) -> Result<(), Error> {
    let _alone = COMING_AND_GOING.lock().unwrap_or_else(PoisonError::into_inner);
    let live = directories.live();
    let step = || format!("unmount {}", live.display());
    let used = || Ok::<_, Error>(!names(&directories.sandboxes())?.is_empty() || !names(&directories.trash())?.is_empty());
    if !live.exists() || !mounted(&live).context(step)? || used()? {
        return Ok(());
    }
    intents.discard_spares();
    // Detached: a program that is being started has this one's open files for a moment, which would keep it busy. There is nothing in it.
    umount2(&live, MntFlags::MNT_DETACH).context(step)
}

fn mount_once(directories: &Directories) -> Result<(), Error> {
    let live = directories.live();
    let step = || format!("prepare {}", live.display());
    if !mounted(&live).context(step)? {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        // With the kernel's own size, half of the machine's memory: a Pod that fills what all share keeps the others from starting.
        mount(Some("tmpfs"), &live, Some("tmpfs"), flags, Some("mode=700")).context(step)?;
    }
    for directory in [directories.sandboxes(), directories.trash()] {
        fs::create_dir_all(directory).context(step)?;
    }
    Ok(())
}

fn mounted(live: &Path) -> io::Result<bool> {
    let above = live.parent().unwrap_or(live);
    Ok(fs::metadata(live)?.dev() != fs::metadata(above)?.dev())
}

fn restore(directories: &Directories, intent: &Intent) -> Result<(), Error> {
    let sandbox = directories.sandbox(&intent.spec.sandbox)?;
    let container = directories.container(&intent.spec.sandbox, &intent.spec.id)?;
    if container.join(records::CONTAINER).exists() {
        // Put back by an earlier start of this boot.
        return Ok(());
    }
    let step = || format!("restore {}", container.display());
    fs::create_dir_all(&container).context(step)?;
    records::write(&sandbox.join(records::SANDBOX), &intent.sandbox, false).context(step)?;
    records::write(&container.join(records::CONTAINER), intent, false).context(step)
}

/// The containers below a sandbox's directory need not be remembered any more; `free` takes their roots, and whether all of the sandbox
/// were secluded.
pub fn forget(files: &IntentFiles, sandbox: &Path, free: impl Fn(&Path, bool)) -> Result<(), Error> {
    let containers = sandbox.join(CONTAINERS);
    let ids = names(&containers)?;
    let mut intents: Vec<Intent> = Vec::new();
    for id in &ids {
        let record = containers.join(id).join(records::CONTAINER);
        intents.extend(records::read(&record).context(|| format!("read {}", record.display()))?);
    }
    // Of one that an earlier try has forgotten, nobody knows.
    let secluded = intents.len() == ids.len() && intents.iter().all(|intent| rootfs_pool::is_secluded(&intent.sandbox.spec, &intent.spec));
    for id in &ids {
        forget_one(files, &containers.join(id), id)?;
    }
    // Only now: another container may get it at once, and whoever finds a record takes the root that it names for this one's.
    intents.iter().for_each(|intent| free(&intent.root, secluded));
    Ok(())
}

/// Nothing says any more that the container of this directory may have run.
pub fn forget_one(files: &IntentFiles, container: &Path, id: &str) -> Result<(), Error> {
    files.forget(id)?;
    // The claim before all else that is left: its shim may have another container by now, and only the other files say so.
    for record in [records::CONTAINER, records::SHIM].map(|name| container.join(name)) {
        match fs::remove_file(&record) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error).context(|| format!("delete {}", record.display())),
            _ => {}
        }
    }
    Ok(())
}

/// Root filesystems of containers that are gone or have ended: what an earlier process had prepared, nobody uses again.
pub fn sweep_roots(directories: &Directories) -> Result<(), Error> {
    let mut known = std::collections::BTreeSet::new();
    for place in [directories.sandboxes(), directories.trash()] {
        for sandbox in names(&place)? {
            let containers = place.join(sandbox).join(CONTAINERS);
            for id in names(&containers)? {
                let container = containers.join(id);
                if container.join(records::EXIT).exists() {
                    continue;
                }
                let record = container.join(records::CONTAINER);
                let intent: Option<Intent> = records::read(&record).context(|| format!("read {}", record.display()))?;
                known.extend(intent.map(|intent| intent.root));
            }
        }
    }
    let all = names(&directories.roots())?.into_iter().map(|name| directories.roots().join(name));
    all.filter(|root| !known.contains(root)).for_each(|root| rootfs_pool::discard(&root));
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn has_the_size_that_the_kernel_gives_and_goes_with_the_last_sandbox() {
        let root = tempfile::tempdir().unwrap();
        let directories = Directories::new(fs::canonicalize(root.path()).unwrap());
        let intents = IntentFiles::new(directories.intents());
        open(&directories, &intents).unwrap();
        make_directory(&directories, &directories.containers("p").unwrap()).unwrap();
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        fs::remove_dir_all(directories.sandbox("p").unwrap()).unwrap();
        close_empty(&directories, &intents).unwrap();
        let live = directories.live();
        assert!(!mounted(&live).unwrap());
        let own = mounts.lines().find(|line| line.contains(live.to_str().unwrap())).unwrap();
        assert!(!own.contains("size="), "{own}");
    }
}
