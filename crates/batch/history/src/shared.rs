//! The database and the bucket of an archive that several servers share (ADR 0070).

use std::{net::IpAddr, path::PathBuf, sync::OnceLock, time::Duration};

use piecework_content::Bucket;
use tokio::{runtime::Handle, time::timeout};
use tokio_postgres::{
    Config,
    config::{Host, SslMode, TargetSessionAttrs},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{
    Error, Result,
    connection::{Connection, INDEXES, SCHEMA_VERSION, TABLES},
    retention, usage,
};

/// How long one host may take to accept a connection, unless the URL says otherwise.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the database or the bucket may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Lets one of several servers that start together create the tables. The number is arbitrary.
const LOCK_CREATION: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '1min'; SELECT pg_advisory_xact_lock(7000070)";
/// An empty object by which servers recognize the bucket of an archive.
const MARKER: &str = "archive";

/// A PostgreSQL database for records and small outputs, and a bucket for large outputs.
pub struct SharedStorage {
    pub(crate) config: Config,
    pub(crate) tls: MakeRustlsConnect,
    pub(crate) runtime: Handle,
    pub(crate) spool: PathBuf,
    bucket: Bucket,
    archive_id: OnceLock<String>,
}

impl SharedStorage {
    /// Sends no request. Large outputs pass through the private directory `spool`. `runtime` does
    /// the I/O, so the archive must not be called from its asynchronous tasks.
    ///
    /// Connections to other hosts use TLS with the host's CAs, unless `url` has `sslmode=disable`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if `url` is malformed or has a password. Errors never quote it.
    pub fn new(
        url: &str,
        password: Option<&str>,
        bucket: Bucket,
        spool: PathBuf,
        runtime: Handle,
    ) -> Result<Self> {
        let expected = "expected postgresql://USER@HOST/DATABASE, with sslmode=require or disable";
        let mut config: Config = url.parse().map_err(|_| Error::Invalid(expected.to_owned()))?;
        if config.get_password().is_some() {
            let message = "other users can see a password in the URL; set PGPASSWORD instead";
            return Err(Error::Invalid(message.to_owned()));
        }
        if let Some(password) = password {
            config.password(password);
        }
        if config.get_ssl_mode() == SslMode::Prefer {
            let is_local = config.get_hosts().iter().all(is_loopback)
                && config.get_hostaddrs().iter().all(IpAddr::is_loopback);
            config.ssl_mode(if is_local { SslMode::Disable } else { SslMode::Require });
        }
        config.connect_timeout(config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT));
        // A standby could lack a result that a status already counts.
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        let tls = piecework_tls::load_host_config()
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        let tls = MakeRustlsConnect::new(tls);
        Ok(Self { config, tls, runtime, spool, bucket, archive_id: OnceLock::new() })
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
        match self.runtime.block_on(async { timeout(RESPONSE_TIMEOUT, request).await }) {
            Ok(response) => response.map_err(Into::into),
            Err(_) => Err(Error::Unavailable(format!("no response in {RESPONSE_TIMEOUT:?}"))),
        }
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
            db.execute_batch(&[own, TABLES, INDEXES, usage::TABLES, retention::LEASES].concat())?;
            db.execute("INSERT INTO archive VALUES (gen_random_uuid(), 0, NULL)", [])?;
            db.execute("INSERT INTO settings VALUES (?, '{}')", [SCHEMA_VERSION])?;
        }
        let version: i64 = db.query_value("SELECT version FROM settings", [])?;
        if version != SCHEMA_VERSION {
            let message = format!("the database has format version {version}; upgrade piecework");
            return Err(Error::Invalid(message));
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

fn is_loopback(host: &Host) -> bool {
    let Host::Tcp(name) = host else { return true };
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
