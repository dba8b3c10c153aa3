//! The SQLite database: an append-only table of changes from which the current state and the
//! history are rebuilt on open.
//!
//! Each group is written in one transaction. A row is kept while it is a key's current value, a
//! change in the history, or the previous state of such a change. Historical values are read on
//! demand by `history_reader`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rusqlite::{Connection, OpenFlags, OptionalExtension, Row, ffi::SQLITE_IOERR_SHMSIZE, params};

use super::{
    replay::{self, ReplayState},
    vfs,
};
use crate::{
    cache::Cache,
    embedded::options::{MAX_REBUILD_BYTES, MAX_UNUSED_BYTES, VACUUM_STEP_BYTES, WAL_LIMIT_BYTES},
    error::Error,
    model::Revision,
    record::{ChangeLocation, RecordedChange, RevisionGap, StoredEntry},
};

/// The schema version. Files with a higher version are rejected.
pub(crate) const SCHEMA_VERSION: i64 = 1;
/// Marks the file as a piecework store ("pwks").
const APPLICATION_ID: i64 = 0x7077_6b73;
/// The page size of new files. A Pod or Job takes 2 to 3 KB, so SQLite's default 4 KiB pages would
/// hold one each and be half empty.
pub const PAGE_BYTES: usize = 8192;
/// SQLite merges a page with its siblings when it is less than one third full.
const MIN_PAGE_FILL_DIVISOR: u64 = 3;
/// The page cache size per connection. Rows are appended and rarely read, so it can be small.
const CACHE_KIB: i32 = 512;
/// How long a statement waits for a lock held by a checkpoint or an external tool.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a WAL restart waits for readers, such as a backup. All writes are blocked meanwhile.
const RESTART_TIMEOUT: Duration = Duration::from_millis(100);
/// The revision of an empty store. Resource version 0 has a special meaning for clients.
const FIRST_REVISION: Revision = 1;

const SCHEMA: &str = "
    CREATE TABLE changes (
        row INTEGER PRIMARY KEY,          -- order of all changes
        revision INTEGER NOT NULL,
        key TEXT NOT NULL,
        create_revision INTEGER NOT NULL, -- 0: the change is a delete
        value BLOB                        -- NULL: the change is a delete
    ) STRICT;
    CREATE TABLE counters (name TEXT PRIMARY KEY, value INTEGER NOT NULL) STRICT, WITHOUT ROWID;
    -- Revisions between the two (exclusive) may have been shown before a crash and are lost.
    CREATE TABLE gaps (last_known INTEGER PRIMARY KEY, resumed INTEGER NOT NULL) STRICT;
";

/// The contents of the database, except for historical values.
#[derive(Debug)]
pub(crate) struct LoadedState {
    pub current: BTreeMap<Arc<str>, StoredEntry>,
    pub history: Vec<ChangeLocation>,
    /// The oldest revision that can still be read.
    pub compacted: Revision,
    pub revision: Revision,
    /// The highest revision that is durably reserved for relaxed writes.
    pub reserved: Revision,
    pub gaps: Vec<RevisionGap>,
    pub next_row: i64,
}

impl LoadedState {
    pub(crate) fn into_cache(self) -> Cache {
        let mut cache = Cache::new(self.revision, self.compacted, self.gaps);
        cache.load(self.current, self.history.into_iter());
        cache
    }
}

/// The writes that one sync makes durable.
#[derive(Debug, Default)]
pub(crate) struct WriteGroup<'a> {
    pub changes: Vec<&'a RecordedChange>,
    /// Rows to delete. This happens after the inserts, because a change may be pruned before its
    /// first sync.
    pub obsolete_rows: &'a [i64],
    pub compacted: Option<Revision>,
    pub reserved: Option<Revision>,
}

impl WriteGroup<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
            && self.obsolete_rows.is_empty()
            && self.compacted.is_none()
            && self.reserved.is_none()
    }
}

#[derive(Debug)]
pub(crate) struct Database {
    connection: Connection,
}

