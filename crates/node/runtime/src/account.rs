//! Acts with the permissions of the Unix account that a Pod is confined to (ADR 0057).
//!
//! Paths never follow magic links such as `/proc/self/fd/7`, which would lend the account this
//! process's descriptors.

use std::{fs::File, io, path::Path};

use rustix::{
    fs::{Gid, Uid},
    process::{DumpableBehavior, getegid, geteuid, getgroups, set_dumpable_behavior},
    thread::{self, CapabilitySet, CapabilitySets},
};
use serde::{Deserialize, Serialize};

use crate::safe_path;

/// An unprivileged account of the host. The methods block, and need root.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodAccount {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    /// The supplementary GIDs.
    pub groups: Vec<u32>,
    #[serde(default)]
    pub home: String,
}

impl PodAccount {
    /// Runs `work` with the account's effective IDs and no capabilities. Other threads are not
    /// affected, and the account cannot signal or trace this one. Afterwards the process is not
    /// dumpable, and the thread has no parent death signal.
    pub fn impersonate<T>(&self, work: impl FnOnce() -> T) -> io::Result<T> {
        let groups = getgroups()?;
        let capabilities = thread::capabilities(None)?;
        thread::set_thread_groups(&Vec::from_iter(self.groups.iter().copied().map(Gid::from_raw)))?;
        let _saved = SavedCredentials { uid: geteuid(), gid: getegid(), groups, capabilities };
        // The filesystem IDs would not be enough, because FUSE and `/proc/sys` ignore them.
        thread::set_thread_res_gid(None::<Gid>, Gid::from_raw(self.gid), None::<Gid>)?;
        thread::set_thread_res_uid(None::<Uid>, Uid::from_raw(self.uid), None::<Uid>)?;
        let effective = CapabilitySet::empty();
        thread::set_capabilities(None, CapabilitySets { effective, ..capabilities })?;
        Ok(work())
    }

    /// Opens `path` with `O_PATH`.
    ///
    /// # Errors
    ///
    /// Fails if the account cannot reach it, or it is a directory that the account cannot enter.
    pub fn open_path(&self, path: &Path) -> io::Result<File> {
        let open = |path: &Path| safe_path::open_path(Path::new("/"), path).map(File::from);
        // The dot also triggers an automount.
        self.impersonate(|| match open(&path.join(".")) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => open(path),
            result => result,
        })?
    }

    /// Creates a directory and its parents.
    ///
    /// # Errors
    ///
    /// Fails if the account cannot create them.
    pub fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.impersonate(|| safe_path::create_dir_all(Path::new("/"), path))?
    }

    /// Creates an empty file unless one exists.
    ///
    /// # Errors
    ///
    /// Fails if the account cannot create it.
    pub fn create_file(&self, path: &Path) -> io::Result<()> {
        self.impersonate(|| safe_path::create_file(Path::new("/"), path))?
    }
}

/// Runs `work` as `account`, or with this thread's own permissions if there is none.
///
/// # Errors
///
/// See [`PodAccount::impersonate`].
pub fn run_as<T>(account: Option<&PodAccount>, work: impl FnOnce() -> T) -> io::Result<T> {
    match account {
        Some(account) => account.impersonate(work),
        None => Ok(work()),
    }
}

/// Restores the thread's credentials when dropped.
struct SavedCredentials {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    capabilities: CapabilitySets,
}

impl Drop for SavedCredentials {
    fn drop(&mut self) {
        let restored = thread::set_thread_res_uid(None::<Uid>, self.uid, None::<Uid>)
            .and_then(|()| thread::set_capabilities(None, self.capabilities))
            .and_then(|()| thread::set_thread_res_gid(None::<Gid>, self.gid, None::<Gid>))
            .and_then(|()| thread::set_thread_groups(&self.groups))
            // Changing the UID reset the flag to `fs.suid_dumpable`.
            .and_then(|()| set_dumpable_behavior(DumpableBehavior::NotDumpable));
        if restored.is_err() {
            // The thread would go on to create other Pods' files for this account.
            std::process::abort();
        }
    }
}
