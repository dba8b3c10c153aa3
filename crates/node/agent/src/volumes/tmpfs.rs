//! The shared tmpfs for ConfigMap, Secret, token and downward API volumes, which keeps secrets off
//! the disk as upstream does.
//!
//! It is mounted only while a Pod uses it, so an idle agent leaves no mount behind. Its contents
//! need not survive a reboot.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use rustix::{
    io::Errno,
    mount::{MountFlags, UnmountFlags, mount, unmount},
};

use super::setup;
use crate::host::disk;

/// A handle to the shared tmpfs. Clones refer to the same filesystem.
#[derive(Debug, Clone)]
pub struct Tmpfs {
    directory: PathBuf,
    /// If `false`, a plain directory is used instead, for agents that cannot mount or run no real
    /// containers.
    enabled: bool,
    /// Serializes mounting, unmounting and the creation of Pod directories.
    mount_lock: Arc<Mutex<()>>,
}

impl Tmpfs {
    /// Creates a handle for a tmpfs at `directory`, without mounting it. Unless `enabled`, a plain
    /// directory is used.
    pub fn new(directory: PathBuf, enabled: bool) -> Self {
        Tmpfs { directory, enabled, mount_lock: Arc::default() }
    }

    /// Returns `true` if `create_pod_dir` would neither mount nor wait for an unmount.
    pub fn is_ready(&self) -> bool {
        !self.enabled || (!self.mount_lock.is_locked() && self.is_mounted().unwrap_or(false))
    }

    /// Creates a Pod's directory, mounting the tmpfs if needed.
    pub fn create_pod_dir(&self, pod: &Path) -> io::Result<()> {
        let _guard = self.lock();
        self.mount_once().and_then(|()| fs::create_dir_all(pod)).map_err(disk::add_path(pod))
    }

    /// Removes a Pod's directory if it exists. Returns `true` if the tmpfs is now empty and can be
    /// unmounted.
    pub fn remove(&self, pod: &Path) -> io::Result<bool> {
        // The fast path fails if a container left a mount behind.
        if piecework_fs::remove_tree(pod)
            .is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
        {
            setup::remove_all(pod)?;
        }
        Ok(self.enabled
            && fs::read_dir(&self.directory).is_ok_and(|mut entries| entries.next().is_none()))
    }

    /// Unmounts the tmpfs if it is empty. May block in the kernel.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors other than `EBUSY`.
    pub fn unmount_if_empty(&self) -> io::Result<()> {
        let _guard = self.lock();
        if !self.is_mounted()? || fs::read_dir(&self.directory)?.next().is_some() {
            return Ok(());
        }
        match unmount(&self.directory, UnmountFlags::empty()) {
            // Still in use; the next removal retries.
            Err(Errno::BUSY) => Ok(()),
            result => result.map_err(io::Error::from),
        }
    }

    /// Runs [`Self::unmount_if_empty`] on a blocking thread. Errors are ignored because the next
    /// removal retries.
    pub async fn try_unmount(&self) {
        if self.enabled {
            let tmpfs = self.clone();
            let _ = disk::run_blocking(move || tmpfs.unmount_if_empty()).await;
        }
    }

    /// Prevents mounting and unmounting while the guard is held.
    fn lock(&self) -> MutexGuard<'_, ()> {
        self.mount_lock.lock()
    }

    fn mount_once(&self) -> io::Result<()> {
        if !self.enabled || self.is_mounted()? {
            return Ok(());
        }
        fs::create_dir_all(&self.directory)?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        // Keep the kernel's default size, half of RAM: if one Pod filled the shared tmpfs, no other
        // could start.
        Ok(mount("tmpfs", &self.directory, "tmpfs", flags, c"mode=755")?)
    }

    fn is_mounted(&self) -> io::Result<bool> {
        let parent = self.directory.parent().unwrap_or(&self.directory);
        match fs::metadata(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            metadata => Ok(metadata?.dev() != fs::metadata(parent)?.dev()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn mounts_for_first_pod_and_unmounts_after_last() {
        let root = tempfile::tempdir().unwrap();
        let tmpfs = Tmpfs::new(root.path().join("memory"), true);
        let one = root.path().join("memory/one");
        let two = root.path().join("memory/two");
        tmpfs.unmount_if_empty().unwrap();
        tmpfs.create_pod_dir(&one).unwrap();
        tmpfs.create_pod_dir(&two).unwrap();
        assert!(tmpfs.is_mounted().unwrap());
        let mount_info = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let entry = mount_info
            .lines()
            .find(|line| line.contains(root.path().join("memory").to_str().unwrap()))
            .unwrap();
        assert!(!entry.contains("size="), "{entry}");
        fs::create_dir(one.join("volume")).unwrap();
        fs::write(one.join("volume/file"), "x").unwrap();
        assert!(!tmpfs.remove(&one).unwrap());
        tmpfs.unmount_if_empty().unwrap();
        assert!(tmpfs.is_mounted().unwrap() && !one.exists() && two.exists());
        assert!(tmpfs.remove(&two).unwrap());
        tmpfs.unmount_if_empty().unwrap();
        assert!(tmpfs.remove(&two).unwrap());
        tmpfs.unmount_if_empty().unwrap();
        assert!(!tmpfs.is_mounted().unwrap());
    }
}