/// Opens a connection with the store's durability settings. See `EmbeddedOptions::synced`.
pub(crate) fn connect(file: &Path, synced: bool) -> Result<Connection, Error> {
    let open = || -> rusqlite::Result<Connection> {
        let connection = if synced {
            Connection::open_with_flags_and_vfs(file, OpenFlags::default(), vfs::register())?
        } else {
            Connection::open(file)?
        };
        connection.busy_timeout(BUSY_TIMEOUT)?;
        // First, because the next settings write to a new file.
        connection.pragma_update(None, "synchronous", if synced { "FULL" } else { "OFF" })?;
        if read_pragma(&connection, "page_count")? == 0 {
            connection.pragma_update(None, "page_size", PAGE_BYTES as i64)?;
            connection.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
        }
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.pragma_update(None, "cache_size", -CACHE_KIB)?;
        // Checkpoints run on a dedicated thread.
        connection.pragma_update(None, "wal_autocheckpoint", 0)?;
        connection.pragma_update(None, "journal_size_limit", WAL_LIMIT_BYTES as i64)?;
        Ok(connection)
    };
    open().map_err(|cause| {
        let operation = format!("open {}", file.display());
        // SQLite calls this only an I/O error.
        if cause.sqlite_extended_error_code() == Some(SQLITE_IOERR_SHMSIZE) {
            return Error::backend(&operation, "the disk is full; free some space");
        }
        Error::backend(&operation, cause)
    })
}

impl Database {
    /// Opens or creates the database. `first_revision` applies only to a new store. The age of the
    /// loaded history is measured from `now`.
    pub(crate) fn open(
        file: &Path,
        first_revision: Revision,
        now: Duration,
        synced: bool,
    ) -> Result<(Self, LoadedState), Error> {
        let has_crashed = synced && wal_path(file).exists();
        let connection = connect(file, synced)?;
        let mut database = Database { connection };
        database.prepare_schema(file, first_revision.max(FIRST_REVISION))?;
        // After a crash, the tail of the WAL may not have reached the disk, and such a hole would
        // lose all later frames. This is best effort, because the store must open on a full disk.
        if has_crashed && let Err(error) = database.restart_wal() {
            tracing::warn!(
                %error,
                "failed to restart the write-ahead log after an unclean shutdown; appending to it"
            );
        }
        let context = || format!("read {}", file.display());
        let mut loaded = database.load(now).map_err(|cause| Error::backend(&context(), cause))?;
        database
            .skip_reserved_revisions(&mut loaded)
            .map_err(|cause| Error::backend(&context(), cause))?;
        Ok((database, loaded))
    }

