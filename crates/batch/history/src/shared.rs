//! The database and the bucket of an archive that several servers share (ADR 0070).

use std::{
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use piecework_content::Bucket;
use tokio::{runtime::Handle, time::timeout};

use crate::{
    Error, Result,
    connection::{Connection, INDEXES, SCHEMA_VERSION, TABLES, USAGE_TABLES},
    login::Login,
    retention,
};

/// How long the database or the bucket may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Lets one of several servers that start together create the tables. The number is arbitrary.
const LOCK_CREATION: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '1min'; SELECT pg_advisory_xact_lock(7000070)";
/// An empty object by which servers recognize the bucket of an archive.
const MARKER: &str = "archive";

/// A PostgreSQL database for records and small outputs, and a bucket for large outputs.
pub struct SharedStorage {
    pub(crate) login: Login,
    pub(crate) response_timeout: Duration,
    timeouts: AtomicU64,
    pub(crate) runtime: Handle,
    pub(crate) spool: PathBuf,
    bucket: Bucket,
    archive_id: OnceLock<String>,
}

impl SharedStorage {
    /// Sends no request. Large outputs pass through the private directory `spool`. `runtime` does
    /// the I/O, so the archive must not be called from its asynchronous tasks.
    ///
    /// Connections to other hosts use TLS, unless `url` has `sslmode=disable`. They trust the
    /// certificates in its `sslrootcert`, or else the host's CAs.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if `url` is malformed or has a password, which errors never
    /// quote.
    pub fn new(
        url: &str,
        password: Option<&str>,
        bucket: Bucket,
        spool: PathBuf,
        runtime: Handle,
    ) -> Result<Self> {
        Ok(Self {
            login: Login::new(url, password)?,
            response_timeout: RESPONSE_TIMEOUT,
            timeouts: AtomicU64::new(0),
            runtime,
            spool,
            bucket,
            archive_id: OnceLock::new(),
        })
    }

    /// Returns the part of the bucket that has the outputs.
    pub(crate) fn outputs(&self) -> Bucket {
        self.locate(self.archive_id.get().map_or("", String::as_str))
    }

    fn locate(&self, archive_id: &str) -> Bucket {
        self.bucket.child("history").child(archive_id)
    }

    /// Blocks until a request has ended or timed out.
    pub(crate) fn wait<T>(
        &self,
        request: impl Future<Output = std::result::Result<T, impl Into<Error>>>,
    ) -> Result<T> {
        let limit = self.response_timeout;
        let Ok(response) = self.runtime.block_on(async { timeout(limit, request).await }) else {
            self.timeouts.fetch_add(1, Ordering::Relaxed);
            return Err(Error::Unavailable(format!("no response in {limit:?}")));
        };
        response.map_err(Into::into)
    }

    /// Returns how many requests have timed out.
    pub(crate) fn count_timeouts(&self) -> u64 {
        self.timeouts.load(Ordering::Relaxed)
    }

    /// Checks that a new connection leads to the same archive as the first, which may create it.
    /// Otherwise an emptied database would let garbage collection remove all collected files.
    pub(crate) fn check_archive(&self, db: &Connection) -> Result<()> {
        if self.archive_id.get().is_none() {
            self.initialize(db)?;
        }
        let id: String = db.query_value("SELECT id FROM archive", [])?;
        if *self.archive_id.get_or_init(|| id.clone()) != id {
            return Err(Error::Unavailable("the database now has another history".to_owned()));
        }
        Ok(())
    }

    fn initialize(&self, db: &Connection) -> Result<()> {
        piecework_fs::private::make_directory(&self.spool)?;
        db.execute_batch(LOCK_CREATION)?;
        let is_new = db.exists("SELECT 1 WHERE to_regclass('archive') IS NULL", [])?;
        if is_new {
            let own = include_str!("postgres.sql");
            db.execute_batch(&[own, TABLES, INDEXES, USAGE_TABLES, retention::LEASES].concat())?;
            db.execute("INSERT INTO archive VALUES (gen_random_uuid(), 0, NULL)", [])?;
            db.execute("INSERT INTO settings VALUES (?, '{}')", [SCHEMA_VERSION])?;
        }
        let version: i64 = db.query_value("SELECT version FROM settings", [])?;
        if version > SCHEMA_VERSION {
            let message = format!("the database has format version {version}; upgrade piecework");
            return Err(Error::Invalid(message));
        }
        if version < SCHEMA_VERSION {
            db.execute("UPDATE settings SET version = ?", [SCHEMA_VERSION])?;
        }
        let id: String = db.query_value("SELECT id FROM archive", [])?;
        let outputs = self.locate(&id);
        if is_new {
            self.wait(outputs.write(MARKER, bytes::Bytes::new()))?;
        }
        db.execute_batch("COMMIT")?;
        if self.wait(outputs.find(MARKER))?.is_none() {
            return Err(Error::Invalid(format!(
                "the bucket lacks history/{id}, which belongs to this database; set the same \
                 --content-store as on the other servers"
            )));
        }
        Ok(())
    }
}
