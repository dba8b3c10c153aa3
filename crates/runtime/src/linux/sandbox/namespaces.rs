//! A sandbox's network, ipc and uts namespaces: made on an `namespace_scope`, kept by bind mounts.
//!
//! In: a hostname and what to set up inside, perhaps a network namespace that another sandbox has had. Out: files that pin the namespaces,
//! for containers to join.
//! Never: changes a namespace of the agent; keeps a process: a pinned namespace costs no memory, has nothing that can be killed, and is
//! still there after the agent is gone. Its price is up to three lines in the host's mount table.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::statfs::{FsType, statfs},
};

use crate::{Error, SandboxSpec, error::Context as _, namespace_scope};

const NETWORK: &str = "net";
const IPC: &str = "ipc";
const KINDS: &[&str] = &[IPC, "uts", NETWORK];
/// Before the kind in the name of a pin.
const PREFIX: &str = "namespace-";
/// Magic number of the filesystem that namespaces are files of.
const NSFS_MAGIC: FsType = FsType(0x6e73_6673);

/// The files that pin a sandbox's namespaces.
#[derive(Debug, Clone)]
pub struct Pins {
    directory: PathBuf,
    kinds: Vec<&'static str>,
}

impl Pins {
    /// Those of a sandbox that is made as `spec` says.
    pub fn of(sandbox: &Path, spec: &SandboxSpec) -> Self {
        let wanted = |kind: &str| match kind {
            NETWORK => spec.own_network,
            IPC => !spec.host_ipc,
            _ => true,
        };
        Pins { directory: sandbox.to_owned(), kinds: KINDS.iter().copied().filter(|kind| wanted(kind)).collect() }
    }

    /// All that there may be.
    pub fn all(sandbox: &Path) -> Self {
        Pins { directory: sandbox.to_owned(), kinds: KINDS.to_vec() }
    }

    /// The file that pins the network namespace.
    pub fn network(&self) -> PathBuf {
        self.pin(NETWORK)
    }

    fn pin(&self, kind: &str) -> PathBuf {
        self.directory.join(format!("{PREFIX}{kind}"))
    }

    /// Kind and file of each.
    pub fn paths(&self) -> Vec<(String, PathBuf)> {
        self.kinds.iter().map(|kind| ((*kind).to_owned(), self.pin(kind))).collect()
    }

    /// Are all in place? Not after a reboot.
    pub fn complete(&self) -> bool {
        self.paths().iter().all(|(_, path)| is_namespace(path))
    }

    /// The kernel's number of the network namespace; `None`: it is not pinned.
    pub fn network_number(&self) -> Option<u64> {
        let pin = self.network();
        if is_namespace(&pin) { fs::metadata(pin).ok().map(|file| file.ino()) } else { None }
    }

    /// Makes the namespaces. `enter` may bring the thread into a network namespace that is there already, and says what is known of it;
    /// that is returned. `inside` runs in all of them, and hears whether the network is such a one.
    pub fn make<T: Send>(
        &self,
        hostname: &str,
        enter: impl FnOnce() -> Option<T> + Send,
        inside: impl FnOnce(bool) -> Result<(), Error> + Send,
    ) -> Result<Option<T>, Error> {
        let work = || {
            let entered = enter();
            let is_there = |kind: &str| kind == NETWORK && entered.is_some();
            let mut flags = CloneFlags::CLONE_NEWUTS;
            for (kind, flag) in [(IPC, CloneFlags::CLONE_NEWIPC), (NETWORK, CloneFlags::CLONE_NEWNET)] {
                if self.kinds.contains(&kind) && !is_there(kind) {
                    flags |= flag;
                }
            }
            unshare(flags).context(|| "make namespaces".into())?;
            nix::unistd::sethostname(hostname).context(|| format!("set hostname {hostname:?}"))?;
            for (kind, path) in self.paths() {
                File::create(&path).context(|| format!("make {}", path.display()))?;
                let own = format!("/proc/thread-self/ns/{kind}");
                mount(Some(own.as_str()), &path, None::<&str>, MsFlags::MS_BIND, None::<&str>)
                    .context(|| format!("pin namespace {}", path.display()))?;
            }
            inside(entered.is_some())?;
            Ok(entered)
        };
        namespace_scope::make(&self.kinds, work).context(|| "make namespaces".into())?
    }

    /// Lets go of the namespaces; the kernel removes them with their last process.
    pub fn release(&self) -> Result<(), Error> {
        for kind in KINDS {
            let path = self.pin(kind);
            match umount2(&path, MntFlags::MNT_DETACH) {
                // EINVAL: no mount, as after a reboot or half a set-up.
                Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => {}
                Err(error) => return Err(error).context(|| format!("unmount {}", path.display())),
            }
            // Deleting the file also drops copies of the mount in other mount namespaces, such as those of running shims.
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

/// Not a plain file on which a namespace was, or is still to be mounted.
fn is_namespace(pin: &Path) -> bool {
    statfs(pin).is_ok_and(|status| status.filesystem_type() == NSFS_MAGIC)
}
