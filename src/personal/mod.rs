//! The server that commands start for a user who has no other (ADR 0067).
//!
//! It never exits for lack of work while a command holds [`USE_LOCK`], so a command that has found
//! it running can rely on it.

mod enclosure;
pub mod gpus;
pub mod idle;
pub mod launch;
pub mod limits;
pub mod record;
pub mod survival;
pub mod unit;

use std::{
    collections::BTreeMap,
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use piecework_fs::is_network_directory;

use self::record::{ServerState, read_state};
use crate::{
    client::print_note,
    config::{self, Environment},
    data_dir::{self, local},
};

/// Shared by all commands that use the server, which needs it exclusively to exit when idle.
const USE_LOCK: &str = "personal-use.lock";
/// The server's standard error.
const LOG_FILE: &str = "server.log";
/// The last warning about unenforced limits that `submit` has printed since the server started.
const WARNING_FILE: &str = "limits-warning";
const SILENT_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the directory of the server that belongs to the default data directory. It is another
/// one if that is on a network filesystem and this host has a personal server.
pub fn locate(data_dir: PathBuf) -> PathBuf {
    if data_dir.join("kubeconfig").exists() || !is_network_directory(&data_dir) {
        return data_dir;
    }
    let own = Some(local::locate_host_directory(&data_dir)).filter(|own| own.exists());
    own.or_else(|| find_temporary_directory(&data_dir)).unwrap_or(data_dir)
}

/// Returns the local directory in which an earlier release kept the server of a `shared` one.
fn find_temporary_directory(shared: &Path) -> Option<PathBuf> {
    let is_possible = !local::locate_host_directory(shared).exists();
    let local = local::prepare(shared).ok()?;
    (is_possible && local != shared && local.join(record::FILE).exists()).then_some(local)
}

/// Returns whether the directory has a personal server, which need not be running.
///
/// # Errors
///
/// Fails if its record is unreadable.
pub fn exists(data_dir: &Path) -> anyhow::Result<bool> {
    Ok(read_state(data_dir)?.is_some_and(|state| state != ServerState::Manual))
}

/// Returns whether the directory can get a personal server. It cannot if the user has run or
/// configured `piecework server` or an agent, which would then find the directory in use.
pub fn is_unused(data_dir: &Path) -> bool {
    !["agent.lock", "kubeconfig", "store"].iter().any(|file| data_dir.join(file).exists())
        && !config::has_file("server", &Environment::capture())
}

/// Returns the file that keeps `submit` from repeating a warning, for a personal server.
pub fn locate_warning_file(data_dir: &Path) -> Option<PathBuf> {
    exists(data_dir).ok()?.then(|| data_dir.join(WARNING_FILE))
}

/// Explains that `server --stop` has ended the directory's personal server.
pub fn describe_stop(data_dir: &Path) -> String {
    let command = format_command("--start", data_dir);
    format!(
        "the personal server is stopped, and runs nothing until {command} or the next submission"
    )
}

/// Keeps the directory's personal server, if it has one, from exiting before this process does.
/// If it is already exiting, waits for that.
///
/// # Errors
///
/// Fails if the filesystem has no locks.
pub async fn hold(data_dir: &Path) -> io::Result<()> {
    static HELD: Mutex<BTreeMap<PathBuf, File>> = Mutex::new(BTreeMap::new());
    if let Ok(file) = File::open(data_dir.join(USE_LOCK)) {
        wait_for_lock(|| file.try_lock_shared()).await?;
        HELD.lock().insert(data_dir.into(), file);
    }
    Ok(())
}

async fn wait_for_lock(attempt: impl Fn() -> Result<(), TryLockError>) -> io::Result<()> {
    let polling = async {
        loop {
            match attempt() {
                Err(TryLockError::WouldBlock) => tokio::time::sleep(POLL_INTERVAL).await,
                result => return Ok(result?),
            }
        }
    };
    explain_if_slow(polling, "the personal server to start or stop").await
}

/// Awaits `work`, and says what it is waiting for if that takes unusually long.
pub async fn explain_if_slow<T>(work: impl Future<Output = T>, subject: &str) -> T {
    let mut work = std::pin::pin!(work);
    if let Ok(result) = tokio::time::timeout(SILENT_WAIT, &mut work).await {
        return result;
    }
    print_note(&format!("Waiting for {subject}."));
    work.await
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
    // The command may be run later, from another directory.
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let directory = piecework_explain::text::quote(&data_dir.to_string_lossy());
    format!("`piecework server {flag} --data-dir {directory}`")
}
