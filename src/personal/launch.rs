//! Starts and stops a personal server.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use nix::sys::signal::Signal;
use piecework_fs::is_network_directory;
use piecework_runtime::host::process::wait_exit;

use super::{
    LOG_FILE, POLL_INTERVAL, USE_LOCK, format_command, gpus, hold, idle, open_for_append,
    record::{ServerRecord, ServerState, read_state},
    unit, wait_for_lock,
};
use crate::{client::print_note, data_dir};

/// The server's arguments, which its data directory follows.
pub(super) const ARGUMENTS: [&str; 5] =
    ["server", "--personal", "--allow-host-processes", "--listen=127.0.0.1:0", "--data-dir"];
/// Held while a command starts or stops the server.
const CONTROL_LOCK: &str = "personal-control.lock";
const CONFIG_VARIABLE: &str = "PIECEWORK_CONFIG";
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The variables that describe the account and its network, in any case. The others belong to the
/// project of whichever command starts the server.
const INHERITED_VARIABLES: [&str; 14] = [
    "ALL_PROXY",
    "DOCKER_CONFIG",
    "HOME",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "LOGNAME",
    "NO_PROXY",
    "PATH",
    "REGISTRY_AUTH_FILE",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "USER",
    "XDG_CONFIG_HOME",
    "XDG_RUNTIME_DIR",
];

/// Returns the default data directory, or one on a local disk if that is on a network filesystem.
pub fn prepare_default_directory() -> anyhow::Result<PathBuf> {
    let shared = data_dir::prepare(None)?;
    let local = data_dir::local::prepare(&shared)?;
    if local != shared {
        piecework_fs::private::make_directory(&shared.join("images"))?;
        // This fails if the link exists.
        let _ = std::os::unix::fs::symlink(shared.join("images"), local.join("images"));
    }
    Ok(local)
}

/// Makes the next [`start`] offer the GPUs that this process's variables list, if they list any.
///
/// # Errors
///
/// Fails if the server is working with another list, whose Jobs must not get these GPUs.
pub async fn select_gpus(data_dir: &Path) -> anyhow::Result<()> {
    let wanted = gpus::read_environment();
    if wanted.is_empty() {
        return Ok(());
    }
    let data_dir = &data_dir::prepare(Some(data_dir.into()))?;
    let _lock = lock_control(data_dir).await?;
    match gpus::read(data_dir)? {
        Some(stored) if stored == wanted => return Ok(()),
        Some(stored) if read_state(data_dir) == Some(ServerState::Active) => bail!(
            "your personal server offers the GPUs in {}, but this command has {}; use the same \
             list, or first run {} to change it for all Jobs",
            gpus::format(&stored),
            gpus::format(&wanted),
            format_command("--stop", data_dir)
        ),
        _ => {}
    }
    if let Some(record) = ServerRecord::read(data_dir).filter(ServerRecord::is_running) {
        reject_manual(&record, data_dir)?;
        terminate(&record).await?;
    }
    gpus::write(data_dir, &wanted)?;
    print_note(&format!("Your personal server now offers the GPUs in {}.", gpus::format(&wanted)));
    Ok(())
}

