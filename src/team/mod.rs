//! The Unix socket at which members of `server --team` get their credentials (ADR 0056).
//!
//! A client sends nothing. The server writes one JSON [`Reply`] and closes the connection, or just
//! closes it if the client should try again.

pub mod client;
pub mod listener;

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::unistd::{Group, User};
use piecework_apiserver::{MemberCredentials, SignInError};
use serde::{Deserialize, Serialize};

const SOCKET_VARIABLE: &str = "PIECEWORK_TEAM_SOCKET";
/// The members whose homes are examined at the start. Each can cost a request to a directory.
const SAMPLED_MEMBERS: usize = 16;

type Reply = Result<Login, SignInError>;

/// A member's credentials, and the server that accepts them.
#[derive(Serialize, Deserialize)]
pub struct Login {
    pub url: String,
    pub ca_pem: String,
    pub credentials: MemberCredentials,
}

/// Returns where the team server listens, if the host has one.
pub fn find_socket_path() -> PathBuf {
    let path = std::env::var_os(SOCKET_VARIABLE).filter(|path| !path.is_empty());
    path.map_or_else(|| "/run/piecework/team.sock".into(), PathBuf::from)
}

/// Warns if the members of `group` can fill the disk of `data_dir` from their home directories.
pub fn warn_about_shared_disk(group: &str, data_dir: &Path) {
    let read_device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let members = Group::from_name(group).ok().flatten().into_iter().flat_map(|group| group.mem);
    let homes = members.take(SAMPLED_MEMBERS).filter_map(|name| User::from_name(&name).ok()?);
    let mut homes = homes.map(|user| user.dir).chain([PathBuf::from("/home")]);
    if let Some(home) = homes.find(|home| read_device(home) == read_device(data_dir)) {
        tracing::warn!(
            "{} is on the same filesystem as the data directory, so one member's files can \
             interrupt everyone's Jobs; use disk quotas, or a --data-dir on another filesystem",
            home.display()
        );
    }
}
