//! The Unix socket at which members of `server --team` get their credentials (ADR 0056).
//!
//! A client sends nothing. The server writes one JSON [`Reply`] and closes the connection, or just
//! closes it if the client should try again.

pub mod client;
pub mod listener;

use std::path::PathBuf;

use piecework_apiserver::{MemberCredentials, SignInError};
use serde::{Deserialize, Serialize};

const SOCKET_VARIABLE: &str = "PIECEWORK_TEAM_SOCKET";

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