/// Makes sure that the server runs, in this version or a later one, and keeps it from exiting
/// before this process. Returns whether it had to be started. Starts no thread.
///
/// # Errors
///
/// Fails with the server's own error, or if the directory is unusable or has another server.
pub async fn start(data_dir: &Path) -> anyhow::Result<bool> {
    let data_dir = &data_dir::prepare(Some(data_dir.into()))?;
    ensure!(
        !is_network_directory(data_dir),
        "a server cannot use {}, which is on a network filesystem; choose a local --data-dir",
        data_dir.display()
    );
    open_for_append(&data_dir.join(USE_LOCK))?;
    hold(data_dir).await?;
    let _lock = lock_control(data_dir).await?;
    match ServerRecord::read(data_dir) {
        Some(record) if record.is_running() => {
            reject_manual(&record, data_dir)?;
            if !record.is_outdated() {
                return Ok(false);
            }
            print_note("Restarting your personal server in this version. Running items go on.");
            terminate(&record).await?;
        }
        Some(record) if record.state != ServerState::Manual => {}
        _ => ServerRecord::write(data_dir, ServerState::Idle)?,
    }
    let _ = idle::rotate_log(data_dir);
    let log = data_dir.join(LOG_FILE);
    let offset = open_for_append(&log)?.metadata()?.len();
    let result = if unit::is_installed(data_dir) {
        unit::restart(data_dir)
    } else {
        let starting = tokio::time::timeout(START_TIMEOUT, spawn(data_dir)).await;
        starting.unwrap_or_else(|_| Err(anyhow!("it has not become ready")))
    };
    result.map(|()| true).map_err(|error| {
        let output = read_from(&log, offset).unwrap_or_default();
        let place = data_dir.display();
        anyhow!("cannot start a personal server for {place}: {error:#}\n{}", output.trim_end())
    })
}

/// Runs the server as a child that shares nothing with this command, and waits until it is ready.
async fn spawn(data_dir: &Path) -> anyhow::Result<()> {
    // A pipe or a lock that this process has inherited must not stay open in the server.
    for entry in fs::read_dir("/proc/self/fd")? {
        if let Ok(descriptor @ 3..) = entry?.file_name().to_string_lossy().parse::<i32>() {
            let _ = piecework_runner::set_close_on_exec(descriptor);
        }
    }
    let is_inherited = |(name, _): &(OsString, OsString)| {
        INHERITED_VARIABLES.iter().any(|inherited| name.eq_ignore_ascii_case(inherited))
    };
    let config = std::env::var_os(CONFIG_VARIABLE).and_then(|path| std::path::absolute(path).ok());
    let mut child = Command::new(std::env::current_exe()?)
        .args(ARGUMENTS)
        .arg(data_dir)
        .env_clear()
        .envs(std::env::vars_os().filter(is_inherited))
        .envs(config.map(|path| (CONFIG_VARIABLE, path)))
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(open_for_append(&data_dir.join(LOG_FILE))?)
        .spawn()?;
    while !ServerRecord::read(data_dir).is_some_and(|record| record.is_running()) {
        if let Some(status) = child.try_wait()? {
            bail!("it has ended ({status})");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn read_from(path: &Path, offset: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut text = String::new();
    file.seek(SeekFrom::Start(offset))?;
    file.read_to_string(&mut text).map(|_| text)
}

/// Ends the server, if it runs, and returns whether work is left. Running items go on.
///
/// # Errors
///
/// Fails if the directory's server is not a personal one, or cannot be signalled.
pub async fn stop(data_dir: &Path) -> anyhow::Result<bool> {
    if ServerRecord::read(data_dir).is_none() {
        return Ok(false);
    }
    let _lock = lock_control(data_dir).await?;
    if let Some(record) = ServerRecord::read(data_dir).filter(ServerRecord::is_running) {
        reject_manual(&record, data_dir)?;
        terminate(&record).await?;
    }
    if read_state(data_dir) == Some(ServerState::Active) {
        ServerRecord::write(data_dir, ServerState::Stopped)?;
    }
    Ok(read_state(data_dir) == Some(ServerState::Stopped))
}

fn reject_manual(record: &ServerRecord, data_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        record.state != ServerState::Manual,
        "the server of {} is not a personal one; stop its service, or its process {}",
        data_dir.display(),
        record.process.pid
    );
    Ok(())
}

async fn terminate(record: &ServerRecord) -> io::Result<()> {
    let Some(pidfd) = record.process.open()? else { return Ok(()) };
    record.process.signal(Signal::SIGTERM as i32)?;
    wait_exit(pidfd).await
}

async fn lock_control(data_dir: &Path) -> anyhow::Result<File> {
    let path = data_dir.join(CONTROL_LOCK);
    let describe = || format!("cannot lock {}", path.display());
    let file = open_for_append(&path).with_context(describe)?;
    wait_for_lock(|| file.try_lock()).await.with_context(describe)?;
    Ok(file)
}
