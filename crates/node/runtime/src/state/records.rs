//! The state files that the agent and shims use to track containers across crashes.
//!
//! Records are replaced atomically. `shim.json` is created exactly once, and its creator owns the
//! container.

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

use crate::{
    Error,
    error::Context as _,
    host::{
        cgroup::CgroupLayout,
        process::{ProcessIdentity, incarnation_id},
    },
};

/// The container's specification; written by the agent and durable before the shim is started.
pub const CONTAINER: &str = "container.json";
/// The ownership claim. Created once, by the shim or by an agent that abandons the container.
pub const SHIM: &str = "shim.json";
/// The container's init process. Written by the shim once it is running.
pub const RUNNING: &str = "running.json";
/// The exit status. Written by the shim, or by the agent if the shim died. It is not synced, so
/// after a host crash the container is reported as lost.
pub const EXIT: &str = "exit.json";
/// The user resolved from the image, for later execs. Written by the init process.
pub const USER: &str = "user.json";
/// A FIFO that the shim holds open while it is attached to the container. See `liveness`.
pub const LIVENESS_FIFO: &str = "attendance";
/// The socket on which the shim accepts attach clients.
const ATTACH: &str = "attach";
/// The sandbox's specification and address.
pub const SANDBOX: &str = "sandbox.json";
/// The pause process, if the sandbox's containers share a PID namespace.
pub const PROCESSES: &str = "processes.json";

/// Returns the attach socket's path through an open container directory, because the full path may
/// not fit in `sun_path`.
pub fn attach_socket_path(directory: BorrowedFd<'_>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{ATTACH}", directory.as_raw_fd()))
}

/// Everything a shim needs to start a container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StartIntent {
    pub spec: crate::ContainerSpec,
    /// A copy of the sandbox record, since only the intent is durable.
    pub sandbox: SandboxRecord,
    /// The kind (`net`, `ipc`, `uts`, `user`) and pin path of each namespace to join. Host-network
    /// Pods have no `net`.
    pub namespaces: Vec<(String, PathBuf)>,
    /// The Pod's `/dev/shm`, or `None` for a private one or the host's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_memory: Option<PathBuf>,
    /// The directory of the Pod's shared `/etc` files; `None`: the container has private copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_etc: Option<PathBuf>,
    /// `/piecework/<root>/<pod>/<container>` below each cgroup mount.
    pub cgroup: String,
    /// The cgroup used instead of `cgroup` in shared v1 hierarchies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_cgroup: Option<String>,
    /// A process whose PID namespace to join, or `None` for a private one or the host's.
    pub processes: Option<ProcessIdentity>,
    /// The [`incarnation_id`] at the time of writing.
    pub boot: String,
    /// The bottom layer of every container.
    pub base: PathBuf,
    /// An empty directory that the container mounts over in its own mount namespace.
    pub mount_point: PathBuf,
    /// The directory of the writable layer. The shim mounts the overlay unless the agent has.
    pub root: PathBuf,
    /// The process of a temporary server. The shim kills the container when it exits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<ProcessIdentity>,
}

impl StartIntent {
    /// Returns whether the host, or the container that serves as one, has restarted since. It is
    /// then unknown whether the container ran.
    pub fn predates_boot(&self) -> bool {
        self.boot != incarnation_id()
    }

    /// Returns whether the container starts in a new PID namespace, invisible to other containers.
    pub fn has_private_pid_namespace(&self) -> bool {
        !self.sandbox.spec.host_pid && !self.shares_processes()
    }

    /// Returns whether the container shares a PID namespace with other containers.
    pub fn shares_processes(&self) -> bool {
        self.sandbox.spec.share_processes || self.spec.target_container.is_some()
    }
}

impl StartIntent {
    /// Returns the container's cgroup for a v1 controller.
    pub fn cgroup_for(&self, layout: &CgroupLayout, controller: &str) -> &str {
        self.shared_cgroup
            .as_deref()
            .filter(|_| layout.is_shared(controller))
            .unwrap_or(&self.cgroup)
    }

    /// Returns the Pod's `/etc` files.
    pub fn etc(&self) -> &[EtcFile] {
        &self.sandbox.etc
    }
}

