//! Sets disk space aside, so that a run can record the outcome of a program that fills the disk.

use std::{
    convert::Infallible,
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use piecework_runtime::full_disk::is_full;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

const MAX_BYTES: u64 = 16 << 20;
/// Space is given up in steps, because another item or a retry may take it.
const STEP_BYTES: u64 = 2 << 20;
/// With less free space, the archive refuses a large output.
const NEEDED_BYTES: u64 = 12 << 20;
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// Reserves space in `directory` if it can, and frees it when the disk is full or on drop.
pub async fn hold(directory: PathBuf) -> Infallible {
    if let Ok((file, mut bytes)) = allocate(&directory) {
        let mut was_full = false;
        while bytes > 0 {
            tokio::time::sleep(POLL_PERIOD).await;
            // Waiting for one period lets the program fail first.
            if was_full {
                bytes = bytes.saturating_sub(STEP_BYTES);
                let _ = file.set_len(bytes);
            }
            let is_short = measure_free_space(&file).is_ok_and(|free| free < NEEDED_BYTES);
            was_full = is_full(&directory) || (was_full && is_short);
        }
    }
    std::future::pending().await
}

fn measure_free_space(file: &File) -> io::Result<u64> {
    let disk = fstatvfs(file)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn allocate(directory: &Path) -> io::Result<(File, u64)> {
    let file = tempfile::tempfile_in(directory)?;
    let bytes = MAX_BYTES.min(measure_free_space(&file)? / 4);
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok((file, bytes))
}
