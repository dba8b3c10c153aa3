//! Errors of the archive.

use std::io;

use piecework_telemetry::format_error_chain;
use rusqlite::{ErrorCode, ffi::SQLITE_IOERR_SHMSIZE};
use tokio_postgres::error::SqlState;

/// The result of an archive operation.
pub type Result<T> = std::result::Result<T, Error>;

/// The reason why an archive operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The described record, attempt or output does not exist.
    #[error("{0} is not in the history")]
    NotFound(String),
    /// The Job with this UID was purged or dropped by retention. Do not retry.
    #[error("the history of Job {0} was purged or has expired")]
    Gone(String),
    /// An argument is malformed. Do not retry.
    #[error("{0}")]
    Invalid(String),
    /// The Job's [`Fence`](crate::Fence) has advanced since a report began. Check the report again.
    #[error("the Job changed while the report was checked; try again")]
    Outdated,
    /// The database is corrupt. The next call uses a new one.
    #[error("the history archive is damaged: {0}")]
    Damaged(String),
    /// A row cannot be decoded, although the database is intact. Do not retry.
    #[error("this version of piecework cannot decode a row of the history: {0}")]
    InvalidRow(String),
    /// The disk has no room. A later call can succeed.
    #[error("the disk of the history archive is full; free some space")]
    Full,
    /// The disk, database or bucket is failing or busy. A later call can succeed.
    #[error("the history archive is unavailable: {0}")]
    Unavailable(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::Full,
            _ => Error::Unavailable(error.to_string()),
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::Error::{FromSqlConversionFailure, InvalidColumnType, SqliteFailure};

        let message = error.to_string();
        match (error.sqlite_error_code(), error) {
            (Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase), _) => {
                Error::Damaged(message)
            }
            (Some(ErrorCode::DiskFull), _) => Error::Full,
            (_, SqliteFailure(cause, _)) if cause.extended_code.get() == SQLITE_IOERR_SHMSIZE => {
                Error::Full
            }
            (_, FromSqlConversionFailure(..) | InvalidColumnType(..)) => Error::InvalidRow(message),
            _ => Error::Unavailable(message),
        }
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        let message = format!("PostgreSQL: {}", describe_postgres_error(&error));
        match error.code() {
            Some(&SqlState::DISK_FULL) => Error::Full,
            // A key is too long for an index. That must not hold up other Jobs.
            Some(&SqlState::PROGRAM_LIMIT_EXCEEDED) => Error::InvalidRow(message),
            _ => Error::Unavailable(message),
        }
    }
}

/// Leaves out the details of a database error, which can quote a user's row.
pub(crate) fn describe_postgres_error(error: &tokio_postgres::Error) -> String {
    let cause = error.as_db_error().map(|cause| cause.message().to_owned());
    cause.unwrap_or_else(|| format_error_chain(error))
}

impl From<piecework_content::Error> for Error {
    fn from(error: piecework_content::Error) -> Self {
        Error::Unavailable(error.to_string())
    }
}
