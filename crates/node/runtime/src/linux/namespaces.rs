//! A sandbox's network, IPC, UTS and user namespaces, pinned by bind mounts.
//!
//! Unlike a pause process, a pin uses no memory, cannot be killed and outlives the agent. It costs
//! one entry in the host's mount table. Creation runs in a `namespace_scope`, which leaves the
//! agent's namespaces unchanged.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::statfs::{FsType, statfs},
};
use rustix::mount::mount_bind;

use super::user_namespace::OwnedNamespaces;
use crate::{
    Error, SandboxSpec,
    error::Context as _,
    host::namespaces::{IPC, KINDS, NETWORK, USER},
    mounts, namespace_scope,
};

/// The file name prefix of a pin.
const PREFIX: &str = "namespace-";
/// The magic number of nsfs.
const NSFS_MAGIC: FsType = FsType(0x6e73_6673);

/// The files that pin a sandbox's namespaces.
#[derive(Debug, Clone)]
pub struct PinnedNamespaces {
    directory: PathBuf,
    kinds: Vec<&'static str>,
}

impl PinnedNamespaces {
    /// Returns the pins that `spec` requires.
    pub fn from_spec(sandbox: &Path, spec: &SandboxSpec) -> Self {
        let is_needed = |kind: &str| match kind {
            _ if spec.host_processes => false,
            NETWORK => spec.own_network,
            IPC => !spec.host_ipc,
            USER => spec.own_users,
            _ => true,
        };
        PinnedNamespaces {
            directory: sandbox.to_owned(),
            kinds: KINDS.iter().copied().filter(|kind| is_needed(kind)).collect(),
        }
    }

    /// Returns all possible pins.
    pub fn all(sandbox: &Path) -> Self {
        PinnedNamespaces { directory: sandbox.to_owned(), kinds: KINDS.to_vec() }
    }

    /// Returns the path of the network namespace's pin.
    pub fn network_path(&self) -> PathBuf {
        self.pin_path(NETWORK)
    }

    fn pin_path(&self, kind: &str) -> PathBuf {
        self.directory.join(format!("{PREFIX}{kind}"))
    }

    /// Returns the kind and path of each pin.
    pub fn paths(&self) -> Vec<(String, PathBuf)> {
        self.kinds.iter().map(|kind| ((*kind).to_owned(), self.pin_path(kind))).collect()
    }

    /// Returns whether every namespace is mounted, which is not the case after a reboot.
    pub fn all_pinned(&self) -> bool {
        self.paths().iter().all(|(_, path)| is_namespace(path))
    }

    /// Returns the network namespace's inode number, or `None` if it is not pinned.
    pub fn network_inode(&self) -> Option<u64> {
        let pin = self.network_path();
        if is_namespace(&pin) { fs::metadata(pin).ok().map(|file| file.ino()) } else { None }
    }

    /// Creates and pins the namespaces. `configure` runs inside them.
    pub fn create(
        &self,
        hostname: &str,
        configure: impl FnOnce() -> Result<(), Error> + Send,
    ) -> Result<(), Error> {
        let work = || {
            let mut flags = CloneFlags::CLONE_NEWUTS;
            for (kind, flag) in
                [(IPC, CloneFlags::CLONE_NEWIPC), (NETWORK, CloneFlags::CLONE_NEWNET)]
            {
                if self.kinds.contains(&kind) {
                    flags |= flag;
                }
            }
            unshare(flags).context(|| "create namespaces".into())?;
            rustix::system::sethostname(hostname.as_bytes())
                .context(|| format!("set hostname {hostname:?}"))?;
            for (kind, path) in self.paths() {
                pin(&format!("/proc/thread-self/ns/{kind}"), &path)?;
            }
            configure()
        };
        namespace_scope::run(&self.kinds, work).context(|| "create namespaces".into())?
    }

    /// Pins existing namespaces. `configure` runs inside all of them except the user namespace.
    pub fn adopt(
        &self,
        namespaces: &OwnedNamespaces,
        hostname: &str,
        configure: impl FnOnce() -> Result<(), Error> + Send,
    ) -> Result<(), Error> {
        let step = || "join the Pod's namespaces".into();
        for kind in &self.kinds {
            pin(
                &format!("/proc/self/fd/{}", namespaces.files[kind].as_raw_fd()),
                &self.pin_path(kind),
            )?;
        }
        let joined: Vec<&str> = self.kinds.iter().copied().filter(|kind| *kind != USER).collect();
        let work = || {
            for kind in &joined {
                setns(&namespaces.files[kind], CloneFlags::empty()).context(step)?;
            }
            rustix::system::sethostname(hostname.as_bytes())
                .context(|| format!("set hostname {hostname:?}"))?;
            configure()
        };
        namespace_scope::run(&joined, work).context(step)?
    }

    /// Unpins the namespaces. The kernel destroys them when their last process exits.
    pub fn release(&self) -> Result<(), Error> {
        for kind in KINDS {
            let path = self.pin_path(kind);
            mounts::detach(&path).context(|| format!("unmount {}", path.display()))?;
            // Deleting the file also drops copies of the mount in other mount namespaces, such as
            // those of running shims.
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(error).context(|| format!("delete {}", path.display()));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn pin(source: &str, path: &Path) -> Result<(), Error> {
    File::create(path).context(|| format!("create {}", path.display()))?;
    mount_bind(source, path).context(|| format!("pin namespace {}", path.display()))
}

/// Returns whether a namespace is mounted on `pin`.
fn is_namespace(pin: &Path) -> bool {
    statfs(pin).is_ok_and(|status| status.filesystem_type() == NSFS_MAGIC)
}
