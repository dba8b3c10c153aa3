//! The SQLite file: one append-only table of changes, from which both the present and the history are rebuilt.
//!
//! In: groups of recorded changes and rows that compaction made needless. Out: the present and the places of the past, once, when the store
//! is opened.
//! Never: reads a value of the past (`history_reader` does, when somebody asks for it); writes a group in more than one transaction.
//!
//! A row stays as long as it is a key's present value or history needs it as a change or as a state before one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags, OptionalExtension, Row, params};

use super::replay::{self, Replayed};
use super::vfs;
use crate::embedded::options::{REBUILT_BYTES, UNUSED_BYTES, VACUUM_BYTES, WAL_LIMIT_BYTES};
use crate::error::Error;
use crate::memory::Memory;
use crate::model::Revision;
use crate::record::{Gap, Place, Recorded, Stored};

/// Version of the tables below. A file with a higher number is refused.
pub(crate) const SCHEMA_VERSION: i64 = 1;
/// Marks the file as a piecework store ("pwks").
const APPLICATION_ID: i64 = 0x7077_6b73;
/// Of a new file. A Pod or a Job takes 2 to 3 KB: pages of SQLite's 4 KiB have room for one, and half of what is written is empty.
pub const PAGE_BYTES: usize = 8192;
/// SQLite joins a page with its neighbours when less than this part of it is filled.
const SPARSEST_PAGE: u64 = 3;
/// SQLite's cache of each connection, in KiB. Rows are added at one end, and read once if at all.
const CACHE_KIB: i32 = 512;
/// How long a statement waits for a lock that a foreign tool (or the checkpoint) holds.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long restarting the write-ahead log waits for readers, a backup above all. Every write waits meanwhile.
const RESTART_TIMEOUT: Duration = Duration::from_millis(100);
/// Revision of a new, empty store: clients give resource version 0 a meaning of its own.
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

/// All that the file knows, but for the values of the past.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub present: BTreeMap<Arc<str>, Stored>,
    pub past: Vec<Place>,
    pub compacted: Revision,
    pub revision: Revision,
    pub reserved: Revision,
    pub gaps: Vec<Gap>,
    pub next_row: i64,
}

impl Loaded {
    pub(crate) fn into_memory(self) -> Memory {
        let mut memory = Memory::new(self.revision, self.compacted, self.gaps);
        memory.load(self.present, self.past.into_iter());
        memory
    }
}

/// What one sync makes durable.
#[derive(Debug, Default)]
pub(crate) struct Group<'a> {
    pub changes: Vec<&'a Recorded>,
    /// Rows no longer needed. Written after the changes, because a change may be forgotten before its first sync.
    pub needless_rows: &'a [i64],
    pub compacted: Option<Revision>,
    pub reserved: Option<Revision>,
}

impl Group<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.needless_rows.is_empty() && self.compacted.is_none() && self.reserved.is_none()
    }
}

#[derive(Debug)]
pub(crate) struct Database {
    connection: Connection,
}

/// A connection with the settings that durability rests on. `synced`: see `EmbeddedOptions`.
pub(crate) fn connect(file: &Path, synced: bool) -> Result<Connection, Error> {
    let settings = || -> rusqlite::Result<Connection> {
        let connection = if synced {
            Connection::open_with_flags_and_vfs(file, OpenFlags::default(), vfs::register())?
        } else {
            Connection::open(file)?
        };
        connection.busy_timeout(BUSY_TIMEOUT)?;
        if number(&connection, "page_count")? == 0 {
            connection.pragma_update(None, "page_size", PAGE_BYTES as i64)?;
            connection.pragma_update(None, "auto_vacuum", "INCREMENTAL")?;
        }
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.pragma_update(None, "synchronous", if synced { "FULL" } else { "OFF" })?;
        connection.pragma_update(None, "cache_size", -CACHE_KIB)?;
        // Checkpoints run in a thread of their own.
        connection.pragma_update(None, "wal_autocheckpoint", 0)?;
        connection.pragma_update(None, "journal_size_limit", WAL_LIMIT_BYTES as i64)?;
        Ok(connection)
    };
    settings().map_err(|cause| Error::backend(&format!("open {}", file.display()), cause))
}

impl Database {
    /// `first`: revision of a new store, at least `FIRST_REVISION`. `now`: from when on the past grows old.
    pub(crate) fn open(file: &Path, first: Revision, now: Duration, synced: bool) -> Result<(Self, Loaded), Error> {
        let has_crashed = synced && log_of(file).exists();
        let connection = connect(file, synced)?;
        let mut database = Database { connection };
        database.prepare_schema(file, first.max(FIRST_REVISION))?;
        // The end of the log may never have reached the disk, and with a gap in it all that is added later would be lost. A store on a full
        // disk has to open all the same.
        if has_crashed && let Err(error) = database.restart_log() {
            tracing::warn!(%error, "the write-ahead log of the last process goes on");
        }
        let doing = || format!("read {}", file.display());
        let mut loaded = database.load(now).map_err(|cause| Error::backend(&doing(), cause))?;
        database.resume(&mut loaded).map_err(|cause| Error::backend(&doing(), cause))?;
        Ok((database, loaded))
    }