    fn prepare_schema(&mut self, file: &Path, first_revision: Revision) -> Result<(), Error> {
        let sqlite_error =
            |cause: rusqlite::Error| Error::backend(&format!("prepare {}", file.display()), cause);
        let read_pragma = |name| read_pragma(&self.connection, name).map_err(sqlite_error);
        let version = read_pragma("user_version")?;
        let application = read_pragma("application_id")?;
        if version > SCHEMA_VERSION {
            return Err(Error::InvalidFormat(format!(
                "{} has schema version {version} and was written by a newer piecework; \
                 this one supports versions up to {SCHEMA_VERSION}",
                file.display()
            )));
        }
        if version == SCHEMA_VERSION && application == APPLICATION_ID {
            return Ok(());
        }
        let tables: i64 = self
            .connection
            .query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))
            .map_err(sqlite_error)?;
        if version != 0 || tables != 0 {
            return Err(Error::InvalidFormat(format!(
                "{} is not a piecework store (application id {application}, schema version \
                 {version})",
                file.display()
            )));
        }
        let create = |connection: &mut Connection| -> rusqlite::Result<()> {
            let transaction = connection.transaction()?;
            transaction.execute_batch(SCHEMA)?;
            set_counter(&transaction, "compacted", first_revision)?;
            set_counter(&transaction, "reserved", first_revision)?;
            transaction.pragma_update(None, "application_id", APPLICATION_ID)?;
            transaction.pragma_update(None, "user_version", SCHEMA_VERSION)?;
            transaction.commit()
        };
        create(&mut self.connection).map_err(sqlite_error)
    }

    fn load(&self, now: Duration) -> rusqlite::Result<LoadedState> {
        // Use one transaction, or each of thousands of reads would lock and stat the file.
        let _transaction = self.connection.unchecked_transaction()?;
        let read_counter = |name: &str| -> rusqlite::Result<Revision> {
            let value = self
                .connection
                .query_row("SELECT value FROM counters WHERE name = ?1", [name], |row| {
                    row.get::<_, i64>(0)
                })
                .optional()?;
            Ok(value.map_or(FIRST_REVISION, i64::cast_unsigned))
        };
        let compacted = read_counter("compacted")?;
        let reserved = read_counter("reserved")?;
        let ReplayState { current, history, newest, last_row } =
            replay::replay_changes(&self.connection, compacted, now)?;
        let gaps = self.read_gaps()?;
        let resumed = gaps.last().map_or(0, |gap| gap.resumed);
        Ok(LoadedState {
            current,
            history,
            next_row: last_row + 1,
            revision: newest.max(compacted).max(resumed),
            compacted,
            reserved,
            gaps,
        })
    }

    fn read_gaps(&self) -> rusqlite::Result<Vec<RevisionGap>> {
        let parse_gap = |row: &Row<'_>| -> rusqlite::Result<RevisionGap> {
            Ok(RevisionGap {
                last_known: row.get::<_, i64>(0)?.cast_unsigned(),
                resumed: row.get::<_, i64>(1)?.cast_unsigned(),
            })
        };
        self.connection
            .prepare("SELECT last_known, resumed FROM gaps ORDER BY last_known")?
            .query_map([], parse_gap)?
            .collect()
    }

    /// After a crash, skips the remaining reserved revisions and records them as lost.
    fn skip_reserved_revisions(&mut self, loaded: &mut LoadedState) -> rusqlite::Result<()> {
        if loaded.reserved <= loaded.revision {
            return Ok(());
        }
        let gap = RevisionGap { last_known: loaded.revision, resumed: loaded.reserved + 1 };
        let transaction = self.connection.transaction()?;
        transaction.execute(
            "INSERT INTO gaps (last_known, resumed) VALUES (?1, ?2)",
            params![gap.last_known.cast_signed(), gap.resumed.cast_signed()],
        )?;
        set_counter(&transaction, "reserved", gap.resumed)?;
        transaction.commit()?;
        loaded.gaps.push(gap);
        loaded.revision = gap.resumed;
        loaded.reserved = gap.resumed;
        Ok(())
    }

    /// Writes the whole group in one transaction and returns when it is synced.
    pub(crate) fn write(&mut self, group: &WriteGroup<'_>) -> Result<(), Error> {
        let mut write = || -> rusqlite::Result<()> {
            let transaction = self.connection.transaction()?;
            {
                let mut insert = transaction.prepare_cached(
                    r"INSERT INTO changes (row, revision, key, create_revision, value)
                      VALUES (?1, ?2, ?3, ?4, ?5)",
                )?;
                for recorded in &group.changes {
                    let change = &recorded.change;
                    insert.execute(params![
                        recorded.row,
                        change.revision.cast_signed(),
                        &*change.key,
                        change
                            .entry
                            .as_ref()
                            .map_or(0, |entry| entry.create_revision)
                            .cast_signed(),
                        change.entry.as_ref().map(|entry| &entry.value[..]),
                    ])?;
                }
                let mut delete =
                    transaction.prepare_cached("DELETE FROM changes WHERE row = ?1")?;
                for row in group.obsolete_rows {
                    delete.execute([row])?;
                }
            }
            if let Some(compacted) = group.compacted {
                set_counter(&transaction, "compacted", compacted)?;
                transaction
                    .execute("DELETE FROM gaps WHERE resumed <= ?1", [compacted.cast_signed()])?;
            }
            if let Some(reserved) = group.reserved {
                set_counter(&transaction, "reserved", reserved)?;
            }
            transaction.commit()
        };
        write().map_err(|cause| Error::backend("write", cause))
    }

    /// Shrinks the file if too much of it is unused, and returns whether it did. The space is
    /// released at the next checkpoint.
    ///
    /// `retained` is the number of bytes left once the current history expires. If that is small,
    /// this waits until a rebuild is possible, because each incremental step scans all free pages
    /// and moves history that is about to be deleted.
    pub(crate) fn vacuum(&self, retained: u64) -> Result<bool, Error> {
        let vacuum = || -> rusqlite::Result<bool> {
            let read_pragma = |name| read_pragma(&self.connection, name).map(i64::cast_unsigned);
            let page_bytes = read_pragma("page_size")?;
            let pages = read_pragma("page_count")?;
            let unused = read_pragma("freelist_count")?;
            if unused <= (MAX_UNUSED_BYTES / page_bytes).max(pages / 4) {
                return Ok(false);
            }
            if (pages - unused) * page_bytes <= MAX_REBUILD_BYTES {
                // On a full disk, an incremental step may still succeed.
                self.rebuild().or_else(|_| self.vacuum_step(page_bytes))?;
            } else if retained > MAX_REBUILD_BYTES / MIN_PAGE_FILL_DIVISOR {
                self.vacuum_step(page_bytes)?;
            }
            Ok(read_pragma("page_count")? < pages)
        };
        vacuum().map_err(|cause| Error::backend("vacuum", cause))
    }

    /// Rebuilds the file in one transaction, at a cost proportional to the live data. Row IDs are
    /// preserved.
    fn rebuild(&self) -> rusqlite::Result<()> {
        // The temporary copy contains Secrets, so it must not be written outside the data
        // directory.
        self.connection.execute_batch("PRAGMA temp_store = MEMORY; VACUUM")
    }

    /// Runs one incremental vacuum step. Has no effect on a file created without `auto_vacuum`.
    fn vacuum_step(&self, page_bytes: u64) -> rusqlite::Result<()> {
        self.connection.pragma(
            None,
            "incremental_vacuum",
            (VACUUM_STEP_BYTES / page_bytes).cast_signed(),
            |_| Ok(()),
        )
    }

    /// Frees SQLite's page cache. After deletions it holds only dead pages, which keep the heap
    /// fragmented.
    pub(crate) fn release_cache(&self) {
        // This cannot fail on an open connection, and failure would be harmless.
        let _ = self.connection.release_memory();
    }

    /// Checkpoints the entire WAL so that the next write starts from its beginning. Blocks commits,
    /// but not reads. Returns `false` if a reader, such as a backup, is still using the WAL.
    pub(crate) fn restart_wal(&self) -> Result<bool, Error> {
        let restart = || -> rusqlite::Result<bool> {
            self.connection.busy_timeout(RESTART_TIMEOUT)?;
            let busy = self
                .connection
                .query_row("PRAGMA wal_checkpoint(RESTART)", [], |row| row.get::<_, i64>(0));
            self.connection.busy_timeout(BUSY_TIMEOUT)?;
            Ok(busy? == 0)
        };
        restart().map_err(|cause| Error::backend("restart the write-ahead log", cause))
    }
}

