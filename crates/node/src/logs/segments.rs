//! Opens the segments of a rotated log, oldest first: `0.log.1`, `0.log.2`, … and the active
//! `0.log`.
//!
//! Once a segment has content, earlier ones are no longer written. Listing tolerates concurrent
//! rotation: it leaves no gaps and returns each file once, although a file has two names
//! mid-rotation.

use std::{
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::Path,
};

use piecework_runtime::log_rotation::{self, rotated_path};
use tokio::fs::File;

/// Maximum attempts to get a consistent listing during rotation.
const MAX_ATTEMPTS: usize = 16;

/// One open file of a log.
#[derive(Debug)]
pub struct Segment {
    pub file: File,
    /// Identifies the segment across renames.
    pub inode: u64,
    /// Rotation number, starting at 1. For the active file, the number that it will receive.
    pub number: u64,
}

impl Segment {
    async fn open(path: &Path, number: u64) -> io::Result<Self> {
        let file = File::open(path).await?;
        let inode = file.metadata().await?.ino();
        Ok(Segment { file, inode, number })
    }
}

/// Opens all segments of the log. The result is never empty.
///
/// # Errors
///
/// Fails on I/O errors, or if the log keeps rotating while it is listed.
pub async fn open_all(path: &Path) -> io::Result<Vec<Segment>> {
    for _ in 0..MAX_ATTEMPTS {
        let numbers = list_rotated(path).await?;
        let mut segments = Vec::new();
        for number in &numbers {
            match Segment::open(&rotated_path(path, *number), *number).await {
                Ok(segment) => segments.push(segment),
                // Deleted by rotation since the listing.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let current =
            Segment::open(path, numbers.last().map_or(1, |last| last.saturating_add(1))).await?;
        // An external runtime keeps writing to the old file until it is asked to reopen the log.
        if segments.is_empty() || current.file.metadata().await?.len() > 0 {
            segments.push(current);
        }
        segments.dedup_by_key(|segment| segment.inode);
        // A concurrent rotation would leave a gap.
        if list_rotated(path).await?.last() <= numbers.last() {
            return Ok(segments);
        }
    }
    Err(io::Error::other(format!("{} is rotated faster than it can be read", path.display())))
}

/// Opens the segments after the one with `inode`, or all of them if that one was deleted.
///
/// # Errors
///
/// Fails if the segments cannot be listed or opened.
pub async fn open_after(path: &Path, inode: u64) -> io::Result<Vec<Segment>> {
    if is_last(path, inode).await? {
        return Ok(Vec::new());
    }
    let mut segments = open_all(path).await?;
    if let Some(index) = segments.iter().position(|segment| segment.inode == inode) {
        segments.drain(..=index);
    }
    Ok(segments)
}

/// Returns `true` if no segment follows the one with `inode`.
///
/// # Errors
///
/// Returns any `stat` error other than `NotFound`.
pub async fn is_last(path: &Path, inode: u64) -> io::Result<bool> {
    match tokio::fs::metadata(path).await {
        // The Pod's logs were removed.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        metadata => Ok(metadata?.ino() == inode),
    }
}

async fn list_rotated(path: &Path) -> io::Result<Vec<u64>> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || log_rotation::list_rotated(&path)).await?
}