    fn prepare_schema(&mut self, file: &Path, first: Revision) -> Result<(), Error> {
        let failed = |cause: rusqlite::Error| Error::backend(&format!("prepare {}", file.display()), cause);
        let number = |name| number(&self.connection, name).map_err(failed);
        let (version, application) = (number("user_version")?, number("application_id")?);
        if version > SCHEMA_VERSION {
            return Err(Error::InvalidFormat(format!(
                "{} has schema version {version}, this piecework knows versions up to {SCHEMA_VERSION}: it was written by a newer piecework",
                file.display()
            )));
        }
        if version == SCHEMA_VERSION && application == APPLICATION_ID {
            return Ok(());
        }
        let tables: i64 = self.connection.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0)).map_err(failed)?;
        if version != 0 || tables != 0 {
            return Err(Error::InvalidFormat(format!(
                "{} is not a piecework store (application id {application}, schema version {version})",
                file.display()
            )));
        }
        let create = |connection: &mut Connection| -> rusqlite::Result<()> {
            let transaction = connection.transaction()?;
            transaction.execute_batch(SCHEMA)?;
            set_counter(&transaction, "compacted", first)?;
            set_counter(&transaction, "reserved", first)?;
            transaction.pragma_update(None, "application_id", APPLICATION_ID)?;
            transaction.pragma_update(None, "user_version", SCHEMA_VERSION)?;
            transaction.commit()
        };
        create(&mut self.connection).map_err(failed)
    }

    fn load(&self, now: Duration) -> rusqlite::Result<Loaded> {
        // One for all: each of many thousand reads would lock the file and ask for its size.
        let _reading = self.connection.unchecked_transaction()?;
        let counter = |name: &str| -> rusqlite::Result<Revision> {
            let value =
                self.connection.query_row("SELECT value FROM counters WHERE name = ?1", [name], |row| row.get::<_, i64>(0)).optional()?;
            Ok(value.map_or(FIRST_REVISION, i64::cast_unsigned))
        };
        let (compacted, reserved) = (counter("compacted")?, counter("reserved")?);
        let Replayed { present, past, newest, last_row } = replay::all(&self.connection, compacted, now)?;
        let gaps = self.gaps()?;
        let resumed = gaps.last().map_or(0, |gap| gap.resumed);
        Ok(Loaded { present, past, next_row: last_row + 1, revision: newest.max(compacted).max(resumed), compacted, reserved, gaps })
    }

    fn gaps(&self) -> rusqlite::Result<Vec<Gap>> {
        let gap = |row: &Row<'_>| -> rusqlite::Result<Gap> {
            Ok(Gap { last_known: row.get::<_, i64>(0)?.cast_unsigned(), resumed: row.get::<_, i64>(1)?.cast_unsigned() })
        };
        self.connection.prepare("SELECT last_known, resumed FROM gaps ORDER BY last_known")?.query_map([], gap)?.collect()
    }

    /// After a crash with reserved revisions left, continues above all of them and remembers which ones are lost.
    fn resume(&mut self, loaded: &mut Loaded) -> rusqlite::Result<()> {
        if loaded.reserved <= loaded.revision {
            return Ok(());
        }
        let gap = Gap { last_known: loaded.revision, resumed: loaded.reserved + 1 };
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
    pub(crate) fn write(&mut self, group: &Group<'_>) -> Result<(), Error> {
        let mut write = || -> rusqlite::Result<()> {
            let transaction = self.connection.transaction()?;
            {
                let mut insert = transaction
                    .prepare_cached("INSERT INTO changes (row, revision, key, create_revision, value) VALUES (?1, ?2, ?3, ?4, ?5)")?;
                for recorded in &group.changes {
                    let change = &recorded.change;
                    insert.execute(params![
                        recorded.row,
                        change.revision.cast_signed(),
                        &*change.key,
                        change.entry.as_ref().map_or(0, |entry| entry.create_revision).cast_signed(),
                        change.entry.as_ref().map(|entry| &entry.value[..]),
                    ])?;
                }
                let mut delete = transaction.prepare_cached("DELETE FROM changes WHERE row = ?1")?;
                for row in group.needless_rows {
                    delete.execute([row])?;
                }
            }
            if let Some(compacted) = group.compacted {
                set_counter(&transaction, "compacted", compacted)?;
                transaction.execute("DELETE FROM gaps WHERE resumed <= ?1", [compacted.cast_signed()])?;
            }
            if let Some(reserved) = group.reserved {
                set_counter(&transaction, "reserved", reserved)?;
            }
            transaction.commit()
        };
        write().map_err(|cause| Error::backend("write", cause))
    }

    /// Makes the file shorter if too much of it is unused; the disk has the room back after the next checkpoint. Out: whether it did.
    ///
    /// `lasting`: bytes that it will still hold when its present history has grown old. If these are few, nothing is done until the file
    /// can be rebuilt: each step searches all free pages, and moves history that is about to go.
    pub(crate) fn vacuum(&self, lasting: u64) -> Result<bool, Error> {
        let vacuum = || -> rusqlite::Result<bool> {
            let number = |name| number(&self.connection, name).map(i64::cast_unsigned);
            let (page_bytes, pages, unused) = (number("page_size")?, number("page_count")?, number("freelist_count")?);
            if unused <= (UNUSED_BYTES / page_bytes).max(pages / 4) {
                return Ok(false);
            }
            if (pages - unused) * page_bytes <= REBUILT_BYTES {
                // On a full disk a step may still find room.
                self.rebuild().or_else(|_| self.shorten(page_bytes))?;
            } else if lasting > REBUILT_BYTES / SPARSEST_PAGE {
                self.shorten(page_bytes)?;
            }
            Ok(number("page_count")? < pages)
        };
        vacuum().map_err(|cause| Error::backend("vacuum", cause))
    }

    /// In one transaction, whose cost is that of what the file holds. Rows keep their numbers.
    fn rebuild(&self) -> rusqlite::Result<()> {
        // The copy must not lie outside the data directory: it has Secrets.
        self.connection.execute_batch("PRAGMA temp_store = MEMORY; VACUUM")
    }

    /// One step. A file that was made without `auto_vacuum` keeps its length.
    fn shorten(&self, page_bytes: u64) -> rusqlite::Result<()> {
        self.connection.pragma(None, "incremental_vacuum", (VACUUM_BYTES / page_bytes).cast_signed(), |_| Ok(()))
    }

    /// Empties SQLite's cache. After deletions it is full of pages that nobody will read again, strewn over the heap of a busy time.
    pub(crate) fn forget_pages(&self) {
        // It cannot fail on an open connection, and if it did they would stay.
        let _ = self.connection.release_memory();
    }

    /// Copies the whole write-ahead log and lets the next write start it over. Commits wait meanwhile; reads do not come here.
    /// False: somebody reads what is in the log, as a backup does for long.
    pub(crate) fn restart_log(&self) -> Result<bool, Error> {
        let restart = || -> rusqlite::Result<bool> {
            self.connection.busy_timeout(RESTART_TIMEOUT)?;
            let busy = self.connection.query_row("PRAGMA wal_checkpoint(RESTART)", [], |row| row.get::<_, i64>(0));
            self.connection.busy_timeout(BUSY_TIMEOUT)?;
            Ok(busy? == 0)
        };
        restart().map_err(|cause| Error::backend("restart the write-ahead log", cause))
    }
}

