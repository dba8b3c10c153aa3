//! A SQLite VFS shim that keeps the store consistent when `fsync` fails (ADR 0037).
//!
//! The shim forwards every call to SQLite's `unix` VFS and leaves the file formats unchanged. It
//! adds two guarantees:
//!
//! - A commit whose sync failed is not recovered after a crash (`wal_file`; tests
//!   `failed_commit_is_not_recovered` and `partial_retry_does_not_revive_failed_commit`).
//! - A checkpoint whose sync failed is repeated (`database_file`; test
//!   `checkpoint_is_repeated_after_failed_sync`).
//!
//! Connections must use `synchronous = FULL` and the default `locking_mode`, because the shim
//! detects the end of a transaction or checkpoint from syncs and lock releases.
//!
//! `dense_files` changes the `unix` VFS itself, so it also applies to connections without the shim.
//!
//! # Safety
//!
//! SQLite calls a file's methods only between `xOpen` and `xClose`, passes buffers of the stated
//! length, and uses the files of a connection from one thread at a time. Our methods are installed
//! only together with a `FileState`.
#![allow(unsafe_code)]

/// Calls the `unix` VFS's implementation of a method on a wrapped file.
macro_rules! unix {
    ($method:ident($file:expr $(, $argument:expr)*)) => {
        (*(*state($file)).unix).$method.map_or(
            ffi::SQLITE_IOERR,
            |method| method($file $(, $argument)*)
        )
    };
}

mod database_file;
pub(in crate::embedded) mod dense_files;
#[cfg(test)]
mod tests;
mod wal_file;

use std::{
    ffi::{CStr, c_char, c_int},
    ptr::null_mut,
    sync::Once,
};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

/// Registers the VFS once and returns its name. A failure surfaces when a connection is opened.
pub(super) fn register() -> &'static CStr {
    const NAME: &CStr = c"piecework";
    static REGISTRATION: Once = Once::new();
    // SAFETY: the `unix` VFS is static, and the copy is never freed.
    REGISTRATION.call_once(|| unsafe {
        if let Some(unix) = unix_vfs().as_ref() {
            let shim =
                sqlite3_vfs { zName: NAME.as_ptr(), pNext: null_mut(), xOpen: Some(open), ..*unix };
            ffi::sqlite3_vfs_register(Box::leak(Box::new(shim)), 0);
        }
    });
    NAME
}

fn unix_vfs() -> *mut sqlite3_vfs {
    // SAFETY: the name is NUL-terminated.
    unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()) }
}

/// The shim's state for an open database or WAL file.
#[repr(C)]
struct FileState {
    /// Must be first: the file's `pMethods` doubles as the pointer to this struct.
    methods: sqlite3_io_methods,
    unix: *const sqlite3_io_methods,
    /// The WAL of a database, or the database of a WAL. Null if that file is not open.
    peer: *mut sqlite3_file,
    /// WAL only: the byte offset of the current transaction's last unsynced frame.
    last_frame: Option<i64>,
    /// Database only: true if a checkpoint has written pages since the last sync.
    is_unsynced: bool,
}

/// Returns the state of `file`, which must have been wrapped by [`open`] and still be open.
unsafe fn state(file: *mut sqlite3_file) -> *mut FileState {
    // SAFETY: the caller guarantees that `file` is open.
    unsafe { (*file).pMethods.cast::<FileState>().cast_mut() }
}

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: a successful `xOpen` initializes `file`. SQLite opens a WAL after its database and
    // through the same VFS, so the database is already wrapped.
    unsafe {
        let code = (*unix_vfs())
            .xOpen
            .map_or(ffi::SQLITE_CANTOPEN, |open| open(unix_vfs(), name, file, flags, out_flags));
        if code != SQLITE_OK || flags & (ffi::SQLITE_OPEN_MAIN_DB | ffi::SQLITE_OPEN_WAL) == 0 {
            return code;
        }
        let unix = (*file).pMethods;
        let base = sqlite3_io_methods { xClose: Some(close), ..*unix };
        let (methods, peer) = if flags & ffi::SQLITE_OPEN_WAL == 0 {
            (database_file::override_methods(base), null_mut())
        } else {
            let database = ffi::sqlite3_database_file_object(name);
            // Without this capability (on by default), SQLite pads commits with extra frames,
            // which `wal_file` does not handle.
            if unix!(xDeviceCharacteristics(database)) & ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE == 0
            {
                return SQLITE_OK;
            }
            (*state(database)).peer = file;
            (wal_file::override_methods(base), database)
        };
        (*file).pMethods = Box::into_raw(Box::new(FileState {
            methods,
            unix,
            peer,
            last_frame: None,
            is_unsynced: false,
        }))
        .cast();
        SQLITE_OK
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: `open` boxed the state, and SQLite closes a file once. A non-null peer is still open.
    unsafe {
        let FileState { unix, peer, .. } = *Box::from_raw(state(file));
        if !peer.is_null() {
            (*state(peer)).peer = null_mut();
        }
        (*file).pMethods = unix;
        (*unix).xClose.map_or(SQLITE_OK, |close| close(file))
    }
}