/// A file mounted into every container of a Pod.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EtcFile {
    /// The absolute path inside the container.
    pub target: String,
    pub content: String,
}

/// Content of `shim.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ShimClaim {
    /// This shim owns the container.
    Shim(ProcessIdentity),
    /// An agent abandoned the unclaimed intent, so a late shim must not run it.
    Abandoned,
}

/// Content of `running.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunningRecord {
    pub init: ProcessIdentity,
    pub started_at: Timestamp,
    /// Whether its cgroup restricts device access.
    pub restricts_devices: bool,
}

/// Content of `sandbox.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SandboxRecord {
    pub spec: crate::SandboxSpec,
    /// The Pod IP.
    pub address: Option<Ipv4Addr>,
    pub created_at: Timestamp,
    pub etc: Vec<EtcFile>,
    /// The bridge address for reaching Services, if CNI plugins assigned the Pod IP.
    #[serde(rename = "for_services", default, skip_serializing_if = "Option::is_none")]
    pub services_address: Option<Ipv4Addr>,
    /// The host ID of root in the Pod's user namespace, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_host_id: Option<u32>,
}

impl SandboxRecord {
    /// Returns the sandbox's address on the built-in bridge.
    pub fn bridge_address(&self) -> Option<Ipv4Addr> {
        self.services_address.or(self.address)
    }
}

/// Reads a record. Returns `None` if the file is missing.
///
/// Empty, truncated and zero-filled files count as missing. A host crash leaves these when the
/// record never became durable, so nothing relied on it.
///
/// # Errors
///
/// Fails on I/O errors and on any other invalid content.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => match serde_json::from_slice(&bytes) {
            Ok(record) => Ok(Some(record)),
            Err(error) if error.is_eof() || bytes.contains(&0) => Ok(None),
            Err(error) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{}: {error}", path.display()),
            )),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces `path` atomically. With `durable`, the write also survives a host crash.
pub fn write<T: Serialize>(path: &Path, value: &T, durable: bool) -> io::Result<()> {
    let durability = if durable { Durability::Synced } else { Durability::Unsynced };
    write_atomic(path, &serde_json::to_vec(value).map_err(io::Error::other)?, 0o644, durability)
}

/// Atomically creates `path` with its content. Returns `false` if it already exists.
pub fn claim<T: Serialize>(path: &Path, value: &T) -> io::Result<bool> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    // `tempfile_in` and writes to a `NamedTempFile` wrap errors, which would hide `raw_os_error`.
    let (mut file, temporary) =
        tempfile::Builder::new().make_in(directory, |path| File::create_new(path))?.into_parts();
    file.write_all(&serde_json::to_vec(value).map_err(io::Error::other)?)?;
    match temporary.persist_noclobber(path).map_err(io::Error::from) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        result => result.map(|()| true),
    }
}

/// Syncs the directory that contains `path`.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// Returns the sorted entry names of a directory, or none if it does not exist.
pub(crate) fn list_names(directory: &Path) -> Result<Vec<String>, Error> {
    // Fail on any error, because a container whose intent is skipped would run again.
    let entries =
        match fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            result => result.context(|| format!("list {}", directory.display()))?,
        };
    let mut names: Vec<String> =
        entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_first_claim_succeeds() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SHIM);
        assert!(claim(&path, &ShimClaim::Abandoned).unwrap());
        let late = ShimClaim::Shim(ProcessIdentity { pid: 7, start_time: 1, boot: "b".into() });
        assert!(!claim(&path, &late).unwrap());
        assert_eq!(read::<ShimClaim>(&path).unwrap(), Some(ShimClaim::Abandoned));
        assert_eq!(
            fs::read_dir(directory.path()).unwrap().count(),
            1,
            "no temporary file should remain"
        );
    }

    #[test]
    fn distinguishes_missing_from_corrupt_records() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(RUNNING);
        assert_eq!(read::<RunningRecord>(&path).unwrap(), None);
        for (content, broken) in [
            ("", false),
            ("\0\0", false),
            ("{", false),
            ("{\"init\": {\"pid\": 1", false),
            ("{]", true),
            ("[]", true),
            ("{}", true),
        ] {
            fs::write(&path, content).unwrap();
            assert_eq!(read::<RunningRecord>(&path).is_err(), broken, "{content}");
        }
    }
}
