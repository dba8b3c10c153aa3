//! The client's end of the team socket.

use std::{
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use kube::config::Kubeconfig;
use piecework_accounts::{Account, find_group_id};
use piecework_apiserver::SignInError;
use serde_json::json;
use tokio::{io::AsyncReadExt, net::UnixStream, time::timeout};

use super::{Login, Reply, find_socket_path};
use crate::{
    client::{interactive::connect, kubeconfig::convert_kubeconfig},
    config, data_dir,
    host::default_node_name,
    personal::explain_if_slow,
};

const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(20);
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns the caller's credentials, or `None` if the host has no team server, if a stopped one is
/// not the caller's, or if the caller is root, who administers it through its data directory.
///
/// # Errors
///
/// Fails if the server refuses the caller, does not answer or does not run as root.
pub async fn sign_in() -> Result<Option<Login>, SignInError> {
    let path = find_socket_path();
    let is_absent = matches!(path.try_exists(), Ok(false));
    // After a reboot, there is no socket until the server has started.
    let configured = is_absent.then(config::find_host_team).flatten();
    if data_dir::is_root() || (is_absent && configured.is_none()) {
        return Ok(None);
    }
    let attempts = async {
        loop {
            match read_reply(&path).await {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            tokio::time::sleep(BUSY_RETRY_DELAY).await;
        }
    };
    let reason = match timeout(SIGN_IN_TIMEOUT, explain_if_slow(attempts, "the team server")).await
    {
        Ok(Ok(reply)) => return reply.map(Some),
        Ok(Err(error)) if is_absent || error.kind() == ErrorKind::ConnectionRefused => {
            "it is stopped".into()
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it does not answer".into(),
    };
    let gid = match configured {
        Some(group) => find_group_id(&group).ok().flatten(),
        None => path.metadata().ok().map(|socket| socket.gid()),
    };
    if gid.is_some_and(is_outside_of) {
        return Ok(None);
    }
    let advice = "ask an administrator, or use a server of your own with --data-dir";
    Err(SignInError::Unavailable(format!("{reason} ({}); {advice}", path.display())))
}

/// Returns whether the caller is known not to be in a group. GID 0 means that the server could not
/// look up the team's group.
fn is_outside_of(gid: u32) -> bool {
    let account = Account::find_by_uid(nix::unistd::geteuid().as_raw());
    gid != 0
        && account.is_ok_and(|account| account.is_none_or(|found| !found.groups.contains(&gid)))
}

/// Fails with `WouldBlock` if the server is busy.
async fn read_reply(path: &Path) -> io::Result<Reply> {
    let mut stream = UnixStream::connect(path).await?;
    // An impostor would receive the caller's commands and variables.
    let uid = stream.peer_cred()?.uid();
    if uid != 0 {
        return Err(io::Error::other(format!("its socket is served by UID {uid}, not by root")));
    }
    let mut reply = Vec::new();
    if stream.read_to_end(&mut reply).await? == 0 {
        return Err(ErrorKind::WouldBlock.into());
    }
    Ok(serde_json::from_slice(&reply)?)
}

impl Login {
    /// Builds a kubeconfig whose cluster, user and context are all named `piecework-USER@HOST`.
    pub fn to_kubeconfig(&self) -> Kubeconfig {
        let name = format!("piecework-{}@{}", self.credentials.user, default_node_name());
        let ca = BASE64_STANDARD.encode(&self.ca_pem);
        let cluster = json!({"server": self.url, "certificate-authority-data": ca});
        let context =
            json!({"cluster": name, "user": name, "namespace": self.credentials.namespace});
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": name, "cluster": cluster}],
            "users": [{"name": name, "user": {"token": self.credentials.token}}],
            "contexts": [{"name": name, "context": context}],
            "current-context": name,
        });
        serde_json::from_value(kubeconfig).expect("the fields are those of a kubeconfig")
    }

    /// Builds a client with these credentials.
    pub async fn connect(&self) -> anyhow::Result<kube::Client> {
        connect(convert_kubeconfig(self.to_kubeconfig()).await?)
    }
}
