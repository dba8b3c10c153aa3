//! The server that `piecework submit` starts for a user who has none (ADR 0067).
//!
//! It never exits for lack of work while a command holds [`USE_LOCK`], so a command that has found
//! it running can rely on it.

pub mod gpus;
pub mod idle;
pub mod launch;
pub mod record;
pub mod survival;
pub mod unit;

use std::{
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use self::record::{ServerRecord, ServerState};
use crate::data_dir;

/// Shared by all commands that use the server, which needs it exclusively to exit when idle.
const USE_LOCK: &str = "personal-use.lock";
/// The server's standard error.
const LOG_FILE: &str = "server.log";
/// The last warning about unenforced limits that `submit` has printed since the server started.
const WARNING_FILE: &str = "limits-warning";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the directory of the server that belongs to the default data directory. It is another
/// one if that is on a network filesystem and this host has a personal server.
pub fn locate(data_dir: PathBuf) -> PathBuf {
    if data_dir.join("kubeconfig").exists() {
        return data_dir;
    }
    let local = data_dir::local::prepare(&data_dir).ok();
    local.filter(|local| ServerRecord::read(local).is_some()).unwrap_or(data_dir)
}

/// Returns whether the directory has a personal server, or has never had a server or an agent.
pub fn is_allowed(data_dir: &Path) -> bool {
    // The record is created before these files, so it is read after them.
    let is_used = ["agent.lock", "kubeconfig", "store"].iter().any(|f| data_dir.join(f).exists());
    ServerRecord::read(data_dir).map_or(!is_used, |record| record.state != ServerState::Manual)
}

/// Returns the file that keeps `submit` from repeating a warning, for a personal server.
pub fn locate_warning_file(data_dir: &Path) -> Option<PathBuf> {
    is_allowed(data_dir).then(|| data_dir.join(WARNING_FILE))
}

/// Keeps the directory's personal server, if it has one, from exiting before this process does.
/// If it is already exiting, waits for that.
///
/// # Errors
///
/// Fails if the filesystem has no locks.
pub async fn hold(data_dir: &Path) -> io::Result<()> {
    if let Ok(file) = File::open(data_dir.join(USE_LOCK)) {
        wait_for_lock(|| file.try_lock_shared()).await?;
        std::mem::forget(file);
    }
    Ok(())
}

async fn wait_for_lock(attempt: impl Fn() -> Result<(), TryLockError>) -> io::Result<()> {
    loop {
        match attempt() {
            Err(TryLockError::WouldBlock) => tokio::time::sleep(POLL_INTERVAL).await,
            result => return Ok(result?),
        }
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

/// Formats `piecework server FLAG` for this directory.
pub fn format_command(flag: &str, data_dir: &Path) -> String {
    let default = data_dir::default_path().ok().and_then(|path| locate(path).canonicalize().ok());
    if default == data_dir.canonicalize().ok() {
        return format!("`piecework server {flag}`");
    }
    let directory = piecework_explain::text::quote(&data_dir.to_string_lossy());
    format!("`piecework server {flag} --data-dir {directory}`")
}
