//! Keeps SQLite from mapping a file with holes, which raises `SIGBUS` on a full disk.
//!
//! SQLite maps the index of each WAL (the `-shm` file) into memory. To reserve its space, it writes
//! only the last byte of every 4 KiB. If the filesystem has smaller blocks, as an ext4 below 512 MiB
//! does, the other blocks remain holes. The kernel allocates them when the memory is first written,
//! and can report a failure only with a signal. If the holes are filled at once, SQLite returns
//! `SQLITE_IOERR_SHMSIZE` instead.

use std::{
    ffi::c_int,
    fs::File,
    io,
    mem::{ManuallyDrop, transmute},
    os::{fd::FromRawFd, unix::fs::FileExt},
    slice,
};

use super::unix_vfs;

/// The distance between the bytes with which SQLite extends an index.
const STRIDE_BYTES: usize = 4096;

/// Makes a full disk an error instead of a signal for every SQLite database of this process.
///
/// Call it before the process starts threads, because SQLite does not lock its system call table.
pub fn prevent_sparse_files() {
    type Pwrite = unsafe extern "C" fn(c_int, *const u8, usize, i64) -> isize;
    // SAFETY: the `unix` VFS is static. SQLite casts the function back to the type of `pwrite`,
    // whose offset has 64 bits on every target because SQLite enables large files.
    unsafe {
        if let Some(replace) = unix_vfs().as_ref().and_then(|unix| unix.xSetSystemCall) {
            let function = transmute::<Pwrite, unsafe extern "C" fn()>(pwrite);
            replace(unix_vfs(), c"pwrite".as_ptr(), Some(function));
        }
    }
}

unsafe extern "C" fn pwrite(fd: c_int, buffer: *const u8, length: usize, offset: i64) -> isize {
    // SAFETY: SQLite passes an open descriptor, which is not closed here.
    let file = ManuallyDrop::new(unsafe { File::from_raw_fd(fd) });
    // SAFETY: SQLite passes a buffer of the stated length.
    let bytes = unsafe { slice::from_raw_parts(buffer, length) };
    // SQLite reads the cause from `errno`, which the failed call has set.
    write_densely(&file, bytes, offset.cast_unsigned()).map_or(-1, usize::cast_signed)
}

/// Like [`FileExt::write_at`], but writes out the zeros between the file's end and a single byte.
fn write_densely(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    if bytes.len() == 1 {
        // SQLite's write lock keeps other connections from extending the file meanwhile.
        let gap = offset.saturating_sub(file.metadata()?.len()).min(STRIDE_BYTES as u64);
        file.write_all_at(&[0; STRIDE_BYTES][..gap as usize], offset - gap)?;
    }
    file.write_at(bytes, offset)
}
