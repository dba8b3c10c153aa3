//! One connection to the database.
//!
//! Queries must be valid in SQLite and in PostgreSQL, apart from what [`crate::postgres`]
//! translates. Flags are the integers 0 and 1, and JSON is text that only Rust decodes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use rusqlite::{
    Transaction, TransactionBehavior, config::DbConfig, params_from_iter, types::FromSql,
};
use serde_json::Value;

use crate::{
    Error, Result, SharedStorage,
    directory::{self, Generation},
    postgres::Session,
    sql::{Json, Params, Row},
};

/// The versions differ only in their outputs: 2 adds multiline records, and 3 raw ones.
pub(crate) const SCHEMA_VERSION: i64 = 3;
/// How long to wait for another process to finish its transaction.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a checkpoint, which blocks writers, waits for readers.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(20);
pub(crate) const TABLES: &str = include_str!("schema.sql");
pub(crate) const USAGE_TABLES: &str = include_str!("usage.sql");
pub(crate) const INDEXES: &str = include_str!("indexes.sql");
const CACHED_STATEMENTS: usize = 64;
const SETTINGS: &str =
    "PRAGMA secure_delete = ON; PRAGMA temp_store = MEMORY; PRAGMA cache_size = -1024;";
const LOCAL_JOURNAL: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
    PRAGMA wal_autocheckpoint = 4000; PRAGMA journal_size_limit = 20000000;";
/// The settings for a network filesystem, where a WAL cannot work because it needs shared memory.
///
/// The rollback journal is never deleted. A host that had cached the file's absence would not roll
/// back after another host's crash. The final read releases the exclusive lock.
const SHARED_JOURNAL: &str = "PRAGMA synchronous = FULL; PRAGMA journal_size_limit = 512;
    PRAGMA journal_mode = PERSIST; PRAGMA locking_mode = NORMAL; PRAGMA user_version;";

enum Driver {
    Sqlite(rusqlite::Connection),
    Postgres(Session),
}

pub(crate) struct Connection {
    driver: Driver,
    /// `None` in memory and in PostgreSQL.
    pub(crate) generation: Option<Generation>,
    inode: u64,
    /// Whether other hosts may use the directory. Every commit is then synced, and there is no WAL.
    is_shared: bool,
    /// Whether this locks out all other connections until it is dropped.
    is_exclusive: bool,
    /// The last position that the current transaction has allocated.
    last_seq: Cell<Option<i64>>,
    /// The Jobs for which the current operation has skipped a row.
    pub(crate) skipped_jobs: RefCell<BTreeSet<i64>>,
}

impl Connection {
    fn new(driver: Driver) -> Self {
        Connection {
            driver,
            generation: None,
            inode: 0,
            is_shared: false,
            is_exclusive: false,
            last_seq: Cell::default(),
            skipped_jobs: RefCell::default(),
        }
    }

    pub(crate) fn from_sqlite(sqlite: rusqlite::Connection) -> Self {
        Self::new(Driver::Sqlite(sqlite))
    }

    pub(crate) fn open_postgres(storage: &Arc<SharedStorage>) -> Result<Self> {
        let db = Self::new(Driver::Postgres(Session::connect(storage)?));
        storage.check_archive(&db)?;
        Ok(db)
    }

    pub(crate) fn open_in_memory() -> Result<Self> {
        let sqlite = rusqlite::Connection::open_in_memory()?;
        cache_statements(&sqlite)?;
        create_schema(&sqlite, "'memory'")?;
        Ok(Self::from_sqlite(sqlite))
    }

    pub(crate) fn open_generation(generation: &Generation) -> Result<Self> {
        Self::connect(generation, false)
    }

    /// Like [`Self::open_generation`], but locks out all other connections.
    pub(crate) fn open_exclusive(generation: &Generation) -> Result<Self> {
        Self::connect(generation, true)
    }

