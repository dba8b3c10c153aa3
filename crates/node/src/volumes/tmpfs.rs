//! A filesystem in memory for volumes whose content the API's objects say: ConfigMaps, Secrets, tokens, fields of the Pod.
//!
//! In: the directory that it lies on. Out: mounted while a Pod has such a volume, or one is spare. Never: a Secret or token on disk (as
//! upstream's nodes have it); a mount that an idle agent, or one that was killed while idle, leaves behind. Nothing of it is needed after a
//! reboot: no container is left then.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::setup;
use crate::host::disk;

/// Cheap to clone; all clones are the same filesystem.
#[derive(Debug, Clone)]
pub struct Memory {
    directory: PathBuf,
    /// False: a plain directory, for agents without the right to mount or without real containers.
    mounts: bool,
    /// Held while the filesystem comes or goes, and while a Pod's directory is made in it.
    coming_and_going: Arc<Mutex<()>>,
}

impl Memory {
    pub fn new(directory: PathBuf, mounts: bool) -> Self {
        Memory { directory, mounts, coming_and_going: Arc::default() }
    }

    /// Whether `open` would neither mount anything now, nor wait for who takes the filesystem away.
    pub fn is_ready(&self) -> bool {
        !self.mounts || (self.coming_and_going.try_lock().is_ok() && self.mounted().unwrap_or(false))
    }

    /// Makes the directory of one Pod. The error text says what was wrong.
    pub fn open(&self, pod: &Path) -> Result<(), String> {
        let _alone = self.hold();
        self.mount_once().and_then(|()| fs::create_dir_all(pod)).map_err(|error| format!("{}: {error}", pod.display()))
    }

    /// Removes the directory of one Pod; one that isn't there is fine. Out: whether it was the last one, and the filesystem may go.
    pub fn remove(&self, pod: &Path) -> io::Result<bool> {
        // At one go, unless a container has left a mount there.
        if piecework_fs::remove_tree(pod).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            setup::remove_all(pod)?;
        }
        Ok(self.mounts && fs::read_dir(&self.directory).is_ok_and(|mut left| left.next().is_none()))
    }

    /// Takes the filesystem away if no Pod has a directory in it. This may wait for the kernel.
    pub fn close_empty(&self) -> io::Result<()> {
        let _alone = self.hold();
        if !self.mounted()? || fs::read_dir(&self.directory)?.next().is_some() {
            return Ok(());
        }
        match umount2(&self.directory, MntFlags::empty()) {
            // Somebody looks at it: the next one to go tries again.
            Err(Errno::EBUSY) => Ok(()),
            result => result.map_err(io::Error::from),
        }
    }

    /// The same on another thread, for who can do nothing about a failure: the next Pod that goes tries again.
    pub async fn close_if_empty(&self) {
        if self.mounts {
            let memory = self.clone();
            let _ = disk::work(move || memory.close_empty()).await;
        }
    }

    /// Meanwhile the filesystem neither comes nor goes.
    pub fn hold(&self) -> MutexGuard<'_, ()> {
        self.coming_and_going.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn mount_once(&self) -> io::Result<()> {
        if !self.mounts || self.mounted()? {
            return Ok(());
        }
        fs::create_dir_all(&self.directory)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        // With the kernel's own size, half of the machine's memory: a Pod that fills what all share keeps the others from starting.
        Ok(mount(Some("tmpfs"), &self.directory, Some("tmpfs"), flags, Some("mode=755"))?)
    }

    fn mounted(&self) -> io::Result<bool> {
        let above = self.directory.parent().unwrap_or(&self.directory);
        match fs::metadata(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => Ok(found?.dev() != fs::metadata(above)?.dev()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn comes_with_the_first_pod_and_goes_with_the_last() {
        let root = tempfile::tempdir().unwrap();
        let memory = Memory::new(root.path().join("memory"), true);
        let (one, two) = (root.path().join("memory/one"), root.path().join("memory/two"));
        memory.close_empty().unwrap();
        memory.open(&one).unwrap();
        memory.open(&two).unwrap();
        assert!(memory.mounted().unwrap());
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let own = mounts.lines().find(|line| line.contains(root.path().join("memory").to_str().unwrap())).unwrap();
        assert!(!own.contains("size="), "{own}");
        fs::create_dir(one.join("volume")).unwrap();
        fs::write(one.join("volume/file"), "x").unwrap();
        assert!(!memory.remove(&one).unwrap());
        memory.close_empty().unwrap();
        assert!(memory.mounted().unwrap() && !one.exists() && two.exists());
        assert!(memory.remove(&two).unwrap());
        memory.close_empty().unwrap();
        assert!(memory.remove(&two).unwrap());
        memory.close_empty().unwrap();
        assert!(!memory.mounted().unwrap());
    }
}
