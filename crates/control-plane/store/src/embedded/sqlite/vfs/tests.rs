//! Tests the VFS shim with an external SQLite connection and with injected disk faults.
#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, ffi::c_void, sync::OnceLock};

use proptest::prelude::*;
use rusqlite::Connection;

use super::{super::database::connect, *};

/// Opens one connection through the shim and one through the default VFS.
fn open_connections(directory: &tempfile::TempDir) -> [Connection; 2] {
    let file = directory.path().join("store.db");
    let wrapped = connect(&file, true).unwrap();
    wrapped.execute_batch("CREATE TABLE rows (key INTEGER PRIMARY KEY, value BLOB)").unwrap();
    [wrapped, Connection::open(&file).unwrap()]
}

fn read_rows(connection: &Connection) -> BTreeMap<u8, Vec<u8>> {
    let mut statement = connection.prepare("SELECT key, value FROM rows").unwrap();
    statement
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))
        .unwrap()
        .map(Result::unwrap)
        .collect()
}

#[test]
fn rollback_does_not_overwrite_next_commit() {
    let directory = tempfile::tempdir().unwrap();
    let [wrapped, external] = open_connections(&directory);
    // Start with an empty WAL, so that the rollback reads nothing back from it.
    wrapped.execute_batch(
        "PRAGMA wal_checkpoint(TRUNCATE); BEGIN; INSERT INTO rows VALUES (1, randomblob(100000))"
    ).unwrap();
    // Simulate a transaction that overflows the cache.
    wrapped.cache_flush().unwrap();
    wrapped.execute_batch("ROLLBACK").unwrap();
    external.execute("INSERT INTO rows VALUES (2, ?1)", [vec![2; 100_000]]).unwrap();
    assert!(read_rows(&wrapped) == BTreeMap::from([(2, vec![2; 100_000])]));
}

/// Runs `work` with the `unix` methods of one file patched by `inject_fault`. `file_control`
/// selects the database or the WAL.
fn with_disk_fault(
    connection: &Connection,
    file_control: c_int,
    inject_fault: impl FnOnce(&mut sqlite3_io_methods),
    work: impl FnOnce(),
) {
    let mut file: *mut sqlite3_file = null_mut();
    // SAFETY: the connection stays open, and the patched methods are never freed.
    unsafe {
        assert_eq!(
            ffi::sqlite3_file_control(
                connection.handle(),
                c"main".as_ptr(),
                file_control,
                (&raw mut file).cast()
            ),
            SQLITE_OK
        );
        let original = ((*state(file)).unix, (*state(file)).methods);
        let mut faulty = *(*state(file)).unix;
        inject_fault(&mut faulty);
        let override_methods = if file_control == ffi::SQLITE_FCNTL_FILE_POINTER {
            database_file::override_methods
        } else {
            wal_file::override_methods
        };
        ((*state(file)).unix, (*state(file)).methods) =
            (Box::leak(Box::new(faulty)), override_methods(faulty));
        work();
        ((*state(file)).unix, (*state(file)).methods) = original;
    }
}

extern "C" fn skip_write<const CODE: c_int>(
    _: *mut sqlite3_file,
    _: *const c_void,
    _: c_int,
    _: i64,
) -> c_int {
    CODE
}

extern "C" fn fail_sync(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_IOERR_FSYNC
}

#[test]
fn partially_written_transaction_is_not_committed() {
    let directory = tempfile::tempdir().unwrap();
    let [wrapped, external] = open_connections(&directory);
    let on_full_disk = |statement: &str| {
        let full =
            |disk: &mut sqlite3_io_methods| disk.xWrite = Some(skip_write::<{ ffi::SQLITE_FULL }>);
        let fails = || {
            assert_eq!(
                wrapped.execute_batch(statement).unwrap_err().sqlite_error_code(),
                Some(rusqlite::ErrorCode::DiskFull)
            )
        };
        with_disk_fault(&wrapped, ffi::SQLITE_FCNTL_JOURNAL_POINTER, full, fails);
    };
    on_full_disk("INSERT INTO rows VALUES (1, x'01')");
    // The small cache spills part of this transaction to the WAL before the disk fills up.
    wrapped
        .execute_batch(
            "PRAGMA cache_size = 2; BEGIN; INSERT INTO rows VALUES (2, randomblob(100000))",
        )
        .unwrap();
    on_full_disk("COMMIT");
    assert!(wrapped.is_autocommit());
    wrapped.execute_batch("INSERT INTO rows VALUES (4, x'04')").unwrap();
    assert!(
        [wrapped, external]
            .iter()
            .all(|connection| read_rows(connection) == BTreeMap::from([(4, vec![4])]))
    );
}

