//! Kills the spawner and container shims.
//!
//! Processes are found through the node's data directory and the agent's children, so unrelated
//! processes are never signalled.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use piecework_runtime::{
    host::process::ProcessIdentity,
    state::{
        directories::{CONTAINERS, Directories},
        records::{self, ShimClaim},
    },
};
use rand::{RngExt, rngs::StdRng};

/// Kills each shim with the given probability and returns the UIDs of the affected Pods.
pub fn kill_shims(data: &Path, probability: f64, random: &mut StdRng) -> Result<BTreeSet<String>> {
    let mut lost = BTreeSet::new();
    for (_, shim) in list_claims(data) {
        // Shims are reused, so stop the shim before listing the containers that it has claimed.
        if random.random_bool(probability) && shim.signal(libc::SIGSTOP)? {
            lost.extend(
                list_claims(data).filter(|(_, claimant)| *claimant == shim).map(|(pod, _)| pod),
            );
            shim.signal(libc::SIGKILL)?;
        }
    }
    Ok(lost)
}

/// Returns the Pod UID and shim of every container.
fn list_claims(data: &Path) -> impl Iterator<Item = (String, ProcessIdentity)> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    entries(Directories::new(data.join("runtime")).sandboxes()).flat_map(move |sandbox| {
        entries(sandbox.path().join(CONTAINERS)).filter_map(move |container| {
            // The container may already be gone, or not claimed yet.
            let Ok(Some(ShimClaim::Shim(shim))) =
                records::read(&container.path().join(records::SHIM))
            else {
                return None;
            };
            Some((sandbox.file_name().to_string_lossy().into_owned(), shim))
        })
    })
}

/// Kills the spawner of process `parent` and returns whether there was one.
///
/// # Errors
///
/// Fails if `parent` has exited or the signal cannot be sent.
pub fn kill_spawner(parent: u32) -> Result<bool> {
    let children =
        |task: &fs::DirEntry| fs::read_to_string(task.path().join("children")).unwrap_or_default();
    let tasks: String = fs::read_dir(format!("/proc/{parent}/task"))?
        .flatten()
        .map(|task| children(&task))
        .collect();
    for child in tasks.split_whitespace() {
        let arguments = fs::read(format!("/proc/{child}/cmdline")).unwrap_or_default();
        if arguments.split(|byte| *byte == 0).any(|argument| argument == b"spawner") {
            nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(child.parse()?),
                nix::sys::signal::Signal::SIGKILL,
            )?;
            return Ok(true);
        }
    }
    Ok(false)
}
