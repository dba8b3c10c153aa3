//! SQLite through our layer, beside a connection of another tool, and on disks that fail.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::ffi::c_void;
use std::sync::OnceLock;

use proptest::prelude::*;
use rusqlite::Connection;

use super::super::database::connect;
use super::*;

/// Out: a connection of ours, and one of another tool.
fn pair(directory: &tempfile::TempDir) -> [Connection; 2] {
    let file = directory.path().join("store.db");
    let own = connect(&file, true).unwrap();
    own.execute_batch("CREATE TABLE rows (key INTEGER PRIMARY KEY, value BLOB)").unwrap();
    [own, Connection::open(&file).unwrap()]
}

fn rows(connection: &Connection) -> BTreeMap<u8, Vec<u8>> {
    let mut all = connection.prepare("SELECT key, value FROM rows").unwrap();
    all.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap().map(Result::unwrap).collect()
}

#[test]
fn what_was_rolled_back_never_lies_over_the_next_commit() {
    let directory = tempfile::tempdir().unwrap();
    let [own, other] = pair(&directory);
    // From a log that was empty nothing is read again on the way back.
    own.execute_batch("PRAGMA wal_checkpoint(TRUNCATE); BEGIN; INSERT INTO rows VALUES (1, randomblob(100000))").unwrap();
    // As when a transaction outgrows the cache.
    own.cache_flush().unwrap();
    own.execute_batch("ROLLBACK").unwrap();
    other.execute("INSERT INTO rows VALUES (2, ?1)", [vec![2; 100_000]]).unwrap();
    assert!(rows(&own) == BTreeMap::from([(2, vec![2; 100_000])]));
}

/// While `work` runs, `disk` says what SQLite's own layer does with one file of the connection. `which`: the file control that names it.
fn on_bad_disk(connection: &Connection, which: c_int, disk: impl FnOnce(&mut sqlite3_io_methods), work: impl FnOnce()) {
    let mut file: *mut sqlite3_file = null_mut();
    // SAFETY: the connection is open all the time, and the other methods are never freed.
    unsafe {
        assert_eq!(ffi::sqlite3_file_control(connection.handle(), c"main".as_ptr(), which, (&raw mut file).cast()), SQLITE_OK);
        let (good, mut bad) = (((*state(file)).unix, (*state(file)).methods), *(*state(file)).unix);
        disk(&mut bad);
        let layer = if which == ffi::SQLITE_FCNTL_FILE_POINTER { database_file::methods } else { wal_file::methods };
        ((*state(file)).unix, (*state(file)).methods) = (Box::leak(Box::new(bad)), layer(bad));
        work();
        ((*state(file)).unix, (*state(file)).methods) = good;
    }
}

extern "C" fn unwritten<const CODE: c_int>(_: *mut sqlite3_file, _: *const c_void, _: c_int, _: i64) -> c_int {
    CODE
}

extern "C" fn unsynced(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_IOERR_FSYNC
}

#[test]
fn nothing_is_committed_of_which_a_part_was_not_written() {
    let directory = tempfile::tempdir().unwrap();
    let [own, other] = pair(&directory);
    let on_full_disk = |statement: &str| {
        let full = |disk: &mut sqlite3_io_methods| disk.xWrite = Some(unwritten::<{ ffi::SQLITE_FULL }>);
        let fails = || assert_eq!(own.execute_batch(statement).unwrap_err().sqlite_error_code(), Some(rusqlite::ErrorCode::DiskFull));
        on_bad_disk(&own, ffi::SQLITE_FCNTL_JOURNAL_POINTER, full, fails);
    };
    on_full_disk("INSERT INTO rows VALUES (1, x'01')");
    // The small cache spills part of this transaction to the WAL before the disk fills up.
    own.execute_batch("PRAGMA cache_size = 2; BEGIN; INSERT INTO rows VALUES (2, randomblob(100000))").unwrap();
    on_full_disk("COMMIT");
    assert!(own.is_autocommit());
    own.execute_batch("INSERT INTO rows VALUES (4, x'04')").unwrap();
    assert!([own, other].iter().all(|connection| rows(connection) == BTreeMap::from([(4, vec![4])])));
}

#[test]
fn failed_commit_is_not_recovered() {
    let directory = tempfile::tempdir().unwrap();
    let [own, _] = pair(&directory);
    own.execute_batch("INSERT INTO rows VALUES (1, x'01')").unwrap();
    let refused = || assert!(own.execute_batch("INSERT INTO rows VALUES (2, x'02')").is_err());
    on_bad_disk(&own, ffi::SQLITE_FCNTL_JOURNAL_POINTER, |disk| disk.xSync = Some(unsynced), refused);
    assert_eq!(recover_rows(&directory), BTreeMap::from([(1, vec![1])]));
}

/// Returns the rows that SQLite would recover if the process crashed now.
fn recover_rows(directory: &tempfile::TempDir) -> BTreeMap<u8, Vec<u8>> {
    let copy = tempfile::tempdir().unwrap();
    for name in ["store.db", "store.db-wal"] {
        std::fs::copy(directory.path().join(name), copy.path().join(name)).unwrap();
    }
    rows(&Connection::open(copy.path().join("store.db")).unwrap())
}