    fn connect(generation: &Generation, is_exclusive: bool) -> Result<Self> {
        let path = generation.database();
        // SQLite treats an empty file as a new database. The outputs directory is created last, so
        // if it exists, an empty database has been truncated.
        let initialized = generation.outputs().exists();
        // On the file server itself the directory is local, so only the marker shows that other
        // hosts use it.
        let marker = generation.root.join(directory::SHARED);
        let is_shared = marker.exists() || piecework_fs::is_network_directory(&generation.root);
        let sqlite = rusqlite::Connection::open(&path)?;
        sqlite.busy_timeout(BUSY_TIMEOUT)?;
        if is_shared {
            generation.refresh();
        }
        if is_shared || is_exclusive {
            // Reads an existing WAL without shared memory, and only if nobody else has it open.
            sqlite.execute_batch("PRAGMA locking_mode = EXCLUSIVE")?;
        }
        cache_statements(&sqlite)?;
        match sqlite.query_row("PRAGMA user_version", [], |row| row.get(0))? {
            SCHEMA_VERSION => {}
            1..SCHEMA_VERSION => {
                // The archive must stay readable on a full disk. The next connection tries again.
                if let Err(error) = sqlite.pragma_update(None, "user_version", SCHEMA_VERSION) {
                    tracing::warn!(%error, "failed to update the version of the history archive");
                }
            }
            0 if initialized => return Err(Error::Damaged("the database is empty".to_owned())),
            0 => {
                fs::set_permissions(&path, Permissions::from_mode(0o600))?;
                create_schema(&sqlite, "lower(hex(randomblob(16)))")?;
            }
            version => {
                return Err(Error::Unavailable(format!(
                    "{} has format version {version}; upgrade piecework or move the file away",
                    path.display()
                )));
            }
        }
        sqlite.execute_batch(SETTINGS)?;
        sqlite.execute_batch(if is_shared { SHARED_JOURNAL } else { LOCAL_JOURNAL })?;
        if is_shared && !marker.exists() {
            File::create(marker)?;
        }
        // The archive must stay readable on a full disk.
        if let Err(error) = sqlite.execute_batch(&[INDEXES, USAGE_TABLES].concat()) {
            tracing::warn!(%error, "failed to index the history archive; reads may be slow");
        }
        if !initialized {
            piecework_fs::private::make_directory(&generation.outputs())?;
        }
        let inode = fs::metadata(&path)?.ino();
        Ok(Connection {
            generation: Some(generation.clone()),
            inode,
            is_shared,
            is_exclusive,
            ..Self::from_sqlite(sqlite)
        })
    }

    /// Returns the connection for work that only SQLite needs.
    pub(crate) fn sqlite(&self) -> Result<&rusqlite::Connection> {
        match &self.driver {
            Driver::Sqlite(sqlite) => Ok(sqlite),
            Driver::Postgres(_) => Err(Error::Invalid("the history is not in SQLite".to_owned())),
        }
    }

    /// Returns the storage of an archive in PostgreSQL.
    pub(crate) fn shared_storage(&self) -> Option<&SharedStorage> {
        match &self.driver {
            Driver::Sqlite(_) => None,
            Driver::Postgres(session) => Some(&session.storage),
        }
    }

    /// Returns whether another operation can use this connection.
    pub(crate) fn is_reusable(&self) -> bool {
        match &self.driver {
            Driver::Sqlite(_) => !self.is_exclusive,
            Driver::Postgres(session) => session.is_ready(),
        }
    }

    /// Runs `operation`, during which no other connection uses a shared archive.
    pub(crate) fn run<T>(&self, operation: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let shared = self.generation.as_ref().filter(|_| self.is_shared);
        let _lock = shared.map(Generation::lock_and_refresh).transpose()?;
        operation(self)
    }

    /// Returns false once the database has been moved or deleted.
    pub(crate) fn is_current(&self) -> bool {
        self.generation.as_ref().is_none_or(|generation| {
            fs::metadata(generation.database()).is_ok_and(|file| file.ino() == self.inode)
        })
    }

    pub(crate) fn replaced_at(&self) -> Option<Timestamp> {
        self.generation.as_ref()?.replaced_at()
    }

    pub(crate) fn record_loss(&self) -> Result<()> {
        if self.shared_storage().is_some() {
            self.execute("UPDATE settings SET lost_at = extract(epoch FROM now()) * 1e6", [])?;
        }
        Ok(self.generation.as_ref().map_or(Ok(()), Generation::record_loss)?)
    }

