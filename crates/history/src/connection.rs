//! One SQLite connection, and the encodings of its columns.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use rusqlite::{
    OptionalExtension, Params, Row, ToSql, Transaction, TransactionBehavior,
    types::{FromSql, FromSqlError, FromSqlResult, ToSqlOutput, ValueRef},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Error, Result,
    directory::{self, Generation},
    salvage, usage,
};

/// Version 2 differs from 1 only in that its outputs can have multiline records.
const SCHEMA_VERSION: i64 = 2;
/// How long to wait for another process to finish its transaction.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a checkpoint, which blocks writers, waits for readers.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(20);
const INDEXES: &str = include_str!("indexes.sql");
const CACHED_STATEMENTS: usize = 64;
const SETTINGS: &str =
    "PRAGMA secure_delete = ON; PRAGMA temp_store = MEMORY; PRAGMA cache_size = -1024;";
const LOCAL_JOURNAL: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
    PRAGMA wal_autocheckpoint = 4000; PRAGMA journal_size_limit = 20000000;";
/// A WAL needs memory that all users share. The journal's header stays in place, because a host
/// that had cached its absence would not roll back after another's crash. The final read unlocks.
const SHARED_JOURNAL: &str = "PRAGMA synchronous = FULL; PRAGMA journal_size_limit = 512;
    PRAGMA journal_mode = PERSIST; PRAGMA locking_mode = NORMAL; PRAGMA user_version;";

pub(crate) struct Connection {
    pub(crate) sqlite: rusqlite::Connection,
    /// `None` in memory.
    pub(crate) generation: Option<Generation>,
    inode: u64,
    /// Whether other hosts may use the archive. Every commit is then synced, and there is no WAL.
    is_shared: bool,
    /// Whether this locks out all other connections until it is dropped.
    pub(crate) is_exclusive: bool,
    /// The Jobs for which the current operation has skipped a row.
    pub(crate) skipped_jobs: RefCell<BTreeSet<i64>>,
}

impl Connection {
    /// Connects to the archive in `root`, replacing it if it is damaged, or creates one in memory.
    pub(crate) fn open(root: Option<&Path>) -> Result<Self> {
        let Some(root) = root else {
            let sqlite = rusqlite::Connection::open_in_memory()?;
            sqlite.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
            create_schema(&sqlite, "'memory'")?;
            return Ok(Connection {
                sqlite,
                generation: None,
                inode: 0,
                is_shared: false,
                is_exclusive: false,
                skipped_jobs: RefCell::default(),
            });
        };
        let _lock = directory::lock(root)?;
        let generation = Generation::find_current(root)?;
        match Self::open_generation(&generation) {
            Err(Error::Damaged(cause)) => {
                Self::open_generation(&salvage::replace(&generation, &cause)?)
            }
            // Even a reader needs room for the index of the WAL, unless it is the only connection.
            Err(Error::Full) => Self::connect(&generation, true),
            other => other,
        }
    }

    pub(crate) fn open_generation(generation: &Generation) -> Result<Self> {
        Self::connect(generation, false)
    }

    fn connect(generation: &Generation, is_exclusive: bool) -> Result<Self> {
        let path = generation.database();
        // The outputs directory is created last. SQLite would take a truncated file for a new one.
        let initialized = generation.outputs().exists();
        // Only the marker tells the file server, to which the directory is local.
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
        sqlite.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        match sqlite.query_row("PRAGMA user_version", [], |row| row.get(0))? {
            SCHEMA_VERSION => {}
            1 => {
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
        if let Err(error) = sqlite.execute_batch(&[INDEXES, usage::TABLES].concat()) {
            tracing::warn!(%error, "failed to index the history archive; reads may be slow");
        }
        if !initialized {
            piecework_fs::private::make_directory(&generation.outputs())?;
        }
        let inode = fs::metadata(&path)?.ino();
        Ok(Connection {
            sqlite,
            generation: Some(generation.clone()),
            inode,
            is_shared,
            is_exclusive,
            skipped_jobs: RefCell::default(),
        })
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
        Ok(self.generation.as_ref().map_or(Ok(()), Generation::record_loss)?)
    }

    pub(crate) fn output_directory(&self) -> Option<PathBuf> {
        self.generation.as_ref().map(Generation::outputs)
    }

    pub(crate) fn transact<T>(
        &self,
        behavior: TransactionBehavior,
        operation: impl FnOnce(&Self) -> Result<T>,
    ) -> Result<T> {
        let transaction = Transaction::new_unchecked(&self.sqlite, behavior)?;
        let value = operation(self)?;
        transaction.commit()?;
        Ok(value)
    }

    pub(crate) fn execute(&self, sql: &str, params: impl Params) -> Result<usize> {
        Ok(self.sqlite.prepare_cached(sql)?.execute(params)?)
    }

    pub(crate) fn query_first<T>(
        &self,
        sql: &str,
        params: impl Params,
        decode: impl FnOnce(&Row) -> rusqlite::Result<T>,
    ) -> Result<Option<T>> {
        Ok(self.sqlite.prepare_cached(sql)?.query_row(params, decode).optional()?)
    }

    pub(crate) fn query_all<T>(
        &self,
        sql: &str,
        params: impl Params,
        decode: impl FnMut(&Row) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>> {
        let mut statement = self.sqlite.prepare_cached(sql)?;
        Ok(statement.query_map(params, decode)?.collect::<rusqlite::Result<_>>()?)
    }

    /// Runs a query that returns exactly one value.
    pub(crate) fn query_value<T: FromSql>(&self, sql: &str, params: impl Params) -> Result<T> {
        Ok(self.sqlite.prepare_cached(sql)?.query_row(params, |row| row.get(0))?)
    }

    pub(crate) fn exists(&self, sql: &str, params: impl Params) -> Result<bool> {
        Ok(self.sqlite.prepare_cached(sql)?.exists(params)?)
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
        self.sqlite.busy_timeout(CHECKPOINT_TIMEOUT)?;
        let busy = self.query_value::<bool>("PRAGMA wal_checkpoint(TRUNCATE)", []);
        self.sqlite.busy_timeout(BUSY_TIMEOUT)?;
        Ok(!busy?)
    }

    /// Allocates a position in the change sequence.
    pub(crate) fn next_seq(&self) -> Result<i64> {
        self.execute("UPDATE archive SET seq = seq + 1 WHERE rowid = 1", [])?;
        self.query_value("SELECT seq FROM archive", [])
    }
}

fn create_schema(sqlite: &rusqlite::Connection, id_expression: &str) -> rusqlite::Result<()> {
    sqlite.execute_batch(&format!(
        "PRAGMA auto_vacuum = INCREMENTAL; BEGIN; {} {INDEXES} {}
         INSERT INTO archive VALUES ({id_expression}, 0, NULL);
         PRAGMA user_version = {SCHEMA_VERSION}; COMMIT;",
        include_str!("schema.sql"),
        usage::TABLES
    ))
}

/// A column that holds JSON. A row that cannot be decoded is hidden from readers, so this is not
/// for values whose structure users control.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> ToSql for Json<T> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        let text = serde_json::to_string(&self.0);
        text.map(Into::into).map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))
    }
}

impl<T: DeserializeOwned> FromSql for Json<T> {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let decoded = serde_json::from_slice(value.as_bytes()?);
        decoded.map(Json).map_err(|error| FromSqlError::Other(error.into()))
    }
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
