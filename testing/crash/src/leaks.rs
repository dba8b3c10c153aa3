//! Detects host resources that a server leaked after all of its Pods were deleted.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use piecework_runtime::state::{directories::Directories, leftovers};

/// Directories with per-Pod entries, relative to the data directory.
const PER_POD_DIRECTORIES: &[&str] =
    &["runtime/live", "runtime/intents", "runtime/roots", "node/logs", "node/pods", "node/memory"];

/// Checks that a stopped server left nothing behind.
///
/// # Errors
///
/// Returns an error that lists every leaked resource.
pub fn check(data: &Path) -> Result<()> {
    let directories = Directories::new(fs::canonicalize(data.join("runtime"))?);
    let mut leaks = leftovers::list(&directories);
    // Without `nft`, the server cannot have created a table.
    let tables = Command::new("nft")
        .args(["list", "tables"])
        .output()
        .map(|output| output.stdout)
        .unwrap_or_default();
    leaks.extend(
        String::from_utf8_lossy(&tables)
            .lines()
            .filter(|line| line.contains(&directories.nft_table()))
            .map(str::to_owned),
    );
    for name in PER_POD_DIRECTORIES {
        let entries = fs::read_dir(data.join(name)).into_iter().flatten().flatten();
        leaks.extend(entries.map(|entry| entry.path().display().to_string()));
    }
    ensure!(leaks.is_empty(), "leaked on the host:\n  {}", leaks.join("\n  "));
    Ok(())
}
