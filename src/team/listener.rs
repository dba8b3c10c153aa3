//! The server's end of the team socket.
//!
//! It reads nothing and its reply fits into the socket's buffer, so a client cannot make it wait.

use std::{
    collections::HashMap,
    fs::{self, DirBuilder, Permissions},
    io::ErrorKind,
    os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt, lchown},
    path::Path,
    time::Duration,
};

use anyhow::{Context, ensure};
use piecework_apiserver::ApiServer;
use tokio::{
    io::AsyncWriteExt,
    net::{UnixListener, UnixStream},
    task::JoinSet,
};

use super::{Login, Reply, SOCKET_VARIABLE, find_socket_path};

/// Maximum concurrent sign-ins. Further connections wait in the kernel's backlog.
const MAX_SIGN_INS: usize = 32;
/// Maximum concurrent sign-ins of one UID. Further connections are closed.
const MAX_SIGN_INS_PER_UID: usize = 4;
/// How long a finished sign-in still counts, which limits the CPU time that a flood can use.
const COOLDOWN: Duration = Duration::from_millis(20);
/// Pause after a failed accept (out of file descriptors).
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The listening socket. Its file outlives it and belongs to the team's group, which tells clients
/// that the server is stopped, and whose it is.
pub struct TeamListener(UnixListener);

impl TeamListener {
    /// Listens for the members of `group`.
    ///
    /// # Errors
    ///
    /// Fails if the group does not exist, or if the socket is in use or cannot be created.
    pub async fn bind(group: &str) -> anyhow::Result<Self> {
        let gid = piecework_accounts::find_group_id(group);
        ensure!(
            !matches!(gid, Ok(None)),
            "--team: there is no Unix group {group}; create it with `groupadd {group}`"
        );
        if let Err(error) = &gid {
            tracing::warn!("--team: members wait for the group {group}: {error}");
        }
        let path = find_socket_path();
        let listener = replace_socket(&path, gid.ok().flatten()).await;
        listener.map(Self).with_context(|| format!("--team: cannot listen on {}", path.display()))
    }

    /// Signs callers in to `apiserver`, which is at `url`. Runs until dropped.
    pub async fn serve(self, apiserver: &ApiServer, url: String, ca_pem: String) -> ! {
        let mut tasks: JoinSet<()> = JoinSet::new();
        let mut callers: HashMap<tokio::task::Id, u32> = HashMap::new();
        loop {
            let accepted = tokio::select! {
                biased;
                Some(finished) = tasks.join_next_with_id() => {
                    callers.remove(&finished.map_or_else(|error| error.id(), |(id, ())| id));
                    continue;
                }
                accepted = self.0.accept(), if callers.len() < MAX_SIGN_INS => accepted,
            };
            let identified =
                accepted.and_then(|(stream, _)| Ok((stream.peer_cred()?.uid(), stream)));
            let (uid, mut stream) = match identified {
                Ok(caller) => caller,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the team socket");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            if callers.values().filter(|caller| **caller == uid).count() >= MAX_SIGN_INS_PER_UID {
                continue;
            }
            let apiserver = apiserver.clone();
            let url = url.clone();
            let ca_pem = ca_pem.clone();
            let task = tasks.spawn(async move {
                let credentials = apiserver.sign_in(uid).await;
                let reply: Reply =
                    credentials.map(|credentials| Login { url, ca_pem, credentials });
                let json = serde_json::to_vec(&reply).expect("a reply serializes to JSON");
                // The client may have gone.
                let _ = stream.write_all(&json).await;
                drop(stream);
                tokio::time::sleep(COOLDOWN).await;
            });
            callers.insert(task.id(), uid);
        }
    }
}

async fn replace_socket(path: &Path, gid: Option<u32>) -> anyhow::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    }
    if fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket()) {
        let probe = UnixStream::connect(path).await;
        ensure!(
            probe.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused),
            "another server is using it; stop that server, or set {SOCKET_VARIABLE}"
        );
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    lchown(path, None, gid.or(Some(0)))?;
    // A new member's running shells do not have the group yet, and outsiders get an explanation.
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}
