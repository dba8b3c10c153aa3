//! What a data directory remembers about its last server.

use std::{os::unix::fs::MetadataExt, path::Path};

use anyhow::Context;
use piecework_fs::private;
use piecework_runtime::host::process::ProcessIdentity;
use serde::{Deserialize, Serialize};

use super::limits::Limits;

pub(super) const FILE: &str = "server.json";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Who starts the server, and how it last ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerState {
    /// It is not a personal server, so no command starts it.
    Manual,
    /// It runs, or has died and may have left work. Every command restarts it.
    Active,
    /// It has exited without work. Commands start it if the history is not enough for them.
    Idle,
    /// `server --stop` has ended it. Only `--start` and a submission start it.
    Stopped { has_work: bool },
}

/// The contents of `server.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServerRecord {
    pub state: ServerState,
    /// The process that wrote the record.
    pub process: ProcessIdentity,
    /// The limits of that process.
    pub limits: Limits,
    version: String,
}

impl ServerRecord {
    /// Returns `None` if there is no readable record, or if it is another user's.
    pub fn read(data_dir: &Path) -> Option<Self> {
        let path = data_dir.join(FILE);
        let is_own = path.symlink_metadata().ok()?.uid() == nix::unistd::geteuid().as_raw();
        serde_json::from_str(&private::read(&path).ok()??).ok().filter(|_| is_own)
    }

    /// Records `state` in the name of this process.
    pub fn write(data_dir: &Path, state: ServerState) -> anyhow::Result<()> {
        let process = ProcessIdentity::from_pid(nix::unistd::getpid().as_raw())?;
        let record = Self { state, process, limits: Limits::measure(), version: VERSION.into() };
        let path = data_dir.join(FILE);
        private::write(&path, &serde_json::to_string(&record)?)
            .with_context(|| format!("failed to write {}", path.display()))
    }

    /// Returns whether the server has become ready and has not exited.
    pub fn is_running(&self) -> bool {
        matches!(self.state, ServerState::Manual | ServerState::Active)
            && self.process.is_alive().unwrap_or(true)
    }

    /// Returns whether the server is an earlier version than this program.
    pub fn is_outdated(&self) -> bool {
        let parse = |text: &str| Vec::from_iter(text.split('.').map(|n| n.parse::<u32>().ok()));
        parse(&self.version) < parse(VERSION)
    }
}

/// Returns the state of the directory's server, if it has a record.
pub fn read_state(data_dir: &Path) -> Option<ServerState> {
    ServerRecord::read(data_dir).map(|record| record.state)
}
