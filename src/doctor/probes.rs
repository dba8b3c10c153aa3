//! Runs two test Jobs and tries the runtime's privileged operations, in a child process.
//!
//! The Jobs show whether the host works, and the single operations show why not. Entering a user
//! namespace cannot be undone, even if it fails halfway. As root, the child has its own mount and
//! network namespaces, which keep the test container away from a running server.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs, io,
    path::Path,
    process::{ExitCode, Stdio},
};

use anyhow::{Context, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use piecework_runtime::{
    host::rootless,
    linux::{
        probe::{self, AllowedTraffic},
        rootless_session::{self, RootlessSession},
    },
};
use piecework_telemetry::format_error_chain;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::trial;
use crate::{data_dir, process};

/// The first argument that makes the binary the probe process.
const COMMAND: &str = "doctor-probes";

/// How an operation went in the probe process.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Probe<T = ()> {
    #[default]
    NotTried,
    Passed(T),
    /// Holds the text for the report, because the error itself stays in the probe process.
    Failed(String),
}

/// What the probe process found.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ProbeResults {
    /// Why the data directory cannot be used.
    pub data_dir_error: Option<String>,
    /// Whether the filesystem that would hold the runner forbids executing it.
    pub is_noexec: bool,
    /// Includes a user namespace unless the user is root.
    pub namespaces: Probe,
    /// The highest group ID that containers can use.
    pub max_id: Option<u32>,
    /// Whether `slirp4netns` started.
    pub has_slirp: Option<bool>,
    pub has_overlayfs: Option<bool>,
    pub overlay: Probe,
    pub nftables: Probe,
    pub firewall: Probe<AllowedTraffic>,
    pub host: Probe,
    pub container: Probe,
}

/// Runs the probe process for the absolute path `data_dir`.
///
/// # Errors
///
/// Fails if the process cannot be started, crashes, or cannot clean up.
pub async fn run(data_dir: &Path) -> anyhow::Result<ProbeResults> {
    let mut command = tokio::process::Command::new(rootless_session::executable_path());
    // In its own process group, so that Ctrl-C does not interrupt the cleanup.
    command.arg(COMMAND).arg(data_dir).stdin(Stdio::null()).process_group(0);
    let output = command.output().await.context("failed to start the probes; is /proc mounted?")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the probes failed ({}): {}", output.status, stderr.trim());
    serde_json::from_slice(&output.stdout).context("failed to parse the results of the probes")
}

/// Acts as the probe process and returns its exit code, or `None` if `arguments` select another
/// command. Call it before starting any thread.
pub fn dispatch(arguments: &[OsString]) -> Option<ExitCode> {
    let [_, command, data_dir] = arguments else { return None };
    (command == COMMAND).then(|| match print_results(Path::new(data_dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    })
}

fn print_results(data_dir: &Path) -> anyhow::Result<()> {
    process::reset_umask();
    let mut results = ProbeResults::default();
    let scratch = create_scratch_near(data_dir).or_else(|error| {
        results.data_dir_error = Some(error.root_cause().to_string());
        create_scratch(&std::env::temp_dir())
    });
    if let Ok(scratch) = scratch {
        let local = data_dir::local::prepare(scratch.path()).unwrap_or_else(|error| {
            results.data_dir_error = Some(error.to_string());
            scratch.path().to_owned()
        });
        try_operations(scratch.path(), &local, &mut results)?;
        for path in BTreeSet::from([scratch.path(), &local]) {
            piecework_fs::remove_tree(path)
                .with_context(|| format!("failed to remove {}", path.display()))?;
        }
    }
    // The parent is gone if it was interrupted.
    let _ = serde_json::to_writer(io::stdout(), &results);
    Ok(())
}

/// `scratch` stands in for the data directory, and `local` has this host's state for it.
fn try_operations(scratch: &Path, local: &Path, results: &mut ProbeResults) -> anyhow::Result<()> {
    let is_root = data_dir::is_root();
    let is_usable = results.data_dir_error.is_none();
    if is_usable {
        results.is_noexec = piecework_runner::install::is_noexec(local);
        results.host = record(trial::run_on_host(scratch));
    }
    if is_root {
        results.firewall = record(probe::try_firewall());
    } else if is_usable {
        // The command has to enter its own namespaces, as it does for the user.
        results.container = record(trial::run_in_container(scratch));
    }
    let session = match enter_namespaces(scratch, local) {
        Ok(session) => session,
        Err(error) => {
            results.namespaces = record(Err(error));
            return Ok(());
        }
    };
    results.namespaces = Probe::Passed(());
    results.max_id = Some(rootless::read_max_gid());
    results.has_slirp = session.as_ref().map(RootlessSession::has_started_slirp);
    results.has_overlayfs = Some(probe::has_overlayfs());
    results.nftables = record(probe::try_nftables());
    if is_usable {
        results.overlay = record(probe::try_overlay(&local.join("overlay")));
    }
    if is_root && results.overlay == Probe::Passed(()) {
        results.container = record(trial::run_in_container(scratch));
    }
    // A runtime that failed to open or close leaves mounts, which would keep the session alive.
    for entry in piecework_runtime::mounts::list()?.iter().rev() {
        if entry.mount_point.starts_with(local) {
            let _ = unmount(&entry.mount_point, UnmountFlags::DETACH);
        }
    }
    Ok(session.map_or(Ok(()), RootlessSession::close)?)
}

fn enter_namespaces(scratch: &Path, local: &Path) -> anyhow::Result<Option<RootlessSession>> {
    if !data_dir::is_root() {
        return Ok(Some(rootless_session::enter(scratch, local)?));
    }
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
        .context("cannot create namespaces")?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)
        .context("cannot change the mount at /")?;
    probe::set_up_loopback().context("cannot set up the loopback interface")?;
    Ok(None)
}

/// Creates a directory where `data_dir` is or would be, without creating `data_dir`.
fn create_scratch_near(data_dir: &Path) -> anyhow::Result<TempDir> {
    if let Some(reason) = data_dir::find_rejection_reason(data_dir) {
        bail!(reason);
    }
    create_scratch(find_existing_ancestor(data_dir))
}

fn create_scratch(parent: &Path) -> anyhow::Result<TempDir> {
    let scratch = tempfile::Builder::new()
        .prefix(piecework_fs::DOCTOR_PREFIX)
        .tempdir_in(parent.canonicalize()?)
        // Omits the random name from the message.
        .map_err(|error| io::Error::from(error.kind()))?;
    piecework_fs::mark_data_directory(scratch.path())?;
    // A full disk may still have room for a directory.
    let file = scratch.path().join("file");
    fs::write(&file, [0]).and_then(|()| fs::remove_file(&file))?;
    Ok(scratch)
}

/// Returns `path` or its closest ancestor that exists.
pub fn find_existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(path)
}

fn record<T>(result: Result<T, impl Into<anyhow::Error>>) -> Probe<T> {
    result.map_or_else(|error| Probe::Failed(format_error_chain(&*error.into())), Probe::Passed)
}
