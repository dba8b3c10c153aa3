//! Runs short filesystem operations without blocking async threads.
//!
//! On a current-thread runtime (simulations) the operations run inline, because the timing of other
//! threads would make runs nondeterministic.

use std::{
    io,
    path::{Path, PathBuf},
};

use piecework_fs::remove_tree;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs a blocking closure. Fails only if it panics or the runtime shuts down.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => Ok(work()),
        _ => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
    }
}

/// Returns a function that puts `path` in front of an error's message.
pub fn add_path(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the sorted entry names of a directory, or an empty list if it is unreadable.
pub async fn list_names(directory: PathBuf) -> Vec<String> {
    let read = move || {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut names: Vec<String> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort_unstable();
        names
    };
    run_blocking(read).await.unwrap_or_default()
}

/// Sets the `TOPDIR` flag, so that ext4 spreads subdirectories across block groups. Without a
/// journal, ext4 scans all recently deleted inodes in a group on each allocation, which makes
/// clustered directories slow to create.
///
/// # Errors
///
/// Fails if the directory cannot be opened or the filesystem does not support the flag.
pub fn set_topdir_flag(directory: &Path) -> io::Result<()> {
    let directory = std::fs::File::open(directory)?;
    Ok(ioctl_setflags(&directory, ioctl_getflags(&directory)? | IFlags::TOPDIR)?)
}

/// Removes a directory recursively.
///
/// # Errors
///
/// Returns any I/O error other than `NotFound`.
pub async fn remove_directory(path: &Path) -> io::Result<()> {
    let path = path.to_path_buf();
    run_blocking(move || remove_if_exists(&path)).await?
}

/// Removes several directories recursively in one blocking task, logging errors.
pub async fn remove_directories(paths: Vec<PathBuf>) {
    let remove = move || {
        for path in paths {
            if let Err(error) = remove_if_exists(&path) {
                tracing::warn!(
                    %error,
                    path = %path.display(),
                    "failed to remove Pod files; will retry at the next agent start"
                );
            }
        }
    };
    // The panic hook has already reported any panic.
    let _ = run_blocking(remove).await;
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match remove_tree(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
