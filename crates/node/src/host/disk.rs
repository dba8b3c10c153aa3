//! Short file work of the agent.
//!
//! In: closures over paths. Out: their results. Never: blocks an async thread of a server. On a runtime of one thread (simulations) the
//! work is done in the caller: when another thread is done is chance, and runs would not replay.

use std::io;
use std::path::{Path, PathBuf};

use piecework_fs::remove_tree;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs the work; the error says that it panicked.
pub async fn work<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => Ok(work()),
        _ => tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string()),
    }
}

/// Names in a directory, sorted; none if it cannot be read.
pub async fn names(directory: PathBuf) -> Vec<String> {
    let read = move || {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort_unstable();
        names
    };
    work(read).await.unwrap_or_default()
}

/// Tells ext4 that the directories in this one have nothing to do with each other, so that it spreads them over the disk. Side by side each
/// new one would be slower: without a journal it looks at all that were deleted there in the last minutes. Other filesystems may refuse.
pub fn spread(directory: &Path) -> io::Result<()> {
    let directory = std::fs::File::open(directory)?;
    Ok(ioctl_setflags(&directory, ioctl_getflags(&directory)? | IFlags::TOPDIR)?)
}

/// Removes a directory with all that is in it; one that isn't there is fine.
pub async fn remove_directory(path: &Path) -> io::Result<()> {
    let path = path.to_path_buf();
    work(move || remove_if_there(&path)).await.map_err(io::Error::other)?
}

/// The same for those of Pods that are gone, at one go. An error is logged.
pub async fn remove_directories(paths: Vec<PathBuf>) {
    let remove = move || {
        for path in paths {
            if let Err(error) = remove_if_there(&path) {
                tracing::warn!(%error, path = %path.display(), "cannot remove the files of a Pod; the next start of the agent tries again");
            }
        }
    };
    // A panic has told of itself.
    let _ = work(remove).await;
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match remove_tree(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