#[test]
fn failed_commit_is_not_recovered() {
    let directory = tempfile::tempdir().unwrap();
    let [wrapped, _] = open_connections(&directory);
    wrapped.execute_batch("INSERT INTO rows VALUES (1, x'01')").unwrap();
    let failing_insert =
        || assert!(wrapped.execute_batch("INSERT INTO rows VALUES (2, x'02')").is_err());
    with_disk_fault(
        &wrapped,
        ffi::SQLITE_FCNTL_JOURNAL_POINTER,
        |disk| disk.xSync = Some(fail_sync),
        failing_insert,
    );
    assert_eq!(recover_rows(&directory), BTreeMap::from([(1, vec![1])]));
}

/// Returns the rows that SQLite would recover if the process crashed now.
fn recover_rows(directory: &tempfile::TempDir) -> BTreeMap<u8, Vec<u8>> {
    let copy = tempfile::tempdir().unwrap();
    for name in ["store.db", "store.db-wal"] {
        std::fs::copy(directory.path().join(name), copy.path().join(name)).unwrap();
    }
    read_rows(&Connection::open(copy.path().join("store.db")).unwrap())
}

#[test]
fn partial_retry_does_not_revive_failed_commit() {
    static UNIX: OnceLock<sqlite3_io_methods> = OnceLock::new();
    unsafe extern "C" fn write_headers_only(
        file: *mut sqlite3_file,
        bytes: *const c_void,
        length: c_int,
        offset: i64,
    ) -> c_int {
        if length != wal_file::FRAME_HEADER_BYTES {
            return ffi::SQLITE_FULL;
        }
        // SAFETY: the arguments are forwarded unchanged to the file's original method.
        unsafe { UNIX.get().unwrap().xWrite.unwrap()(file, bytes, length, offset) }
    }

    let directory = tempfile::tempdir().unwrap();
    let [connection, _] = open_connections(&directory);
    let insert = || {
        assert!(connection.execute_batch("INSERT INTO rows VALUES (1, zeroblob(30000))").is_err())
    };
    with_disk_fault(
        &connection,
        ffi::SQLITE_FCNTL_JOURNAL_POINTER,
        |disk| disk.xSync = Some(fail_sync),
        insert,
    );
    let fail_page_writes = |disk: &mut sqlite3_io_methods| {
        UNIX.get_or_init(|| *disk);
        disk.xWrite = Some(write_headers_only);
    };
    with_disk_fault(&connection, ffi::SQLITE_FCNTL_JOURNAL_POINTER, fail_page_writes, insert);
    assert!(recover_rows(&directory).is_empty());
}

#[test]
fn failed_vacuum_loses_no_data() {
    let disks: [fn(&mut sqlite3_io_methods); 2] = [
        |disk| disk.xWrite = Some(skip_write::<{ ffi::SQLITE_FULL }>),
        |disk| disk.xSync = Some(fail_sync),
    ];
    for disk in disks {
        let directory = tempfile::tempdir().unwrap();
        let [wrapped, external] = open_connections(&directory);
        // The data exceeds the cache, and `VACUUM` has to move all of it.
        wrapped
            .execute("INSERT INTO rows VALUES (1, zeroblob(1 << 20)), (2, ?1)", [vec![2; 1 << 20]])
            .unwrap();
        wrapped
            .execute_batch("DELETE FROM rows WHERE key = 1; PRAGMA temp_store = MEMORY")
            .unwrap();
        with_disk_fault(&wrapped, ffi::SQLITE_FCNTL_JOURNAL_POINTER, disk, || {
            assert!(wrapped.execute_batch("VACUUM").is_err())
        });
        wrapped.execute_batch("INSERT INTO rows VALUES (3, x'03'); VACUUM").unwrap();
        assert!([wrapped, external].iter().all(|connection| read_rows(connection)
            == BTreeMap::from([(2, vec![2; 1 << 20]), (3, vec![3])])));
    }
}

