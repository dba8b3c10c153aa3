//! The files that carry a container's life across crashes, and how they are written.
//!
//! In: specifications from the agent, facts from the shim. Out: the same, read back by whoever comes later.
//! Never: leaves a half-written file (write aside, sync, rename); never rewrites `shim.json`: whoever creates it owns the container's fate.

use std::{
    fs::{self, File},
    io::{self, Write},
    net::Ipv4Addr,
    os::fd::{AsRawFd, BorrowedFd},
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use piecework_fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::linux::{cgroup::Layout, process::ProcessIdentity};

/// The container's specification; written by the agent and durable before the shim is started.
pub const CONTAINER: &str = "container.json";
/// Who decides this container's fate; created once, by the shim or by an agent that gives the container up.
pub const SHIM: &str = "shim.json";
/// The container's first process; written by the shim when it runs.
pub const RUNNING: &str = "running.json";
/// How it ended; written by the shim, or by the agent when the shim is gone. Not synced: a crash of the machine makes it a lost container.
pub const EXIT: &str = "exit.json";
/// The user as the image defines it, for programs executed later; written by the first process.
pub const USER: &str = "user.json";
/// A named pipe that the shim holds open while it attends to this container (`liveness`).
pub const ATTENDANCE: &str = "attendance";
/// The socket on which a running container's shim takes clients.
const ATTACH: &str = "attach";
/// The sandbox's specification and address.
pub const SANDBOX: &str = "sandbox.json";
/// The process that holds the sandbox's process namespace, if its containers share one.
pub const PROCESSES: &str = "processes.json";

/// Where to bind or connect to the socket of the container with this (open) directory: longer paths do not fit into an address.
pub fn attach_socket(directory: BorrowedFd<'_>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{ATTACH}", directory.as_raw_fd()))
}

/// The container with what the shim has to know about its sandbox.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Intent {
    pub spec: crate::ContainerSpec,
    /// Also here, because this record is the durable one.
    pub sandbox: SandboxRecord,
    /// Joined namespaces, by kind (`net`, `ipc`, `uts`): files that pin them. No `net` with the host's network.
    pub namespaces: Vec<(String, PathBuf)>,
    /// The Pod's `/dev/shm` (`shared_memory`); `None`: the container has its own, or the machine's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_memory: Option<PathBuf>,
    /// The directory of the Pod's shared `/etc` files; `None`: the container has private copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_etc: Option<PathBuf>,
    /// `/piecework/<root>/<pod>/<container>` below each cgroup mount.
    pub cgroup: String,
    /// The one that it enters instead for controllers of which ordinary containers share one (`shared`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_cgroup: Option<String>,
    /// A process of the namespace that the container joins; `None`: it has one of its own, or the machine's.
    pub processes: Option<ProcessIdentity>,
    /// The boot of the machine in which this was intended: in a later one it is not known whether it ran.
    pub boot: String,
    /// The lowest layer of every container, and an empty directory that every container mounts over in its own mount namespace.
    pub base: PathBuf,
    pub mount_point: PathBuf,
    /// Where what it writes to its root filesystem goes; made by the shim unless it is prepared (`rootfs_pool`).
    pub root: PathBuf,
}

impl Intent {
    /// Whether it begins in a process namespace of its own, where nobody of any container sees it.
    pub fn has_own_processes(&self) -> bool {
        !self.sandbox.spec.host_pid && !self.shares_processes()
    }

    /// Whether processes of other containers are in its process namespace.
    pub fn shares_processes(&self) -> bool {
        self.sandbox.spec.share_processes || self.spec.sees_processes_of.is_some()
    }
}

impl Intent {
    /// The cgroup that it is in, for one v1 controller.
    pub fn cgroup_for(&self, layout: &Layout, controller: &str) -> &str {
        self.shared_cgroup.as_deref().filter(|_| layout.is_shared(controller)).unwrap_or(&self.cgroup)
    }

    /// The Pod's files below `/etc`.
    pub fn etc(&self) -> &[EtcFile] {
        &self.sandbox.etc
    }
}

/// A file that all containers of a Pod get over their image's.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EtcFile {
    /// Absolute, in the container.
    pub target: String,
    pub content: String,
}

/// Content of `shim.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Claim {
    Shim(ProcessIdentity),
    /// An agent found the intent without a shim and gave up on it: a late shim must not run it.
    Abandoned,
}

/// Content of `running.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Running {
    pub init: ProcessIdentity,
    pub started_at: Timestamp,
    /// Its cgroup decides which device nodes it can open. Earlier versions do not say so, and had it on v1 only.
    #[serde(default)]
    pub restricts_devices: bool,
}

/// Content of `sandbox.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SandboxRecord {
    pub spec: crate::SandboxSpec,
    /// By which others reach the Pod.
    pub address: Option<Ipv4Addr>,
    pub created_at: Timestamp,
    pub etc: Vec<EtcFile>,
    /// Its address on the machine's own bridge, by which it reaches Services, if CNI plugins gave it the other one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_services: Option<Ipv4Addr>,
}

impl SandboxRecord {
    /// The address of the machine's own bridge that it takes.
    pub fn on_bridge(&self) -> Option<Ipv4Addr> {
        self.for_services.or(self.address)
    }
}

/// Reads a record; `Ok(None)` if the file does not exist. One that breaks off, is empty or has zeros, was never durable: that is what a
/// crash of the machine makes of a file whose name reached the disk before its content, and nothing was done that relied on it.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => match serde_json::from_slice(&bytes) {
            Ok(record) => Ok(Some(record)),
            Err(error) if error.is_eof() || bytes.contains(&0) => Ok(None),
            Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces `path` so that a crash, of the machine too if `durable`, leaves the old or the new content.
pub fn write<T: Serialize>(path: &Path, value: &T, durable: bool) -> io::Result<()> {
    let durability = if durable { Durability::Synced } else { Durability::Unsynced };
    write_atomic(path, &serde_json::to_vec(value).map_err(io::Error::other)?, 0o644, durability)
}

/// Creates `path` if nobody else has: `Ok(false)` if it exists. The content is complete as soon as the name is there.
pub fn claim<T: Serialize>(path: &Path, value: &T) -> io::Result<bool> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    // `tempfile_in` and writes to a `NamedTempFile` wrap errors, which would hide `raw_os_error`.
    let (mut file, temporary) = tempfile::Builder::new().make_in(directory, |path| File::create_new(path))?.into_parts();
    file.write_all(&serde_json::to_vec(value).map_err(io::Error::other)?)?;
    match temporary.persist_noclobber(path).map_err(io::Error::from) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        result => result.map(|()| true),
    }
}

/// Makes the names in the directory of `path` durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_claim_is_won_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SHIM);
        assert!(claim(&path, &Claim::Abandoned).unwrap());
        let late = Claim::Shim(ProcessIdentity { pid: 7, start_time: 1, boot: "b".into() });
        assert!(!claim(&path, &late).unwrap());
        assert_eq!(read::<Claim>(&path).unwrap(), Some(Claim::Abandoned));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "nothing is left aside");
    }

    #[test]
    fn a_missing_record_is_none_and_a_broken_one_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(RUNNING);
        assert_eq!(read::<Running>(&path).unwrap(), None);
        for (content, broken) in
            [("", false), ("\0\0", false), ("{", false), ("{\"init\": {\"pid\": 1", false), ("{]", true), ("[]", true), ("{}", true)]
        {
            fs::write(&path, content).unwrap();
            assert_eq!(read::<Running>(&path).is_err(), broken, "{content}");
        }
    }
}
