//! Containers for people who are not root: the process moves into a user namespace in which it is.
//!
//! In: the data directory, the user's own rights. Out: a process that can mount, make namespaces and give files away, as far as the user's
//! ids reach.
//! Never: called when there are threads (the kernel moves none of them); a right of the machine that the user has not.
//!
//! The namespaces are kept by a small process of their own (`holder`), so that containers survive the server here too: the next start finds
//! that process in a file of the data directory and moves into the same namespaces.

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
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    sys::wait::{WaitPidFlag, waitpid},
    unistd::Pid,
};

use super::process::{self, ProcessIdentity};
use crate::{Error, bridge_netns, error::Context as _, mounts};

/// In the data directory: who holds the namespaces. Locked by all who are in them.
const RECORD: &str = "namespaces.json";
/// Starts that may end between being found and being joined, before this one gives up.
const ATTEMPTS: usize = 8;
/// How long the holder may take to end, in milliseconds.
const END_WAIT_MS: u16 = 5_000;
/// All ids as they are: what a process sees that is in no user namespace of its own.
const EVERYBODY: &str = "0 0 4294967295";

/// Whether this process is in a user namespace with other ids than the machine's. Some things need the machine's own root then.
pub fn is_inside() -> bool {
    static INSIDE: OnceLock<bool> = OnceLock::new();
    *INSIDE.get_or_init(|| {
        let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        map.split_whitespace().collect::<Vec<_>>().join(" ") != EVERYBODY
    })
}

/// Whether a container can have this user and group; the error says what it takes.
pub(crate) fn check(uid: u32, gid: u32) -> Result<(), String> {
    let last = last_group();
    if uid.max(gid) <= last {
        return Ok(());
    }
    Err(format!("there is no user {uid} with group {gid} here, the last one is {last}: {}", ids::HOW_TO_HAVE_MORE))
}

/// The highest group that this process can name.
pub fn last_group() -> u32 {
    ids::last(&fs::read_to_string("/proc/self/gid_map").unwrap_or_default())
}

/// Without root an overlay keeps its notes in attributes that every owner of a file may set. Begins with a comma, if there is one.
pub fn overlay_option() -> &'static str {
    if is_inside() { ",userxattr" } else { "" }
}

/// This program, to be executed again: the very file that runs, also when another one has taken its name.
pub fn program() -> PathBuf {
    match PROGRAM.get() {
        Some(file) => PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd())),
        None => PathBuf::from("/proc/self/exe"),
    }
}

/// Opened after the move: the kernel copies no mount of a namespace that the process has left, and a shim needs a copy.
static PROGRAM: OnceLock<File> = OnceLock::new();

/// The stay in the namespaces.
pub struct Stay {
    record: File,
    directory: PathBuf,
    /// If this process has started it.
    way_out: Option<Child>,
}

/// Moves this process, which is not root and has one thread, into the namespaces of `directory` (existing, absolute); makes them if there
/// are none.
///
/// # Errors
/// One line that says what the machine forbids.
pub fn enter(directory: &Path) -> Result<Stay, Error> {
    let program = std::env::current_exe().context(|| "find this program".into())?;
    let path = directory.join(RECORD);
    let step = || format!("use {}", path.display());
    let mut way_out = None;
    for _ in 0..ATTEMPTS {
        let mut record = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path).context(step)?;
        let alone = match record.try_lock() {
            Ok(()) => true,
            // Whoever makes the namespaces lets others in when they are there.
            Err(TryLockError::WouldBlock) => record.lock_shared().map(|()| false).context(step)?,
            Err(TryLockError::Error(error)) => return Err(error).context(step),
        };
        // The last one who left has removed it meanwhile: nobody would find what is written there.
        if record.metadata().context(step)?.nlink() == 0 {
            continue;
        }
        let known = read(&mut record).context(step)?;
        match known.filter(|holder| matches!(holder.is_alive(), Ok(true))) {
            Some(holder) => join(&holder)?,
            None if alone => {
                let holder;
                (holder, way_out) = make(|started| write(&mut record, started).context(step))?;
                bridge_netns::is_behind(namespace(&holder, "net")?);
            }
            None => continue,
        }
        record.lock_shared().context(step)?;
        let _ = PROGRAM.set(File::open(&program).context(|| format!("open {}", program.display()))?);
        return Ok(Stay { record, directory: directory.to_owned(), way_out });
    }
    Err(Error::Failed(format!("{}: others come and go too fast: try again", path.display())))
}

