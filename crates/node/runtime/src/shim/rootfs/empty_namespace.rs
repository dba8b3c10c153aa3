//! An empty mount namespace that serves as the template for containers (ADR 0035).
//!
//! The host's namespace has four mounts per running Pod, and copying and destroying them holds a
//! global lock. A child of the spawner creates the template once. Shims inherit its fd, and
//! containers mount only in their own copies.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    net::Shutdown,
    os::{
        fd::AsFd,
        unix::{fs::MetadataExt, net::UnixStream},
    },
    path::Path,
    sync::OnceLock,
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    unistd::ForkResult,
};
use rustix::mount::{MountPropagationFlags, mount_change};

use crate::sys::{
    self,
    mount::{self, MountRef},
};

/// The only directory in the template.
pub const MOUNT_POINT: &str = "/mount";

/// The child's report on success.
const DONE: &str = "done";

static PREPARED: OnceLock<EmptyNamespace> = OnceLock::new();

/// A handle to the template namespace.
pub struct EmptyNamespace(File);

impl EmptyNamespace {
    /// Creates the template for this process and its future children. The process must be
    /// single-threaded and ignore SIGCHLD.
    ///
    /// # Errors
    ///
    /// Fails if the namespace cannot be created, for example in a chroot.
    pub fn prepare() -> io::Result<()> {
        let (parent, mut child) = UnixStream::pair()?;
        let ForkResult::Parent { child: pid } = sys::process::fork()? else {
            drop(parent);
            let report =
                create_template().map_or_else(|error| error.to_string(), |()| DONE.to_owned());
            let _ = child.write_all(report.as_bytes());
            let _ = child.shutdown(Shutdown::Write);
            // Stay alive until the parent has opened the namespace.
            let _ = child.read(&mut [0]);
            sys::process::exit(0)
        };
        drop(child);
        let report = io::read_to_string(&parent)?;
        if report != DONE {
            return Err(io::Error::other(report));
        }
        File::open(format!("/proc/{pid}/ns/mnt"))
            .map(|namespace| drop(PREPARED.set(EmptyNamespace(namespace))))
    }

    /// Returns the template. Without one, containers copy the host's namespace.
    pub fn get() -> Option<&'static Self> {
        PREPARED.get()
    }

    /// Moves the calling process into a copy of the template, where host paths no longer resolve.
    pub fn enter_copy(&self) -> nix::Result<()> {
        setns(&self.0, CloneFlags::CLONE_NEWNS)?;
        unshare(CloneFlags::CLONE_NEWNS)
    }
}

/// Builds the template in a new mount namespace.
fn create_template() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let namespace = File::open("/proc/self/ns/mnt")?;
    pivot_to_empty_root(&[MOUNT_POINT])?;
    let root = fs::metadata("/")?.dev();
    // Test `setns` as containers will use it: it needs `CAP_SYS_CHROOT` and escapes a chroot.
    setns(&namespace, CloneFlags::CLONE_NEWNS)?;
    if fs::metadata("/")?.dev() == root {
        Ok(())
    } else {
        Err(io::Error::other("running in a chroot"))
    }
}

/// Replaces all mounts with a read-only root that contains `directories`. The caller must have a
/// private mount namespace.
pub fn pivot_to_empty_root(directories: &[&str]) -> io::Result<()> {
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
    let root = mount::create_filesystem(
        "tmpfs",
        &[("size", "4096"), ("mode", "0555")],
        libc::MOUNT_ATTR_NOSUID,
    )?;
    // Any existing directory works.
    let mount_point = Path::new("/proc");
    mount::attach(root.as_fd(), mount_point)?;
    mount::pivot_root(mount_point)?;
    directories.iter().try_for_each(fs::create_dir)?;
    mount::set_attributes(MountRef::Path(Path::new("/")), libc::MOUNT_ATTR_RDONLY, 0, false)
}
