//! Frames that follow each other in the write-ahead log go to the kernel together. SQLite itself makes two writes for each page.
//!
//! In: SQLite's calls about the log. Out: fewer writes. Never: a byte held back beyond a sync or a read; a commit after a write has
//! failed; frames left whole after their sync has, if the disk still takes a write.

use std::ffi::{c_int, c_void};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

use super::of;

/// Most bytes of the write-ahead log that are written at a time. SQLite's own layer takes less than 128 KiB.
pub const COALESCED_BYTES: usize = 120 << 10;
/// In place of the head of a frame, or of the log: recovery ends there.
const NO_HEAD: [u8; 24] = [0; _];

/// What is still to be written.
#[derive(Default)]
pub(super) struct Pending {
    bytes: Vec<u8>,
    offset: i64,
    /// Where the first write of this transaction went that is not synced: its first frame.
    first: Option<i64>,
    /// SQLite's code for why earlier bytes of this transaction were not written. It may have been told so by a read, and go on.
    failure: Option<c_int>,
}

impl Pending {
    /// For the end of a transaction. What is left was rolled back; written later, it might lie over the frames of another connection.
    pub(super) fn give_up(&mut self) {
        self.bytes.clear();
        (self.first, self.failure) = (None, None);
    }

    fn has_room(&self, length: usize, at: i64) -> bool {
        !self.bytes.is_empty() && self.offset + self.bytes.len() as i64 == at && self.bytes.len() + length <= COALESCED_BYTES
    }

    fn add(&mut self, bytes: &[u8], at: i64) {
        self.first.get_or_insert(at);
        self.offset = at - self.bytes.len() as i64;
        self.bytes.extend_from_slice(bytes);
    }
}

pub(super) fn methods(others: sqlite3_io_methods) -> sqlite3_io_methods {
    let reading = sqlite3_io_methods { xRead: Some(read), xFileSize: Some(size), ..others };
    sqlite3_io_methods { xWrite: Some(write), xSync: Some(sync), xTruncate: Some(truncate), ..reading }
}

/// Writes what is pending, and goes on if all of this transaction is written.
unsafe fn flushed(log: *mut sqlite3_file, then: impl FnOnce() -> c_int) -> c_int {
    unsafe {
        let Pending { bytes, offset, .. } = &(*of(log)).pending;
        let code = if bytes.is_empty() { SQLITE_OK } else { unix!(xWrite(log, bytes.as_ptr().cast(), bytes.len() as c_int, *offset)) };
        let pending = &mut (*of(log)).pending;
        pending.bytes.clear();
        pending.failure = pending.failure.or((code != SQLITE_OK).then_some(code));
        pending.failure.unwrap_or_else(then)
    }
}

unsafe extern "C" fn write(log: *mut sqlite3_file, bytes: *const c_void, length: c_int, at: i64) -> c_int {
    unsafe {
        let bytes = std::slice::from_raw_parts(bytes.cast::<u8>(), length as usize);
        let add = || {
            (*of(log)).pending.add(bytes, at);
            SQLITE_OK
        };
        if (*of(log)).pending.has_room(bytes.len(), at) { add() } else { flushed(log, add) }
    }
}

unsafe extern "C" fn sync(log: *mut sqlite3_file, flags: c_int) -> c_int {
    unsafe {
        flushed(log, || {
            let code = unix!(xSync(log, flags));
            // The commit has failed, but it is all there: after a crash it would come back, under a revision that another may have by then.
            if let Some(first) = (*of(log)).pending.first.take().filter(|_| code != SQLITE_OK) {
                // Nothing more can be done if these fail too.
                let _ = unix!(xWrite(log, NO_HEAD.as_ptr().cast(), NO_HEAD.len() as c_int, first));
                let _ = unix!(xSync(log, flags));
            }
            code
        })
    }
}

unsafe extern "C" fn read(log: *mut sqlite3_file, bytes: *mut c_void, length: c_int, at: i64) -> c_int {
    unsafe { flushed(log, || unix!(xRead(log, bytes, length, at))) }
}

unsafe extern "C" fn truncate(log: *mut sqlite3_file, length: i64) -> c_int {
    unsafe { flushed(log, || unix!(xTruncate(log, length))) }
}

unsafe extern "C" fn size(log: *mut sqlite3_file, length: *mut i64) -> c_int {
    unsafe { flushed(log, || unix!(xFileSize(log, length))) }
}