impl Stay {
    /// Ends the namespaces if nobody else is in them and nothing runs there. Call it last.
    pub fn end(mut self) -> Result<(), Error> {
        let step = || "end the namespaces".into();
        if self.record.try_lock().is_err() || self.is_used().context(step)? {
            return Ok(());
        }
        if let Some(holder) = read(&mut self.record).context(step)?
            && let Some(handle) = holder.open().context(step)?
        {
            process::send_signal(handle.as_fd(), libc::SIGKILL).context(step)?;
            process::wait_ended(handle.as_fd(), END_WAIT_MS).context(step)?;
            // Does nothing if it is another process's child.
            let _ = waitpid(Pid::from_raw(holder.pid), Some(WaitPidFlag::WNOHANG));
        }
        if let Some(way_out) = &mut self.way_out {
            // It has seen the end of the holder.
            let handle = process::pidfd_open(way_out.id() as i32).context(step)?;
            process::wait_ended(handle.as_fd(), END_WAIT_MS).context(step)?;
            let _ = way_out.try_wait();
        }
        fs::remove_file(self.directory.join(RECORD)).context(step)
    }

    /// Sandboxes and prepared roots are mounts below the data directory. That may be a mount itself.
    fn is_used(&self) -> io::Result<bool> {
        Ok(mounts::current()?.iter().any(|mount| mount.mount_point.parent().is_some_and(|above| above.starts_with(&self.directory))))
    }
}

fn read(record: &mut File) -> io::Result<Option<ProcessIdentity>> {
    let mut text = String::new();
    record.rewind()?;
    record.read_to_string(&mut text)?;
    // Empty: just made. Broken: a crash of the machine, and then there is no holder either.
    Ok(serde_json::from_str(&text).ok())
}

fn write(record: &mut File, holder: &ProcessIdentity) -> io::Result<()> {
    record.set_len(0)?;
    record.rewind()?;
    record.write_all(serde_json::to_string(holder)?.as_bytes())
}

fn make(record: impl FnOnce(&ProcessIdentity) -> Result<(), Error>) -> Result<(ProcessIdentity, Option<Child>), Error> {
    let mapper = ids::Mapper::start()?;
    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS).map_err(|error| refused(error.into()))?;
    mapper.map()?;
    // What the machine mounts later is seen here, not the other way round.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>).map_err(|error| refused(error.into()))?;
    holder::start(record)
}

/// Administrators switch this off in several ways; all of them look the same from here.
fn refused(source: io::Error) -> Error {
    Error::Unsupported(format!(
        "containers need root or user namespaces, which this machine refuses ({source}): run piecework with sudo, ask for user namespaces (sysctl user.max_user_namespaces, \
         kernel.apparmor_restrict_unprivileged_userns), or start the server with --no-agent"
    ))
}

fn join(holder: &ProcessIdentity) -> Result<(), Error> {
    let step = || "join the namespaces of containers that run".into();
    let (user, mounts, pods) = (namespace(holder, "user")?, namespace(holder, "mnt")?, namespace(holder, "net")?);
    let here = std::env::current_dir();
    setns(user.as_fd(), CloneFlags::CLONE_NEWUSER).context(step)?;
    setns(mounts.as_fd(), CloneFlags::CLONE_NEWNS).context(step)?;
    // The kernel has put the process into the root directory.
    if let Ok(here) = here {
        std::env::set_current_dir(&here).context(|| format!("go back to {}", here.display()))?;
    }
    bridge_netns::is_behind(pods);
    Ok(())
}

fn namespace(holder: &ProcessIdentity, kind: &str) -> Result<File, Error> {
    let path = format!("/proc/{}/ns/{kind}", holder.pid);
    File::open(&path).context(|| format!("open {path}"))
}
