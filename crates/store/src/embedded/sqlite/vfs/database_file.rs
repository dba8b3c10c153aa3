//! What a checkpoint does to the database: it grows in large pieces, and what was copied counts only when it is on the disk.
//!
//! In: SQLite's calls about the database and the locks of its log. Out: the same, zeros and syncs. Never: a write held back: SQLite would
//! not hear that the last one has failed; a log that starts over while the disk lacks pages of it.
//!
//! Locks and offsets are those of <https://sqlite.org/walformat.html>.

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicU32, Ordering};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

use super::{Open, of};

/// Bytes by which the database grows at a time. Linux caches a file in pieces as large as the write that first fills them.
const GROWTH_BYTES: i64 = 64 << 10;

const WRITE_LOCK: c_int = 0;
/// Of who reads the database without its log. A checkpoint has it alone while it copies.
const FIRST_READ_LOCK: c_int = 3;
/// The size of each part of the log's index.
const INDEX_PART: c_int = 32 << 10;
/// Where its first part says how many frames were copied (`nBackfill`).
const COPIED_FRAMES: isize = 96;

pub(super) fn methods(others: sqlite3_io_methods) -> sqlite3_io_methods {
    sqlite3_io_methods { xFileControl: Some(control), xSync: Some(sync), xShmLock: Some(lock), ..others }
}

unsafe extern "C" fn control(database: *mut sqlite3_file, operation: c_int, argument: *mut c_void) -> c_int {
    unsafe {
        match operation {
            // With a log it comes from a checkpoint, when nobody else may write to the database.
            ffi::SQLITE_FCNTL_SIZE_HINT if !(*of(database)).partner.is_null() => grow(database, argument.cast::<i64>().read()),
            ffi::SQLITE_FCNTL_CKPT_DONE => (*of(database)).is_unsynced = true,
            _ => {}
        }
        unix!(xFileControl(database, operation, argument))
    }
}

/// The checkpoint will meet the same faults, and tell of them.
unsafe fn grow(database: *mut sqlite3_file, wanted: i64) {
    let (mut end, zeros) = (0, vec![0u8; GROWTH_BYTES as usize]);
    let mut code = unsafe { unix!(xFileSize(database, &raw mut end)) };
    while code == SQLITE_OK && end < wanted {
        let length = (GROWTH_BYTES - end % GROWTH_BYTES).min(wanted - end);
        code = unsafe { unix!(xWrite(database, zeros.as_ptr().cast(), length as c_int, end)) };
        end += length;
    }
}

unsafe extern "C" fn sync(database: *mut sqlite3_file, flags: c_int) -> c_int {
    unsafe {
        (*of(database)).is_unsynced = false;
        unix!(xSync(database, flags))
    }
}

unsafe extern "C" fn lock(database: *mut sqlite3_file, first: c_int, count: c_int, flags: c_int) -> c_int {
    unsafe {
        let Open { partner: log, is_unsynced, .. } = *of(database);
        match first {
            _ if flags != ffi::SQLITE_SHM_UNLOCK | ffi::SQLITE_SHM_EXCLUSIVE => {}
            WRITE_LOCK if !log.is_null() => (*of(log)).pending.give_up(),
            FIRST_READ_LOCK if is_unsynced => end_checkpoint(database),
            _ => {}
        }
        unix!(xShmLock(database, first, count, flags))
    }
}

/// SQLite syncs only after a checkpoint that has copied the whole log, and in a busy time that is the one which all writes wait for. It
/// also never copies a frame twice. But Linux forgets pages that it could not write, says so once, and the next sync succeeds.
unsafe fn end_checkpoint(database: *mut sqlite3_file) {
    unsafe {
        let (code, mut index) = (sync(database, ffi::SQLITE_SYNC_NORMAL), null_mut());
        // The checkpoint has just used this part, so it is there.
        if code != SQLITE_OK && unix!(xShmMap(database, 0, INDEX_PART, 0, &raw mut index)) == SQLITE_OK && !index.is_null() {
            tracing::warn!(error = %ffi::Error::new(code), "the database could not be synced; its whole log will be copied again");
            // As after a crash.
            AtomicU32::from_ptr(index.byte_offset(COPIED_FRAMES).cast()).store(0, Ordering::SeqCst);
        }
    }
}
