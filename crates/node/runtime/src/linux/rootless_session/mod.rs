//! Rootless mode: moves the process into a user namespace in which it is root.
//!
//! There it can mount, create namespaces and chown within the user's subordinate IDs, without
//! gaining host privileges. The kernel requires the process to be single-threaded when it enters.
//!
//! A holder process keeps the namespaces alive, so containers survive the server. The next start
//! finds the holder through a record on a local disk and joins them.

mod holder;
mod ids;

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read, Seek, Write},
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    process::Child,
    sync::OnceLock,
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::wait::{WaitPidFlag, WaitStatus, waitpid},
    unistd::{ForkResult, Pid},
};
use rustix::mount::{MountPropagationFlags, mount_change};

pub use self::{holder::warn_about_network, ids::has_subordinate_ids};
use super::shims::spawner;
use crate::{
    Error, bridge_netns,
    error::Context as _,
    host::process::{self, ProcessIdentity},
    mounts, sys,
};

/// The file that identifies the holder. Every process that uses the namespaces locks it.
const RECORD: &str = "namespaces.json";
/// Attempts to join, since the namespaces can be torn down between lookup and join.
const MAX_ATTEMPTS: usize = 8;
/// How long to wait for the holder to exit.
const EXIT_TIMEOUT_MS: u16 = 5_000;

/// Returns a path for re-executing the running binary, even if it was replaced on disk.
pub fn executable_path() -> PathBuf {
    match EXECUTABLE.get() {
        Some(file) => PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd())),
        None => PathBuf::from("/proc/self/exe"),
    }
}

/// Opened after switching mount namespaces. Shims clone its mount, which the kernel allows only
/// within the current namespace.
static EXECUTABLE: OnceLock<File> = OnceLock::new();

static HOST_UID: OnceLock<u32> = OnceLock::new();

/// Returns the UID that this process had before it entered the namespaces, if it has.
pub fn read_host_uid() -> u32 {
    HOST_UID.get().copied().unwrap_or_else(|| nix::unistd::geteuid().as_raw())
}

/// Tests in a child whether the host allows user namespaces, because a failed [`enter`] cannot be
/// undone. The process must be single-threaded.
pub fn is_available() -> bool {
    match sys::process::fork() {
        Ok(ForkResult::Child) => sys::process::exit(unshare_namespaces().is_err().into()),
        Ok(ForkResult::Parent { child }) => {
            matches!(waitpid(child, None), Ok(WaitStatus::Exited(_, 0)))
        }
        Err(_) => false,
    }
}

/// This process's use of the rootless namespaces.
pub struct RootlessSession {
    record: File,
    directory: PathBuf,
    local_directory: PathBuf,
    /// Set if this process started `slirp4netns`.
    slirp: Option<Child>,
}

/// Moves this process into the namespaces of `directory`, creating them if needed.
///
/// The process must be single-threaded and not root. `directory` must exist and be absolute.
/// So must `local_directory`, which holds this host's state for it and can be the same.
///
/// # Errors
///
/// Returns [`Error::Unsupported`] if the host forbids user namespaces, and another error if the
/// record or holder is inaccessible.
pub fn enter(directory: &Path, local_directory: &Path) -> Result<RootlessSession, Error> {
    let executable = std::env::current_exe().context(|| "find the current executable".into())?;
    HOST_UID.get_or_init(|| nix::unistd::geteuid().as_raw());
    spawner::start_outside().context(|| "start the spawner of host processes".into())?;
    let path = local_directory.join(RECORD);
    let step = || format!("use {}", path.display());
    let mut slirp = None;
    for _ in 0..MAX_ATTEMPTS {
        let mut record = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .context(step)?;
        let exclusive = match record.try_lock() {
            Ok(()) => true,
            // The creator downgrades its lock once the namespaces exist.
            Err(TryLockError::WouldBlock) => record.lock_shared().map(|()| false).context(step)?,
            Err(TryLockError::Error(error)) => return Err(error).context(step),
        };
        // The last user unlinked the record in the meantime.
        if record.metadata().context(step)?.nlink() == 0 {
            continue;
        }
        let recorded = read_record(&mut record).context(step)?;
        match recorded.filter(|holder| matches!(holder.is_alive(), Ok(true))) {
            Some(holder) => join(&holder)?,
            None if exclusive => {
                let holder;
                (holder, slirp) =
                    create_namespaces(|started| write_record(&mut record, started).context(step))?;
                bridge_netns::set_namespace(open_namespace(&holder, "net")?);
            }
            None => continue,
        }
        record.lock_shared().context(step)?;
        let _ = EXECUTABLE
            .set(File::open(&executable).context(|| format!("open {}", executable.display()))?);
        return Ok(RootlessSession {
            record,
            directory: directory.to_owned(),
            local_directory: local_directory.to_owned(),
            slirp,
        });
    }
    Err(Error::Failed(format!(
        "{}: too much contention with other piecework processes; try again",
        path.display()
    )))
}