    pub(crate) fn find_last_loss(&self) -> Result<Option<Timestamp>> {
        if self.shared_storage().is_some() {
            let time: Option<i64> = self.query_value("SELECT lost_at FROM settings", [])?;
            return Ok(time.and_then(|time| Timestamp::from_microsecond(time).ok()));
        }
        Ok(self.generation.as_ref().and_then(Generation::last_loss_at))
    }

    /// Returns where large outputs are written. Those for a bucket only pass through it.
    pub(crate) fn output_directory(&self) -> Option<PathBuf> {
        let spool = self.shared_storage().map(|storage| storage.spool.clone());
        spool.or(self.generation.as_ref().map(Generation::outputs))
    }

    /// Runs a transaction. An `Immediate` one excludes all other writers, and any other only reads.
    pub(crate) fn transact<T>(
        &self,
        behavior: TransactionBehavior,
        operation: impl FnOnce(&Self) -> Result<T>,
    ) -> Result<T> {
        self.last_seq.set(None);
        let run = || {
            let value = operation(self)?;
            if let Some(seq) = self.last_seq.take() {
                self.execute("UPDATE archive SET seq = ? WHERE rowid = 1", [seq])?;
            }
            Ok(value)
        };
        match &self.driver {
            Driver::Sqlite(sqlite) => {
                let transaction = Transaction::new_unchecked(sqlite, behavior)?;
                let value = run()?;
                transaction.commit()?;
                Ok(value)
            }
            Driver::Postgres(session) => session.transact(behavior, run),
        }
    }

    /// Returns the number of changed rows.
    pub(crate) fn execute(&self, sql: &str, params: impl Params) -> Result<usize> {
        let values = params.to_values();
        match &self.driver {
            Driver::Sqlite(sqlite) => {
                Ok(sqlite.prepare_cached(sql)?.execute(params_from_iter(&values))?)
            }
            Driver::Postgres(session) => session.execute(sql, &values),
        }
    }

    pub(crate) fn execute_batch(&self, sql: &str) -> Result<()> {
        match &self.driver {
            Driver::Sqlite(sqlite) => Ok(sqlite.execute_batch(sql)?),
            Driver::Postgres(session) => session.execute_batch(sql),
        }
    }

    /// Creates a table that an SQLite archive may lack.
    pub(crate) fn ensure_table(&self, name: &str, definition: &str) -> Result<()> {
        if self.has_table(name)? { Ok(()) } else { self.execute_batch(definition) }
    }

    pub(crate) fn has_table(&self, name: &str) -> Result<bool> {
        let sql = "SELECT 1 FROM sqlite_schema WHERE name = ?";
        Ok(self.shared_storage().is_some() || self.exists(sql, [name])?)
    }

