//! What a server whose Pods are all gone has left on the machine.
//!
//! In: its data directory. Out: an error with a line for each thing that should not be there. Never: changes anything.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use piecework_runtime::linux::state::{directories::Directories, leftovers};

/// Directories that hold something for each Pod, below the data directory.
const OF_PODS: &[&str] = &["runtime/live", "runtime/intents", "runtime/roots", "node/logs", "node/pods", "node/memory"];

/// An error that names everything that is left. The server has been stopped.
pub fn none(data: &Path) -> Result<()> {
    let directories = Directories::new(fs::canonicalize(data.join("runtime"))?);
    let mut found = leftovers::of(&directories);
    // Where there is no `nft`, the server has made no table.
    let tables = Command::new("nft").args(["list", "tables"]).output().map(|output| output.stdout).unwrap_or_default();
    found.extend(String::from_utf8_lossy(&tables).lines().filter(|line| line.contains(&directories.nft_table())).map(str::to_owned));
    for name in OF_PODS {
        let entries = fs::read_dir(data.join(name)).into_iter().flatten().flatten();
        found.extend(entries.map(|entry| entry.path().display().to_string()));
    }
    ensure!(found.is_empty(), "left on the machine:\n  {}", found.join("\n  "));
    Ok(())
}
