//! Rotates container logs in the layout that `node::logs::segments` reads.
//!
//! A full `NAME` becomes `NAME.N` with the next higher number, and the oldest files are deleted.
//! `NAME` exists at all times.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// The size at which a log is rotated (the kubelet's `containerLogMaxSize`).
pub const MAX_FILE_BYTES: u64 = 10 << 20;
/// Files per log, including the current one (the kubelet's `containerLogMaxFiles`).
pub const MAX_FILES: usize = 5;

/// Rotates the log and returns the new file, opened for appending.
///
/// The full file gets its numbered name before it is replaced, so readers miss nothing.
///
/// # Errors
///
/// Fails if a file operation fails. The old file then remains the current one.
pub fn rotate(path: &Path) -> io::Result<File> {
    let numbers = list_rotated(path)?;
    // Delete first to free space on a full disk. The 2 accounts for the full file and the new one.
    for old in numbers.iter().take((numbers.len() + 2).saturating_sub(MAX_FILES)) {
        fs::remove_file(rotated_path(path, *old))?;
    }
    let (full, next) = (
        rotated_path(path, numbers.last().map_or(1, |last| last + 1)),
        path.with_extension("log.next"),
    );
    // Left over if an earlier rotation failed.
    let _ = fs::remove_file(&next);
    let file = OpenOptions::new().append(true).create_new(true).mode(0o640).open(&next)?;
    fs::hard_link(path, &full)?;
    if let Err(error) = fs::rename(&next, path) {
        fs::remove_file(full)?;
        return Err(error);
    }
    Ok(file)
}

/// Returns `path` with the suffix `.number`.
pub fn rotated_path(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

/// Returns the numbers of the rotated files in ascending order.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub fn list_rotated(path: &Path) -> io::Result<Vec<u64>> {
    let base_name = path.file_name().unwrap_or_default().to_string_lossy();
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path.parent().unwrap_or(Path::new(".")))? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| {
            name.strip_prefix(&*base_name)?.strip_prefix('.')?.parse::<u64>().ok()
        }));
    }
    numbers.sort_unstable();
    Ok(numbers)
}