#[test]
fn partial_retry_does_not_revive_failed_commit() {
    static UNIX: OnceLock<sqlite3_io_methods> = OnceLock::new();
    unsafe extern "C" fn write_headers_only(file: *mut sqlite3_file, bytes: *const c_void, length: c_int, offset: i64) -> c_int {
        if length != wal_file::FRAME_HEADER_BYTES {
            return ffi::SQLITE_FULL;
        }
        // SAFETY: the arguments are forwarded unchanged to the file's original method.
        unsafe { UNIX.get().unwrap().xWrite.unwrap()(file, bytes, length, offset) }
    }

    let directory = tempfile::tempdir().unwrap();
    let [connection, _] = pair(&directory);
    let insert = || assert!(connection.execute_batch("INSERT INTO rows VALUES (1, zeroblob(30000))").is_err());
    on_bad_disk(&connection, ffi::SQLITE_FCNTL_JOURNAL_POINTER, |disk| disk.xSync = Some(unsynced), insert);
    let fail_page_writes = |disk: &mut sqlite3_io_methods| {
        UNIX.get_or_init(|| *disk);
        disk.xWrite = Some(write_headers_only);
    };
    on_bad_disk(&connection, ffi::SQLITE_FCNTL_JOURNAL_POINTER, fail_page_writes, insert);
    assert!(recover_rows(&directory).is_empty());
}

#[test]
fn a_rebuilding_that_the_disk_refuses_loses_nothing() {
    let disks: [fn(&mut sqlite3_io_methods); 2] =
        [|disk| disk.xWrite = Some(unwritten::<{ ffi::SQLITE_FULL }>), |disk| disk.xSync = Some(unsynced)];
    for disk in disks {
        let directory = tempfile::tempdir().unwrap();
        let [own, other] = pair(&directory);
        // More than the cache holds, and all of it has to move.
        own.execute("INSERT INTO rows VALUES (1, zeroblob(1 << 20)), (2, ?1)", [vec![2; 1 << 20]]).unwrap();
        own.execute_batch("DELETE FROM rows WHERE key = 1; PRAGMA temp_store = MEMORY").unwrap();
        on_bad_disk(&own, ffi::SQLITE_FCNTL_JOURNAL_POINTER, disk, || assert!(own.execute_batch("VACUUM").is_err()));
        own.execute_batch("INSERT INTO rows VALUES (3, x'03'); VACUUM").unwrap();
        assert!([own, other].iter().all(|connection| rows(connection) == BTreeMap::from([(2, vec![2; 1 << 20]), (3, vec![3])])));
    }
}

#[test]
fn checkpoint_is_repeated_after_failed_sync() {
    let directory = tempfile::tempdir().unwrap();
    let [own, reader] = pair(&directory);
    own.execute("INSERT INTO rows VALUES (1, ?1)", [vec![1; 100_000]]).unwrap();
    // So the checkpoint cannot copy all, as when commits overtake it.
    reader.execute_batch("BEGIN; SELECT count(*) FROM rows").unwrap();
    own.execute_batch("INSERT INTO rows VALUES (2, x'02')").unwrap();
    let losing = |disk: &mut sqlite3_io_methods| (disk.xWrite, disk.xSync) = (Some(unwritten::<SQLITE_OK> as _), Some(unsynced as _));
    on_bad_disk(&own, ffi::SQLITE_FCNTL_FILE_POINTER, losing, || own.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").unwrap());
    drop((reader, own));
    let later = Connection::open(directory.path().join("store.db")).unwrap();
    assert!(rows(&later) == BTreeMap::from([(1, vec![1; 100_000]), (2, vec![2])]));
}

#[derive(Debug, Clone)]
enum Step {
    /// Keys, and how many bytes each gets; whether that is committed.
    Write(Vec<(u8, usize)>, bool),
    Other(&'static str),
}

fn step() -> impl Strategy<Value = Step> {
    let others = ["PRAGMA wal_checkpoint(PASSIVE)", "PRAGMA wal_checkpoint(TRUNCATE)", "PRAGMA incremental_vacuum", "VACUUM"];
    let writes = prop::collection::vec((0u8..6, prop_oneof![0usize..3000, 0usize..200_000]), 1..5);
    prop_oneof![
        2 => (writes, prop::bool::weighted(0.7)).prop_map(|(writes, commits)| Step::Write(writes, commits)),
        1 => prop::sample::select(others.to_vec()).prop_map(Step::Other),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn everybody_reads_what_was_committed(steps in prop::collection::vec((0usize..2, step()), 1..16)) {
        let directory = tempfile::tempdir().unwrap();
        let (mut connections, mut expected) = (pair(&directory), BTreeMap::new());
        connections[0].pragma_update(None, "cache_size", 4).unwrap();
        for (number, (who, step)) in (1u8..).zip(steps) {
            match step {
                Step::Write(writes, commits) => {
                    let (transaction, mut wanted) = (connections[who].transaction().unwrap(), expected.clone());
                    for (key, bytes) in writes {
                        wanted.insert(key, vec![number; bytes]);
                        transaction.execute("REPLACE INTO rows VALUES (?1, ?2)", (key, &wanted[&key])).unwrap();
                    }
                    if commits {
                        transaction.commit().unwrap();
                        expected = wanted;
                    }
                }
                Step::Other(statement) => connections[who].execute_batch(statement).unwrap(),
            }
            prop_assert!(connections.iter().all(|connection| rows(connection) == expected), "step {number}");
        }
        drop(connections);
        let later = Connection::open(directory.path().join("store.db")).unwrap();
        prop_assert_eq!(later.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0)).unwrap(), "ok");
        prop_assert!(rows(&later) == expected);
    }
}