/// The write-ahead log of a database. There is none after it was closed in good order.
pub(crate) fn log_of(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push("-wal");
    name.into()
}

/// What a pragma says.
fn number(connection: &Connection, pragma: &str) -> rusqlite::Result<i64> {
    connection.pragma_query_value(None, pragma, |row| row.get(0))
}

fn set_counter(connection: &Connection, name: &str, value: Revision) -> rusqlite::Result<()> {
    connection
        .prepare_cached("INSERT INTO counters (name, value) VALUES (?1, ?2) ON CONFLICT (name) DO UPDATE SET value = excluded.value")?
        .execute(params![name, value.cast_signed()])
        .map(|_| ())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const ROWS: i64 = 48;

    /// With `ROWS` values of a MiB.
    fn filled(file: &Path) -> Database {
        let (database, _) = Database::open(file, 0, Duration::ZERO, true).unwrap();
        for row in 1..=ROWS {
            database.connection.execute("INSERT INTO changes VALUES (?1, ?1, ?1, ?1, zeroblob(1 << 20))", [row]).unwrap();
        }
        database
    }

    #[test]
    fn unused_room_goes_back_to_the_disk() {
        // (rows that are left, MiB that will last, steps, MiB of the file afterwards)
        let rows = [(ROWS, 48, 0..1, 48..50), (20, 20, 10..30, 20..29), (20, 1, 0..1, 48..50), (1, 1, 1..2, 1..2), (12, 48, 1..2, 12..13)];
        for (left, lasting, steps, length) in rows {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("store.db");
            let mut database = filled(&file);
            database.write(&Group { needless_rows: &Vec::from_iter(1..=ROWS - left), ..Group::default() }).unwrap();
            let taken = (0..).take_while(|_| database.vacuum(lasting * MIB).unwrap()).count();
            assert!(database.restart_log().unwrap());
            let found = file.metadata().unwrap().len() / MIB;
            assert!(steps.contains(&taken) && length.contains(&found), "{left} rows, {lasting} MiB: {taken} steps to {found} MiB");
            drop(database);
            let present = Database::open(&file, 0, Duration::ZERO, true).unwrap().1.present;
            let last = &present[ROWS.to_string().as_str()];
            assert_eq!((present.len() as i64, last.row, last.entry.value.len() as u64), (left, ROWS, MIB));
        }
    }

    /// Whoever dies meanwhile leaves a beginning of the log; or all of it, and a file of which the checkpoint has overwritten a part.
    #[test]
    fn a_crash_while_the_file_is_rebuilt_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let [file, crashed] = ["store.db", "crashed.db"].map(|name| directory.path().join(name));
        let mut database = filled(&file);
        database.connection.execute("UPDATE changes SET value = randomblob(1 << 20) WHERE row = ?1", [ROWS]).unwrap();
        let value: Vec<u8> = database.connection.query_row("SELECT value FROM changes WHERE row = ?1", [ROWS], |row| row.get(0)).unwrap();
        database.write(&Group { needless_rows: &Vec::from_iter(1..ROWS), ..Group::default() }).unwrap();
        database.connection.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        let old = std::fs::read(&file).unwrap();
        assert!(database.vacuum(0).unwrap());
        let log = std::fs::read(log_of(&file)).unwrap();
        drop(database);
        let new = std::fs::read(&file).unwrap();
        // (bytes of the log, bytes of the file that are new, whether it is rebuilt)
        let moments = [(100, 0, false), (log.len() / 2, 0, false), (log.len(), 0, true), (log.len(), new.len() / 2 + 100, true)];
        for (logged, copied, rebuilt) in moments {
            std::fs::write(&crashed, [&new[..copied], &old[copied..]].concat()).unwrap();
            std::fs::write(log_of(&crashed), &log[..logged]).unwrap();
            let (database, loaded) = Database::open(&crashed, 0, Duration::ZERO, true).unwrap();
            assert!(loaded.present.values().map(|stored| &stored.entry.value[..]).eq([&value[..]]), "{logged} {copied}");
            assert_eq!(database.connection.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0)).unwrap(), "ok");
            assert_eq!(database.vacuum(0).unwrap(), !rebuilt, "{logged} {copied}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_rebuilt_is_shortened_by_a_step() {
        let directory = tempfile::tempdir().unwrap();
        let mut database = filled(&directory.path().join("store.db"));
        database.write(&Group { needless_rows: &Vec::from_iter(1..ROWS), ..Group::default() }).unwrap();
        let before = number(&database.connection, "page_count").unwrap();
        // SQLite rebuilds nothing within a transaction.
        let _transaction = database.connection.unchecked_transaction().unwrap();
        assert!(database.vacuum(0).unwrap());
        let freed = before - number(&database.connection, "page_count").unwrap();
        assert_eq!(freed.cast_unsigned() * PAGE_BYTES as u64 / VACUUM_BYTES, 1);
    }

    #[test]
    fn who_reads_while_the_file_is_rebuilt_goes_on() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("store.db");
        let mut database = filled(&file);
        let reader = connect(&file, true).unwrap();
        let mut count = reader.prepare("SELECT count(*) FROM changes WHERE value = zeroblob(1 << 20)").unwrap();
        let mut rows = || count.query_row([], |row| row.get::<_, i64>(0)).unwrap();
        let reading = reader.unchecked_transaction().unwrap();
        assert_eq!(rows(), ROWS);
        database.write(&Group { needless_rows: &Vec::from_iter(1..ROWS), ..Group::default() }).unwrap();
        assert!(database.vacuum(0).unwrap());
        assert_eq!((database.restart_log().unwrap(), rows()), (false, ROWS));
        drop(reading);
        assert_eq!((database.restart_log().unwrap(), rows()), (true, 1));
        assert_eq!(number(&database.connection, "auto_vacuum").unwrap(), 2, "steps are still possible");
    }

    #[test]
    fn a_log_that_is_read_is_restarted_later() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("store.db");
        let (mut database, _) = Database::open(&file, 0, Duration::ZERO, false).unwrap();
        // Reads the state of its beginning until it ends, as a backup does.
        let backup = connect(&file, false).unwrap();
        let reading = backup.unchecked_transaction().unwrap();
        reading.query_row("SELECT count(*) FROM changes", [], |_| Ok(())).unwrap();
        database.write(&Group { reserved: Some(9), ..Group::default() }).unwrap();
        assert!(!database.restart_log().unwrap());
        drop(reading);
        assert!(database.restart_log().unwrap());
    }
}
