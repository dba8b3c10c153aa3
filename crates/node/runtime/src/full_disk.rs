//! Recognizes a full disk, and marks logs from which output is missing.

use std::{
    fs::{File, Metadata, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use rustix::fs::{StatVfsMountFlags, statvfs};

/// Filesystems start to refuse writes slightly before their last block is used.
const MIN_FREE_BYTES: u64 = 256 << 10;

/// Returns whether `error` reports a full disk or an exhausted quota.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Returns whether `path` is on a writable filesystem that has run out of blocks or inodes.
pub fn is_full(path: &Path) -> bool {
    // Root can still write to the reserved blocks.
    let probe = || tempfile::tempfile_in(path)?.write_all(&vec![0; MIN_FREE_BYTES as usize]);
    statvfs(path).is_ok_and(|disk| {
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        // A total of zero means that there is no limit.
        !disk.f_flag.contains(StatVfsMountFlags::RDONLY)
            && ((disk.f_blocks > 0 && free_bytes < MIN_FREE_BYTES)
                || (disk.f_files > 0 && disk.f_ffree == 0))
            && probe().is_err()
    })
}

/// Marks the active file of a log that has lost output. The mark is the sticky bit, which needs no
/// space, has no other meaning for files, and lasts as long as the log.
pub fn mark_incomplete(log: &File) -> io::Result<()> {
    let mode = log.metadata()?.permissions().mode();
    log.set_permissions(Permissions::from_mode(mode | libc::S_ISVTX))
}

/// Returns whether a file has the mark of [`mark_incomplete`].
pub fn is_incomplete(log: &Metadata) -> bool {
    log.permissions().mode() & libc::S_ISVTX != 0
}