#[test]
fn checkpoint_is_repeated_after_failed_sync() {
    let directory = tempfile::tempdir().unwrap();
    let [wrapped, reader] = open_connections(&directory);
    wrapped.execute("INSERT INTO rows VALUES (1, ?1)", [vec![1; 100_000]]).unwrap();
    // An open reader forces a partial checkpoint, as concurrent commits would.
    reader.execute_batch("BEGIN; SELECT count(*) FROM rows").unwrap();
    wrapped.execute_batch("INSERT INTO rows VALUES (2, x'02')").unwrap();
    let lose_writes = |disk: &mut sqlite3_io_methods| {
        (disk.xWrite, disk.xSync) = (Some(skip_write::<SQLITE_OK> as _), Some(fail_sync as _))
    };
    with_disk_fault(&wrapped, ffi::SQLITE_FCNTL_FILE_POINTER, lose_writes, || {
        wrapped.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").unwrap()
    });
    drop((reader, wrapped));
    let reopened = Connection::open(directory.path().join("store.db")).unwrap();
    assert!(read_rows(&reopened) == BTreeMap::from([(1, vec![1; 100_000]), (2, vec![2])]));
}

#[derive(Debug, Clone)]
enum SqlStep {
    /// Keys with their value sizes, and whether to commit.
    Write(Vec<(u8, usize)>, bool),
    Other(&'static str),
}

fn step() -> impl Strategy<Value = SqlStep> {
    let others = [
        "PRAGMA wal_checkpoint(PASSIVE)",
        "PRAGMA wal_checkpoint(TRUNCATE)",
        "PRAGMA incremental_vacuum",
        "VACUUM",
    ];
    let writes = prop::collection::vec((0u8..6, prop_oneof![0usize..3000, 0usize..200_000]), 1..5);
    prop_oneof![
        2 => (writes, prop::bool::weighted(0.7)).prop_map(
            |(writes, commits)| SqlStep::Write(writes, commits)
        ),
        1 => prop::sample::select(others.to_vec()).prop_map(SqlStep::Other),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn all_connections_read_committed_state(
        steps in prop::collection::vec((0usize..2, step()), 1..16)
    ) {
        let directory = tempfile::tempdir().unwrap();
        let mut connections = open_connections(&directory);
        let mut expected = BTreeMap::new();
        connections[0].pragma_update(None, "cache_size", 4).unwrap();
        for (number, (connection_index, step)) in (1u8..).zip(steps) {
            match step {
                SqlStep::Write(writes, commits) => {
                    let transaction = connections[connection_index].transaction().unwrap();
                    let mut pending = expected.clone();
                    for (key, bytes) in writes {
                        pending.insert(key, vec![number; bytes]);
                        transaction
                            .execute("REPLACE INTO rows VALUES (?1, ?2)", (key, &pending[&key]))
                            .unwrap();
                    }
                    if commits {
                        transaction.commit().unwrap();
                        expected = pending;
                    }
                }
                SqlStep::Other(statement) => {
                    connections[connection_index].execute_batch(statement).unwrap()
                }
            }
            prop_assert!(
                connections.iter().all(|connection| read_rows(connection) == expected),
                "step {number}"
            );
        }
        drop(connections);
        let reopened = Connection::open(directory.path().join("store.db")).unwrap();
        prop_assert_eq!(
            reopened
                .query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0))
                .unwrap(),
            "ok"
        );
        prop_assert!(read_rows(&reopened) == expected);
    }
}