/// Returns the path of a database's WAL, which does not exist after a clean shutdown.
pub(crate) fn wal_path(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push("-wal");
    name.into()
}

/// Reads an integer pragma.
fn read_pragma(connection: &Connection, pragma: &str) -> rusqlite::Result<i64> {
    connection.pragma_query_value(None, pragma, |row| row.get(0))
}

fn set_counter(connection: &Connection, name: &str, value: Revision) -> rusqlite::Result<()> {
    connection
        .prepare_cached(
            r"INSERT INTO counters (name, value) VALUES (?1, ?2)
              ON CONFLICT (name) DO UPDATE SET value = excluded.value",
        )?
        .execute(params![name, value.cast_signed()])
        .map(|_| ())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const ROWS: i64 = 48;

    /// Creates a database with `ROWS` values of 1 MiB each.
    fn populated_database(file: &Path) -> Database {
        let (database, _) = Database::open(file, 0, Duration::ZERO, true).unwrap();
        for row in 1..=ROWS {
            database
                .connection
                .execute("INSERT INTO changes VALUES (?1, ?1, ?1, ?1, zeroblob(1 << 20))", [row])
                .unwrap();
        }
        database
    }

    #[test]
    fn vacuum_releases_unused_space() {
        // (remaining rows, retained MiB, expected steps, expected file size in MiB)
        let rows = [
            (ROWS, 48, 0..1, 48..50),
            (20, 20, 10..30, 20..29),
            (20, 1, 0..1, 48..50),
            (1, 1, 1..2, 1..2),
            (12, 48, 1..2, 12..13),
        ];
        for (remaining, retained, steps, length) in rows {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("store.db");
            let mut database = populated_database(&file);
            database
                .write(&WriteGroup {
                    obsolete_rows: &Vec::from_iter(1..=ROWS - remaining),
                    ..WriteGroup::default()
                })
                .unwrap();
            let actual_steps =
                (0..).take_while(|_| database.vacuum(retained * MIB).unwrap()).count();
            assert!(database.restart_wal().unwrap());
            let actual_size = file.metadata().unwrap().len() / MIB;
            assert!(
                steps.contains(&actual_steps) && length.contains(&actual_size),
                "{remaining} rows, {retained} MiB: {actual_steps} steps to {actual_size} MiB"
            );
            drop(database);
            let current = Database::open(&file, 0, Duration::ZERO, true).unwrap().1.current;
            let last = &current[ROWS.to_string().as_str()];
            assert_eq!(
                (current.len() as i64, last.row, last.entry.value.len() as u64),
                (remaining, ROWS, MIB)
            );
        }
    }

    /// A crash leaves either a prefix of the WAL, or the full WAL and a partially checkpointed
    /// file.
    #[test]
    fn crash_during_rebuild_loses_no_data() {
        let directory = tempfile::tempdir().unwrap();
        let [file, crashed] = ["store.db", "crashed.db"].map(|name| directory.path().join(name));
        let mut database = populated_database(&file);
        database
            .connection
            .execute("UPDATE changes SET value = randomblob(1 << 20) WHERE row = ?1", [ROWS])
            .unwrap();
        let value: Vec<u8> = database
            .connection
            .query_row("SELECT value FROM changes WHERE row = ?1", [ROWS], |row| row.get(0))
            .unwrap();
        database
            .write(&WriteGroup { obsolete_rows: &Vec::from_iter(1..ROWS), ..WriteGroup::default() })
            .unwrap();
        database.connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        let old = std::fs::read(&file).unwrap();
        assert!(database.vacuum(0).unwrap());
        let log = std::fs::read(wal_path(&file)).unwrap();
        drop(database);
        let new = std::fs::read(&file).unwrap();
        // (WAL bytes written, file bytes checkpointed, whether the rebuild took effect)
        let crash_points = [
            (100, 0, false),
            (log.len() / 2, 0, false),
            (log.len(), 0, true),
            (log.len(), new.len() / 2 + 100, true),
        ];
        for (logged, copied, rebuilt) in crash_points {
            std::fs::write(&crashed, [&new[..copied], &old[copied..]].concat()).unwrap();
            std::fs::write(wal_path(&crashed), &log[..logged]).unwrap();
            let (database, loaded) = Database::open(&crashed, 0, Duration::ZERO, true).unwrap();
            assert!(
                loaded.current.values().map(|stored| &stored.entry.value[..]).eq([&value[..]]),
                "{logged} {copied}"
            );
            assert_eq!(
                database
                    .connection
                    .query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0))
                    .unwrap(),
                "ok"
            );
            assert_eq!(database.vacuum(0).unwrap(), !rebuilt, "{logged} {copied}");
        }
    }

    #[test]
    fn falls_back_to_incremental_vacuum() {
        let directory = tempfile::tempdir().unwrap();
        let mut database = populated_database(&directory.path().join("store.db"));
        database
            .write(&WriteGroup { obsolete_rows: &Vec::from_iter(1..ROWS), ..WriteGroup::default() })
            .unwrap();
        let before = read_pragma(&database.connection, "page_count").unwrap();
        // `VACUUM` fails inside a transaction.
        let _transaction = database.connection.unchecked_transaction().unwrap();
        assert!(database.vacuum(0).unwrap());
        let freed = before - read_pragma(&database.connection, "page_count").unwrap();
        assert_eq!(freed.cast_unsigned() * PAGE_BYTES as u64 / VACUUM_STEP_BYTES, 1);
    }

    #[test]
    fn rebuild_does_not_disturb_readers() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("store.db");
        let mut database = populated_database(&file);
        let reader = connect(&file, true).unwrap();
        let mut count =
            reader.prepare("SELECT count(*) FROM changes WHERE value = zeroblob(1 << 20)").unwrap();
        let mut rows = || count.query_row([], |row| row.get::<_, i64>(0)).unwrap();
        let read_transaction = reader.unchecked_transaction().unwrap();
        assert_eq!(rows(), ROWS);
        database
            .write(&WriteGroup { obsolete_rows: &Vec::from_iter(1..ROWS), ..WriteGroup::default() })
            .unwrap();
        assert!(database.vacuum(0).unwrap());
        assert_eq!((database.restart_wal().unwrap(), rows()), (false, ROWS));
        drop(read_transaction);
        assert_eq!((database.restart_wal().unwrap(), rows()), (true, 1));
        assert_eq!(
            read_pragma(&database.connection, "auto_vacuum").unwrap(),
            2,
            "incremental vacuum must stay enabled"
        );
    }

    #[test]
    fn open_reader_blocks_wal_restart() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("store.db");
        let (mut database, _) = Database::open(&file, 0, Duration::ZERO, false).unwrap();
        // Hold a read snapshot, as a backup does.
        let backup = connect(&file, false).unwrap();
        let read_transaction = backup.unchecked_transaction().unwrap();
        read_transaction.query_row("SELECT count(*) FROM changes", [], |_| Ok(())).unwrap();
        database.write(&WriteGroup { reserved: Some(9), ..WriteGroup::default() }).unwrap();
        assert!(!database.restart_wal().unwrap());
        drop(read_transaction);
        assert!(database.restart_wal().unwrap());
    }
}