    /// Reads rows until `visit` returns a value, holding only a few at a time. Requires a
    /// transaction, in which `visit` may run other queries.
    pub(crate) fn find_map<T>(
        &self,
        sql: &str,
        params: impl Params,
        mut visit: impl FnMut(&Row) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let values = params.to_values();
        let sqlite = match &self.driver {
            Driver::Sqlite(sqlite) => sqlite,
            Driver::Postgres(session) => return session.find_map(sql, &values, visit),
        };
        let mut statement = sqlite.prepare_cached(sql)?;
        let mut rows = statement.query(params_from_iter(&values))?;
        while let Some(row) = rows.next()? {
            if let Some(found) = visit(&Row::Sqlite(row))? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Like [`Self::find_map`], for all rows.
    pub(crate) fn for_each(
        &self,
        sql: &str,
        params: impl Params,
        mut visit: impl FnMut(&Row) -> Result<()>,
    ) -> Result<()> {
        self.find_map(sql, params, |row| visit(row).map(|()| None::<()>)).map(drop)
    }

    pub(crate) fn query_all<T>(
        &self,
        sql: &str,
        params: impl Params,
        mut decode: impl FnMut(&Row) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>> {
        let values = params.to_values();
        let decoded: rusqlite::Result<_> = match &self.driver {
            Driver::Sqlite(sqlite) => {
                let mut statement = sqlite.prepare_cached(sql)?;
                statement
                    .query_map(params_from_iter(&values), |row| decode(&Row::Sqlite(row)))?
                    .collect()
            }
            Driver::Postgres(session) => {
                session.query(sql, &values)?.iter().map(|row| decode(&Row::Postgres(row))).collect()
            }
        };
        Ok(decoded?)
    }

    /// Runs a query that returns at most one row.
    pub(crate) fn query_first<T>(
        &self,
        sql: &str,
        params: impl Params,
        decode: impl FnMut(&Row) -> rusqlite::Result<T>,
    ) -> Result<Option<T>> {
        Ok(self.query_all(sql, params, decode)?.into_iter().next())
    }

    /// Runs a query that returns exactly one value.
    pub(crate) fn query_value<T: FromSql>(&self, sql: &str, params: impl Params) -> Result<T> {
        let value = self.query_first(sql, params, |row| row.get(0))?;
        Ok(value.ok_or(rusqlite::Error::QueryReturnedNoRows)?)
    }

    pub(crate) fn exists(&self, sql: &str, params: impl Params) -> Result<bool> {
        Ok(self.query_first(&format!("{sql} LIMIT 1"), params, |_| Ok(()))?.is_some())
    }

    /// Merges `patches` (RFC 7396) into the JSON `column` of the row whose `key` is `id`. That
    /// keeps the fields that this version does not know.
    pub(crate) fn patch_json(
        &self,
        (table, column, key): (&str, &str, &str),
        id: i64,
        patches: &[Value],
    ) -> Result<()> {
        let sql = format!("SELECT {column} FROM {table} WHERE {key} = ?");
        let Json(mut json) = self.query_value(&sql, [id])?;
        for patch in patches {
            json_patch::merge(&mut json, patch);
        }
        let sql = format!("UPDATE {table} SET {column} = ? WHERE {key} = ?");
        self.execute(&sql, (Json(json), id)).map(drop)
    }

    /// Returns `None` for a row of `job` that cannot be decoded, and notes that for readers.
    pub(crate) fn skip_undecodable<T>(
        &self,
        job: i64,
        decoded: std::result::Result<T, impl Into<Error>>,
    ) -> Result<Option<T>> {
        let decoded: Result<T> = decoded.map_err(Into::into);
        if let Err(Error::InvalidRow(_)) = decoded {
            self.skipped_jobs.borrow_mut().insert(job);
            return Ok(None);
        }
        decoded.map(Some)
    }

    /// Empties the WAL, or returns false if it is in use.
    pub(crate) fn truncate_wal(&self) -> Result<bool> {
        self.sqlite()?.busy_timeout(CHECKPOINT_TIMEOUT)?;
        let busy = self.query_value::<bool>("PRAGMA wal_checkpoint(TRUNCATE)", []);
        self.sqlite()?.busy_timeout(BUSY_TIMEOUT)?;
        Ok(!busy?)
    }

    /// Allocates a position in the change sequence. Requires a write transaction.
    pub(crate) fn next_seq(&self) -> Result<i64> {
        let last = match self.last_seq.get() {
            Some(last) => last,
            None => self.query_value("SELECT seq FROM archive", [])?,
        };
        self.last_seq.set(Some(last + 1));
        Ok(last + 1)
    }
}

fn cache_statements(sqlite: &rusqlite::Connection) -> Result<()> {
    sqlite.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
    // Otherwise SQLite compiles some statements again whenever their parameters change.
    sqlite.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    Ok(())
}

fn create_schema(sqlite: &rusqlite::Connection, id_expression: &str) -> rusqlite::Result<()> {
    sqlite.execute_batch(&format!(
        "PRAGMA auto_vacuum = INCREMENTAL; BEGIN; {TABLES} {INDEXES} {USAGE_TABLES}
         INSERT INTO archive VALUES ({id_expression}, 0, NULL);
         PRAGMA user_version = {SCHEMA_VERSION}; COMMIT;"
    ))
}

pub(crate) fn compress(data: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
    encoder.include_checksum(true)?;
    encoder.set_pledged_src_size(Some(data.len() as u64))?;
    encoder.write_all(data)?;
    encoder.finish()
}

pub(crate) fn decode_base64(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD.decode(text).map_err(|error| Error::Invalid(format!("invalid base64: {error}")))
}
