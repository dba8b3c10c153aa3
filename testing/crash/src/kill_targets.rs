//! Who can be killed beside server and agent: the spawner, the shims of containers.
//!
//! In: the node's data directory and its agent's process. Out: processes killed. Never: a process of anybody else.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use piecework_runtime::linux::{
    process::ProcessIdentity,
    state::{
        directories::{CONTAINERS, Directories},
        records::{self, Claim},
    },
};
use rand::{Rng, rngs::StdRng};

/// Kills each shim with this probability; the uids of the Pods whose containers are lost with them.
pub fn kill_shims(data: &Path, probability: f64, random: &mut StdRng) -> Result<BTreeSet<String>> {
    let mut lost = BTreeSet::new();
    for (_, shim) in claims(data) {
        // A shim serves one container after the other: which ones it has had is certain only while it stands still.
        if random.random_bool(probability) && shim.signal(libc::SIGSTOP)? {
            lost.extend(claims(data).filter(|(_, claimant)| *claimant == shim).map(|(pod, _)| pod));
            shim.signal(libc::SIGKILL)?;
        }
    }
    Ok(lost)
}

/// For each container the uid of its Pod, and its shim.
fn claims(data: &Path) -> impl Iterator<Item = (String, ProcessIdentity)> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    entries(Directories::new(data.join("runtime")).sandboxes()).flat_map(move |sandbox| {
        entries(sandbox.path().join(CONTAINERS)).filter_map(move |container| {
            // Gone, or not claimed yet: a moment like any other.
            let Ok(Some(Claim::Shim(shim))) = records::read(&container.path().join(records::SHIM)) else { return None };
            Some((sandbox.file_name().to_string_lossy().into_owned(), shim))
        })
    })
}

/// Kills the process that shims are forked from; whether there was one.
pub fn kill_spawner(parent: u32) -> Result<bool> {
    let children = |task: &fs::DirEntry| fs::read_to_string(task.path().join("children")).unwrap_or_default();
    let tasks: String = fs::read_dir(format!("/proc/{parent}/task"))?.flatten().map(|task| children(&task)).collect();
    for child in tasks.split_whitespace() {
        let arguments = fs::read(format!("/proc/{child}/cmdline")).unwrap_or_default();
        if arguments.split(|byte| *byte == 0).any(|argument| argument == b"spawner") {
            nix::sys::signal::kill(nix::unistd::Pid::from_raw(child.parse()?), nix::sys::signal::Signal::SIGKILL)?;
            return Ok(true);
        }
    }
    Ok(false)
}
