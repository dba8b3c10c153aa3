//! Invalidates a commit in the WAL after its sync fails.
//!
//! SQLite reports the failure but leaves the frames intact. Crash recovery would replay them, under
//! a revision that may have been reassigned. Zeroing the header of the commit frame, the last frame
//! of the transaction, prevents that. Zeroing an earlier header is not enough, because the next
//! transaction may start with identical frames and so restore it.

use std::ffi::{c_int, c_void};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

use super::state;

/// SQLite writes each frame header separately, and no other WAL write has this length.
pub(super) const FRAME_HEADER_BYTES: c_int = 24;

pub(super) fn override_methods(base: sqlite3_io_methods) -> sqlite3_io_methods {
    sqlite3_io_methods { xWrite: Some(write), xSync: Some(sync), ..base }
}

unsafe extern "C" fn write(
    wal: *mut sqlite3_file,
    bytes: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: `wal` is open and wrapped, and the arguments are forwarded unchanged.
    unsafe {
        if length == FRAME_HEADER_BYTES {
            (*state(wal)).last_frame = Some(offset);
        }
        unix!(xWrite(wal, bytes, length, offset))
    }
}

unsafe extern "C" fn sync(wal: *mut sqlite3_file, flags: c_int) -> c_int {
    let zeros = [0u8; FRAME_HEADER_BYTES as usize];
    // SAFETY: `wal` is open and wrapped, and `zeros` has the length passed to `xWrite`.
    unsafe {
        let code = unix!(xSync(wal, flags));
        if let Some(offset) = (*state(wal)).last_frame.take()
            && code != SQLITE_OK
        {
            // Nothing more can be done if these fail too.
            let _ = unix!(xWrite(wal, zeros.as_ptr().cast(), FRAME_HEADER_BYTES, offset));
            let _ = unix!(xSync(wal, flags));
        }
        code
    }
}
