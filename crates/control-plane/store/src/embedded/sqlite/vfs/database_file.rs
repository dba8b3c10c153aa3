//! Syncs the database after every checkpoint, and repeats the checkpoint if the sync fails.
//!
//! SQLite does not sync after a partial checkpoint, yet never copies those frames again. Linux
//! drops pages that it fails to write and reports the error only once, so a later sync would
//! succeed and the WAL would be reset while the database is missing pages.
//!
//! Lock numbers and offsets come from <https://sqlite.org/walformat.html>.

use std::{
    ffi::{c_int, c_void},
    ptr::null_mut,
    sync::atomic::{AtomicU32, Ordering},
};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

use super::{FileState, state};

const WRITE_LOCK: c_int = 0;
/// Shared by readers that bypass the WAL. A checkpoint holds it exclusively while it copies.
const FIRST_READ_LOCK: c_int = 3;
/// The size of a shared-memory region of the WAL index.
const INDEX_REGION_BYTES: c_int = 32 << 10;
/// The offset of `nBackfill`, the number of checkpointed frames, in the first region.
const BACKFILL_OFFSET: isize = 96;

pub(super) fn override_methods(base: sqlite3_io_methods) -> sqlite3_io_methods {
    sqlite3_io_methods {
        xFileControl: Some(control),
        xSync: Some(sync),
        xShmLock: Some(lock),
        ..base
    }
}

unsafe extern "C" fn control(
    database: *mut sqlite3_file,
    operation: c_int,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: `database` is open and wrapped, and the arguments are forwarded unchanged.
    unsafe {
        if operation == ffi::SQLITE_FCNTL_CKPT_DONE {
            (*state(database)).is_unsynced = true;
        }
        unix!(xFileControl(database, operation, argument))
    }
}

unsafe extern "C" fn sync(database: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: `database` is open and wrapped.
    unsafe {
        (*state(database)).is_unsynced = false;
        unix!(xSync(database, flags))
    }
}

unsafe extern "C" fn lock(
    database: *mut sqlite3_file,
    first: c_int,
    count: c_int,
    flags: c_int,
) -> c_int {
    // SAFETY: `database` is open and wrapped, and so is a non-null peer.
    unsafe {
        if flags == ffi::SQLITE_SHM_UNLOCK | ffi::SQLITE_SHM_EXCLUSIVE {
            let FileState { peer: wal, is_unsynced, .. } = *state(database);
            match first {
                // After a rollback, another connection may commit a frame at the same offset.
                WRITE_LOCK if !wal.is_null() => (*state(wal)).last_frame = None,
                FIRST_READ_LOCK if is_unsynced => finish_checkpoint(database),
                _ => {}
            }
        }
        unix!(xShmLock(database, first, count, flags))
    }
}

/// Syncs `database`. On failure, marks all frames as not checkpointed, as crash recovery does.
unsafe fn finish_checkpoint(database: *mut sqlite3_file) {
    // SAFETY: `database` is open and wrapped. `nBackfill` is an aligned `u32` inside the mapped
    // region, and the checkpoint still holds the lock that guards writes to it.
    unsafe {
        let code = sync(database, ffi::SQLITE_SYNC_NORMAL);
        let mut index = null_mut();
        if code != SQLITE_OK
            && unix!(xShmMap(database, 0, INDEX_REGION_BYTES, 0, &raw mut index)) == SQLITE_OK
            && !index.is_null()
        {
            tracing::warn!(error = %ffi::Error::new(code), "failed to sync the database; the entire write-ahead log will be checkpointed \
                 again");
            AtomicU32::from_ptr(index.byte_offset(BACKFILL_OFFSET).cast())
                .store(0, Ordering::SeqCst);
        }
    }
}
