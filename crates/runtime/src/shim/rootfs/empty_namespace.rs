//! A mount namespace with nothing in it, of which those of containers begin as copies (ADR 0035).
//!
//! In: the spawner, once. Out: a descriptor that its shims inherit; a process that has a copy for itself. Never: a mount in the original;
//! a spawner that leaves the machine's namespace: a child of it does.
//!
//! The machine's has four mounts for each Pod that runs. A copy of it would be made, and taken apart again, under a lock that all need.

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
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    unistd::ForkResult,
};

use crate::sys::{
    self,
    mount::{self, Mounted},
};

/// The only directory there.
pub const MOUNT_POINT: &str = "/mount";

/// What the child that makes it reports instead of an error.
const DONE: &str = "done";

static PREPARED: OnceLock<EmptyNamespace> = OnceLock::new();

pub struct EmptyNamespace(File);

impl EmptyNamespace {
    /// For this process, which has one thread and does not wait for its children, and for all that are forked from it.
    pub fn prepare() -> io::Result<()> {
        let (parent, mut child) = UnixStream::pair()?;
        let ForkResult::Parent { child: pid } = sys::process::fork()? else {
            drop(parent);
            let report = make().map_or_else(|error| error.to_string(), |()| DONE.to_owned());
            let _ = child.write_all(report.as_bytes());
            let _ = child.shutdown(Shutdown::Write);
            // It has to live until the parent has opened its namespace.
            let _ = child.read(&mut [0]);
            sys::process::exit(0)
        };
        drop(child);
        let report = io::read_to_string(&parent)?;
        if report != DONE {
            return Err(io::Error::other(report));
        }
        File::open(format!("/proc/{pid}/ns/mnt")).map(|namespace| drop(PREPARED.set(EmptyNamespace(namespace))))
    }

    /// None: containers begin with a copy of the machine's.
    pub fn prepared() -> Option<&'static Self> {
        PREPARED.get()
    }

    /// Gives the calling process a copy of its own. No path of the machine leads anywhere afterwards.
    pub fn enter_copy(&self) -> nix::Result<()> {
        setns(&self.0, CloneFlags::CLONE_NEWNS)?;
        unshare(CloneFlags::CLONE_NEWNS)
    }
}

/// Makes the calling process's namespace the original.
fn make() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let namespace = File::open("/proc/self/ns/mnt")?;
    leave_all_mounts(&[MOUNT_POINT])?;
    let root = fs::metadata("/")?.dev();
    // As containers will. That takes a right of its own, and leads out of a chroot.
    setns(&namespace, CloneFlags::CLONE_NEWNS)?;
    if fs::metadata("/")?.dev() == root { Ok(()) } else { Err(io::Error::other("this is a chroot")) }
}

/// Only for a process whose mount namespace is its own: all that is left there is a read-only root with these directories.
pub fn leave_all_mounts(directories: &[&str]) -> io::Result<()> {
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    let root = mount::new_filesystem("tmpfs", &[("size", "4096"), ("mode", "0555")], libc::MOUNT_ATTR_NOSUID)?;
    // Somewhere that certainly exists.
    let place = Path::new("/proc");
    mount::attach(root.as_fd(), place)?;
    mount::pivot_root(place)?;
    directories.iter().try_for_each(fs::create_dir)?;
    mount::set_attributes(Mounted::Path(Path::new("/")), libc::MOUNT_ATTR_RDONLY, 0, false)
}
