//! The files of one log, oldest first: `0.log.1`, `0.log.2`, …, and `0.log`, which is being written. Once something is in a file, nothing
//! more is written to those before it.
//!
//! In: the path of the file that is being written. Out: open files. Never: a file twice (between two steps of a rotation it has both
//! names), or a gap because of a rotation while the names are read.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use piecework_runtime::log_rotation::{self, numbered};
use tokio::fs::File;

/// Tries to see the files while they are being rotated.
const TRIES: usize = 16;

/// One open file of a log.
#[derive(Debug)]
pub struct Part {
    pub file: File,
    /// What it is called for as long as it is open.
    pub inode: u64,
    /// The one in its name, or the one that it will get. From 1.
    pub number: u64,
}

impl Part {
    async fn open(path: &Path, number: u64) -> io::Result<Self> {
        let file = File::open(path).await?;
        let inode = file.metadata().await?.ino();
        Ok(Part { file, inode, number })
    }
}

/// All files of the log, at least the one that is being written.
pub async fn all(path: &Path) -> io::Result<Vec<Part>> {
    for _ in 0..TRIES {
        let numbers = rotated(path).await?;
        let mut parts = Vec::new();
        for number in &numbers {
            match Part::open(&numbered(path, *number), *number).await {
                Ok(part) => parts.push(part),
                // Too old by now.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let current = Part::open(path, numbers.last().map_or(1, |last| last.saturating_add(1))).await?;
        // Another runtime goes on in the full file until it was told of the new one.
        if parts.is_empty() || current.file.metadata().await?.len() > 0 {
            parts.push(current);
        }
        parts.dedup_by_key(|part| part.inode);
        // A rotation in between would be a gap.
        if rotated(path).await?.last() <= numbers.last() {
            return Ok(parts);
        }
    }
    Err(io::Error::other(format!("{} is rotated faster than it can be read", path.display())))
}

/// What follows the file with this inode; empty while it is the one that is being written. If it is so old that it is gone: everything.
pub async fn after(path: &Path, inode: u64) -> io::Result<Vec<Part>> {
    if is_last(path, inode).await? {
        return Ok(Vec::new());
    }
    let mut parts = all(path).await?;
    if let Some(index) = parts.iter().position(|part| part.inode == inode) {
        parts.drain(..=index);
    }
    Ok(parts)
}

/// Whether nothing follows the file with this inode.
pub async fn is_last(path: &Path, inode: u64) -> io::Result<bool> {
    match tokio::fs::metadata(path).await {
        // The Pod's logs were removed.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        found => Ok(found?.ino() == inode),
    }
}

async fn rotated(path: &Path) -> io::Result<Vec<u64>> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || log_rotation::rotated(&path)).await?
}
