//! SQLite's way to its files (its "VFS"), for connections that sync (ADR 0037).
//!
//! In: SQLite's calls. Out: the same calls to its own layer for Unix, but for what `log_file` and `database_file` change.
//! Never: for a connection that commits without a sync, or that keeps its locks (`locking_mode`): frames wait for the one, and are given up
//! with the other.
//!
//! SAFETY, of all in here: SQLite calls a file's methods only between `open` and `close`, with buffers of the length that it names, and for
//! the files of one connection from one thread at a time.

/// Calls the method of SQLite's own layer.
macro_rules! unix {
    ($method:ident($file:expr $(, $argument:expr)*)) => {
        (*(*of($file)).unix).$method.map_or(ffi::SQLITE_IOERR, |method| method($file $(, $argument)*))
    };
}

mod database_file;
mod log_file;
#[cfg(test)]
mod tests;

use std::ffi::{CStr, c_char, c_int};
use std::ptr::null_mut;
use std::sync::Once;

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

use log_file::Pending;

/// What a connection is opened with. That fails if SQLite has refused the layer.
pub(super) fn name() -> &'static CStr {
    const NAME: &CStr = c"piecework";
    static REGISTRATION: Once = Once::new();
    // SAFETY: SQLite's own layer is static, and the copy is never freed.
    REGISTRATION.call_once(|| unsafe {
        if let Some(unix) = unix().as_ref() {
            let own = sqlite3_vfs { zName: NAME.as_ptr(), pNext: null_mut(), xOpen: Some(open), ..*unix };
            ffi::sqlite3_vfs_register(Box::leak(Box::new(own)), 0);
        }
    });
    NAME
}

fn unix() -> *mut sqlite3_vfs {
    // SAFETY: the name ends with a zero.
    unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()) }
}

/// What belongs to an open database or write-ahead log. The file points at `methods`, and so at all of this.
#[repr(C)]
struct Open {
    methods: sqlite3_io_methods,
    unix: *const sqlite3_io_methods,
    /// Of a database its log, while that is open, and the other way round.
    partner: *mut sqlite3_file,
    /// Of a log.
    pending: Pending,
    /// Of a database: a checkpoint has written to it since its last sync.
    is_unsynced: bool,
}

unsafe fn of(file: *mut sqlite3_file) -> *mut Open {
    unsafe { (*file).pMethods.cast::<Open>().cast_mut() }
}

unsafe extern "C" fn open(_: *mut sqlite3_vfs, name: *const c_char, file: *mut sqlite3_file, flags: c_int, granted: *mut c_int) -> c_int {
    unsafe {
        let code = (*unix()).xOpen.map_or(ffi::SQLITE_CANTOPEN, |open| open(unix(), name, file, flags, granted));
        if code != SQLITE_OK || flags & (ffi::SQLITE_OPEN_MAIN_DB | ffi::SQLITE_OPEN_WAL) == 0 {
            return code;
        }
        let unix = (*file).pMethods;
        let closing = sqlite3_io_methods { xClose: Some(close), ..*unix };
        let (methods, partner) = if flags & ffi::SQLITE_OPEN_WAL == 0 {
            (database_file::methods(closing), null_mut())
        } else {
            let database = ffi::sqlite3_database_file_object(name);
            // Otherwise SQLite pads each commit, and writes the last of that after its sync.
            if unix!(xDeviceCharacteristics(database)) & ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE == 0 {
                return SQLITE_OK;
            }
            (*of(database)).partner = file;
            (log_file::methods(closing), database)
        };
        (*file).pMethods = Box::into_raw(Box::new(Open { methods, unix, partner, pending: Pending::default(), is_unsynced: false })).cast();
        SQLITE_OK
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    unsafe {
        let open = Box::from_raw(of(file));
        if !open.partner.is_null() {
            (*of(open.partner)).partner = null_mut();
        }
        (*file).pMethods = open.unix;
        (*open.unix).xClose.map_or(SQLITE_OK, |close| close(file))
    }
}
