//! Creates a Pod's user namespace, with the network, IPC and UTS namespaces that it owns.
//!
//! Only a single-threaded process can do that, so the agent asks a short-lived shim. The shim
//! reports its PID, receives the sandbox's spec once its IDs are mapped, and sets the sysctls,
//! some of which accept only the namespace's own root.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead, BufReader},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::Path,
};

use crate::{
    Error, SandboxSpec,
    error::Context as _,
    host::{features::IDS_PER_POD, namespaces::KINDS},
    linux::shims::spawner::Spawner,
    shim::pod_namespaces::Reply,
    state::id_ranges,
};

/// New namespaces that are not pinned yet.
pub struct OwnedNamespaces {
    /// The host ID of the Pod's root user and group.
    pub first_host_id: u32,
    /// By kind, as in `/proc/PID/ns`.
    pub files: BTreeMap<&'static str, File>,
}

/// Creates the namespaces for the sandbox in `directory`. Blocking.
///
/// # Errors
///
/// Fails if no ID range is free, or the kernel refuses a namespace or a sysctl.
pub fn create(
    spawner: &Spawner,
    directory: &Path,
    spec: &SandboxSpec,
) -> Result<OwnedNamespaces, Error> {
    let first_host_id = id_ranges::claim(Path::new(id_ranges::CLAIMS), directory)
        .context(|| format!("claim user IDs in {}", id_ranges::CLAIMS))?;
    let socket = spawner.create_user_namespace()?;
    configure(&socket, first_host_id, spec).context(|| "create the Pod's user namespace".into())
}

fn configure(
    socket: &UnixStream,
    first_host_id: u32,
    spec: &SandboxSpec,
) -> io::Result<OwnedNamespaces> {
    let mut lines = BufReader::new(socket).lines();
    let mut read_reply = || -> io::Result<u32> {
        let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
        serde_json::from_str::<Reply>(&line)?.map_err(io::Error::other)
    };
    let pid = read_reply()?;
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{pid}/{map}"), format!("0 {first_host_id} {IDS_PER_POD}"))?;
    }
    let mut files = BTreeMap::new();
    for kind in KINDS {
        files.insert(*kind, File::open(format!("/proc/{pid}/ns/{kind}"))?);
    }
    serde_json::to_writer(socket, spec)?;
    socket.shutdown(Shutdown::Write)?;
    // This also proves that the PID still belonged to the shim.
    read_reply()?;
    Ok(OwnedNamespaces { first_host_id, files })
}
