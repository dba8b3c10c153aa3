//! Rotates container logs in the layout that `agent::logs::segments` reads.
//!
//! A full `NAME` becomes `NAME.N` with the next higher number. After the next rotation it is
//! compressed to `NAME.N.zst`, and the oldest files above the size limit are deleted. `NAME` exists
//! at all times. The newest rotated file is never compressed or deleted, because an external
//! runtime may still write to it and because it determines the next number.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// The size at which a log is rotated (the kubelet's `containerLogMaxSize`).
pub const MAX_FILE_BYTES: u64 = 10 << 20;
/// The default limit for the compressed files of one log, in bytes.
pub const DEFAULT_MAX_LOG_BYTES: u64 = 1 << 30;
/// The zstd level. The container's output waits while a file is compressed.
pub const COMPRESSION_LEVEL: i32 = 1;
/// Compressed files per started GiB of the size limit. Repetitive output needs almost no space.
const MAX_FILES_PER_GIB: u64 = 1024;

/// Rotates the log and returns the new file, opened for appending.
///
/// The full file gets its numbered name before it is replaced, so readers miss nothing.
///
/// # Errors
///
/// Fails if a file operation fails. The old file then remains the current one.
pub fn rotate(path: &Path) -> io::Result<File> {
    let last = list_rotated(path)?.pop().unwrap_or(0);
    let inode = fs::metadata(path)?.ino();
    // An interrupted rotation has already given the full file its number.
    let is_linked = fs::metadata(rotated_path(path, last)).is_ok_and(|last| last.ino() == inode);
    let next = path.with_extension("log.next");
    // Left over if an earlier rotation failed.
    let _ = fs::remove_file(&next);
    let file = OpenOptions::new().append(true).create_new(true).mode(0o640).open(&next)?;
    if !is_linked {
        fs::hard_link(path, rotated_path(path, last + 1))?;
    }
    fs::rename(&next, path)?;
    Ok(file)
}

/// Compresses the rotated files, then calls [`trim`].
///
/// # Errors
///
/// Fails if a file operation fails. A file that could not be compressed stays readable, and the
/// next call tries again.
pub fn compact(path: &Path, max_bytes: u64) -> io::Result<()> {
    let temporary = path.with_extension("log.compressing");
    let numbers = list_rotated(path)?;
    let result =
        numbers.iter().rev().skip(1).try_for_each(|number| compress(path, *number, &temporary));
    remove_if_present(&temporary)?;
    trim(path, max_bytes).and(result)
}

fn compress(path: &Path, number: u64, temporary: &Path) -> io::Result<()> {
    let plain = rotated_path(path, number);
    let mut source = match File::open(&plain) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        source => source?,
    };
    let file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o640).open(temporary)?;
    let mut encoder = zstd::Encoder::new(file, COMPRESSION_LEVEL)?;
    encoder.include_checksum(true)?;
    io::copy(&mut source, &mut encoder)?;
    // Otherwise a power failure could leave only an incomplete copy.
    encoder.finish()?.sync_data()?;
    fs::rename(temporary, compressed_path(path, number))?;
    remove_if_present(&plain)
}

/// Deletes the oldest rotated files until the rest, apart from the newest, fit in `max_bytes`.
/// Returns the bytes freed.
pub fn trim(path: &Path, max_bytes: u64) -> io::Result<u64> {
    let max_files = max_bytes.div_ceil(1 << 30) * MAX_FILES_PER_GIB;
    let mut total = 0;
    let mut freed = 0;
    let mut excess = Vec::new();
    for (number, count) in list_rotated(path)?.into_iter().rev().skip(1).zip(1..) {
        let names = [compressed_path(path, number), rotated_path(path, number)];
        let size = names.iter().find_map(|name| fs::metadata(name).ok()).map_or(0, |m| m.len());
        total += size;
        if total > max_bytes || count > max_files {
            freed += size;
            excess.extend(names);
        }
    }
    // Oldest first, so that the remaining files are always consecutive.
    excess.iter().rev().try_for_each(|name| remove_if_present(name))?;
    Ok(freed)
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns `path` with the suffix `.number.zst`.
pub fn compressed_path(path: &Path, number: u64) -> PathBuf {
    let mut name = rotated_path(path, number).into_os_string();
    name.push(".zst");
    PathBuf::from(name)
}

/// Returns `path` with the suffix `.number`.
pub fn rotated_path(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

/// Returns the numbers of the rotated files in ascending order.
pub fn list_rotated(path: &Path) -> io::Result<Vec<u64>> {
    let base_name = path.file_name().unwrap_or_default().to_string_lossy();
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path.parent().unwrap_or(Path::new(".")))? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| {
            let name = name.strip_suffix(".zst").unwrap_or(name);
            name.strip_prefix(&*base_name)?.strip_prefix('.')?.parse::<u64>().ok()
        }));
    }
    numbers.sort_unstable();
    numbers.dedup();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_interrupted_steps() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("0.log");
        fs::write(rotated_path(&path, 1), "one")?;
        fs::write(path.with_extension("log.compressing"), "an incomplete copy of the first file")?;
        fs::write(&path, "two")?;
        fs::hard_link(&path, rotated_path(&path, 2))?;
        rotate(&path)?;
        compact(&path, DEFAULT_MAX_LOG_BYTES)?;
        assert_eq!(zstd::decode_all(File::open(compressed_path(&path, 1))?)?, b"one");
        assert_eq!(fs::read_dir(directory.path())?.count(), 3);
        assert!(trim(&path, 0)? > 0);
        assert_eq!(list_rotated(&path)?, [2]);
        Ok(())
    }
}
