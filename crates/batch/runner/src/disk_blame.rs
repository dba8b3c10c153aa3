//! Decides whether an item that failed on a full disk of the node has filled it itself.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::sys::resource::{UsageWho, getrusage};
use piecework_runtime::full_disk;
use rustix::time::{ClockId, clock_gettime};

use crate::{
    exit::{ExitCause, ItemExit},
    plan::Plan,
};

/// The unit in which the kernel counts blocks.
const BLOCK_BYTES: u64 = 512;

/// The state of the disk when an item began.
pub struct DiskBlame<'a> {
    /// The directories that the node provides: the container's root and the working directory.
    roots: Vec<&'a Path>,
    /// An item that writes this many bytes is blamed for a full disk. It is half of the free space
    /// at the item's start, but at least a hundredth of the disk.
    limit: u64,
    written: u64,
    /// In seconds and nanoseconds, by the clock that stamps files.
    began_at: (i64, i64),
}

impl<'a> DiskBlame<'a> {
    /// Returns `None` unless the item is a command that works on the node's disk.
    pub fn begin(plan: &'a Plan, is_in_container: bool) -> Option<Self> {
        let work = plan.files.as_ref().and_then(|files| files.directory.parent());
        let roots =
            Vec::from_iter(is_in_container.then_some(Path::new("/")).into_iter().chain(work));
        let disk = rustix::fs::statvfs(*roots.first().filter(|_| plan.is_command)?).ok()?;
        let limit = (disk.f_bavail / 2).max(disk.f_blocks / 100).saturating_mul(disk.f_frsize);
        let now = clock_gettime(ClockId::RealtimeCoarse);
        Some(Self { roots, limit, written: count_written(), began_at: (now.tv_sec, now.tv_nsec) })
    }

    /// Returns an error if the item failed while the disk was full of other data. The node is then
    /// at fault, and the item runs again. If it has a fault of its own, that attempt will show it.
    pub fn check(&self, exit: &ItemExit) -> io::Result<()> {
        let has_error = exit.cause == ExitCause::Exited && exit.code != 0;
        if has_error
            && count_written().saturating_sub(self.written) < self.limit
            && full_disk::is_full(self.roots[0])
            && self.roots.iter().map(|root| self.measure_changed(root)).sum::<u64>() < self.limit
        {
            let message = format!("it exited with {} while other data filled the disk", exit.code);
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(())
    }

    /// Returns the size of the files that the item has changed on the filesystem of `root`. Unlike
    /// the count of writes, that includes preallocated space.
    fn measure_changed(&self, root: &Path) -> u64 {
        let device = root.metadata().map_or(0, |found| found.dev());
        let mut directories = vec![PathBuf::from(root)];
        let mut bytes = 0;
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let Ok(found) = entry.metadata() else { continue };
                if found.is_dir() && found.dev() == device {
                    directories.push(entry.path());
                } else if (found.ctime(), found.ctime_nsec()) >= self.began_at {
                    bytes += found.blocks() * BLOCK_BYTES;
                }
            }
        }
        bytes
    }
}

/// Returns the bytes that all ended processes of items have written to files.
fn count_written() -> u64 {
    let blocks = getrusage(UsageWho::RUSAGE_CHILDREN).map_or(0, |usage| usage.block_writes());
    u64::try_from(blocks).unwrap_or(0).saturating_mul(BLOCK_BYTES)
}
