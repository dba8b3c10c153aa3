//! How a container's log is kept short: a full file `NAME` gets the next number as `NAME.N`, an empty one takes its place, the oldest go.
//!
//! In: the path of the file that is written. Out: files as `node::logs::parts` reads them. Never: a moment without the file `NAME`.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// Bytes of one file before the next begins (the kubelet's containerLogMaxSize).
pub const MAX_FILE_BYTES: u64 = 10 << 20;
/// Files of one log, with the one that is being written (the kubelet's containerLogMaxFiles).
pub const MAX_FILES: usize = 5;

/// Out: the new file, open for appending. After an error the old one is still the one to write to.
///
/// Readers find the full file under its number before another one has its name, so they miss nothing.
pub fn rotate(path: &Path) -> io::Result<File> {
    let numbers = rotated(path)?;
    // First: on a full disk that makes room. Two stay beside these: the full file and the new one.
    for old in numbers.iter().take((numbers.len() + 2).saturating_sub(MAX_FILES)) {
        fs::remove_file(numbered(path, *old))?;
    }
    let (full, next) = (numbered(path, numbers.last().map_or(1, |last| last + 1)), path.with_extension("log.next"));
    // What a rotation that failed has left.
    let _ = fs::remove_file(&next);
    let file = OpenOptions::new().append(true).create_new(true).mode(0o640).open(&next)?;
    fs::hard_link(path, &full)?;
    if let Err(error) = fs::rename(&next, path) {
        fs::remove_file(full)?;
        return Err(error);
    }
    Ok(file)
}

pub fn numbered(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

/// Numbers of the files that are full, ascending.
pub fn rotated(path: &Path) -> io::Result<Vec<u64>> {
    let own = path.file_name().unwrap_or_default().to_string_lossy();
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path.parent().unwrap_or(Path::new(".")))? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_prefix(&*own)?.strip_prefix('.')?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}