impl RootlessSession {
    /// Returns whether this process created the namespaces and connected them to the network.
    pub fn has_started_slirp(&self) -> bool {
        self.slirp.is_some()
    }

    /// Tears down the namespaces unless another process or a sandbox uses them. Call this last.
    pub fn close(mut self) -> Result<(), Error> {
        spawner::stop_outside();
        let step = || "tear down the rootless namespaces".into();
        if self.record.try_lock().is_err() || self.is_used().context(step)? {
            return Ok(());
        }
        if let Some(holder) = read_record(&mut self.record).context(step)?
            && let Some(pidfd) = holder.open().context(step)?
        {
            process::send_signal(pidfd.as_fd(), libc::SIGKILL).context(step)?;
            process::wait_exit_blocking(pidfd.as_fd(), EXIT_TIMEOUT_MS).context(step)?;
            // Does nothing if it is another process's child.
            let _ = waitpid(Pid::from_raw(holder.pid), Some(WaitPidFlag::WNOHANG));
        }
        if let Some(slirp) = &mut self.slirp {
            // It exits by itself after the holder.
            let pidfd = process::pidfd_open(slirp.id() as i32).context(step)?;
            process::wait_exit_blocking(pidfd.as_fd(), EXIT_TIMEOUT_MS).context(step)?;
            let _ = slirp.try_wait();
        }
        fs::remove_file(self.local_directory.join(RECORD)).context(step)
    }

    /// Checks for sandbox or rootfs mounts strictly below either directory, which may itself be a
    /// mount point.
    fn is_used(&self) -> io::Result<bool> {
        Ok(mounts::list()?.iter().any(|mount| {
            mount.mount_point.parent().is_some_and(|parent| {
                parent.starts_with(&self.directory) || parent.starts_with(&self.local_directory)
            })
        }))
    }
}

fn read_record(record: &mut File) -> io::Result<Option<ProcessIdentity>> {
    let mut text = String::new();
    record.rewind()?;
    record.read_to_string(&mut text)?;
    // The record is empty if new, and corrupt after a host crash. In both cases there is no holder.
    Ok(serde_json::from_str(&text).ok())
}

fn write_record(record: &mut File, holder: &ProcessIdentity) -> io::Result<()> {
    record.set_len(0)?;
    record.rewind()?;
    record.write_all(serde_json::to_string(holder)?.as_bytes())
}

fn create_namespaces(
    record: impl FnOnce(&ProcessIdentity) -> Result<(), Error>,
) -> Result<(ProcessIdentity, Option<Child>), Error> {
    unshare_namespaces()?;
    holder::start(record)
}

fn unshare_namespaces() -> Result<(), Error> {
    let mapper = ids::IdMapper::start()?;
    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS)
        .map_err(|error| userns_denied_error(error.into()))?;
    mapper.map()?;
    // Propagate mounts from the host, but not to it.
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)
        .map_err(|error| userns_denied_error(error.into()))
}

/// User namespaces can be disabled in several ways that the error does not distinguish.
fn userns_denied_error(source: io::Error) -> Error {
    Error::Unsupported(format!("cannot set up a user namespace: {source}"))
}

fn join(holder: &ProcessIdentity) -> Result<(), Error> {
    let step = || "join the existing rootless namespaces".into();
    let user = open_namespace(holder, "user")?;
    let mounts = open_namespace(holder, "mnt")?;
    let network = open_namespace(holder, "net")?;
    let cwd = std::env::current_dir();
    setns(user.as_fd(), CloneFlags::CLONE_NEWUSER).context(step)?;
    setns(mounts.as_fd(), CloneFlags::CLONE_NEWNS).context(step)?;
    // `setns` reset the working directory to `/`.
    if let Ok(cwd) = cwd {
        std::env::set_current_dir(&cwd).context(|| format!("go back to {}", cwd.display()))?;
    }
    bridge_netns::set_namespace(network);
    Ok(())
}

fn open_namespace(holder: &ProcessIdentity, kind: &str) -> Result<File, Error> {
    let path = format!("/proc/{}/ns/{kind}", holder.pid);
    File::open(&path).context(|| format!("open {path}"))
}
