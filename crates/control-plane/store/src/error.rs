//! Store errors. The API server maps them to Kubernetes status reasons.

use std::{path::PathBuf, sync::Arc};

use crate::model::{Entry, Revision};

/// An error returned by a store operation.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A precondition failed. `actual` is the key's current state. Read again and retry.
    #[error("conflict on {key}")]
    Conflict { key: Arc<str>, actual: Option<Entry> },
    /// The revision was compacted, lost in a crash, or never issued. The caller must relist.
    #[error("revision {requested} was compacted (oldest is {oldest})")]
    Compacted { requested: Revision, oldest: Revision },
    /// The store has been closed.
    #[error("the store is closed")]
    Closed,
    /// Another process holds the lock on this directory.
    #[error("store directory {0} is in use by another server")]
    InUse(PathBuf),
    /// The store cannot be reached now. Nothing was changed; try again later.
    #[error("the store cannot be reached: {0}")]
    Unavailable(String),
    /// The request timed out and may or may not have been applied. Read before retrying.
    #[error("store request timed out: {0}")]
    TimedOut(String),
    /// The value or transaction exceeds the backend's size limit.
    #[error("too large for the store: {0}")]
    TooLarge(String),
    /// A transaction contains more than one operation on this key.
    #[error("store: duplicate key {0} in transaction")]
    DuplicateKey(Arc<str>),
    /// The etcd endpoints or the key prefix are invalid.
    #[error("store: {0}")]
    InvalidOptions(String),
    /// The stored data is not in a format that this version can read.
    #[error("store: {0}")]
    InvalidFormat(String),
    /// A backup or restore was rejected.
    #[error("store: {0}")]
    Backup(BackupError),
    /// A copy between stores was rejected.
    #[error("store: {0}")]
    Copy(CopyError),
    /// The disk, SQLite or etcd failed.
    #[error("store: {0}")]
    Backend(String),
}

impl Error {
    /// Wraps a disk or database error with the operation that failed.
    pub(crate) fn backend(context: &str, cause: impl std::fmt::Display) -> Self {
        Error::Backend(format!("{context}: {cause}"))
    }
}

/// The reason a backup or restore was rejected.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BackupError {
    /// The directory to back up contains no database.
    #[error("{0} does not contain a store")]
    StoreNotFound(PathBuf),
    /// The backup would overwrite this file.
    #[error("{0} already exists")]
    FileExists(PathBuf),
    /// The restore would overwrite the store in this directory.
    #[error("{0} already contains a store; move the directory aside first")]
    StoreExists(PathBuf),
    /// An interrupted restore left this partial file behind.
    #[error(
        "a previous restore was interrupted; restore again, or remove {0} to start with an empty \
         store"
    )]
    IncompleteRestore(PathBuf),
    /// The file was not created by [`backup`](crate::embedded::backup()).
    #[error("the file is not a backup of a piecework store")]
    NotABackup,
    /// SQLite's integrity check failed with this message.
    #[error("the backup is damaged: {0}")]
    Corrupt(String),
}

/// The reason a copy between stores was rejected.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CopyError {
    /// The target already contains keys.
    #[error("the target is not empty")]
    TargetNotEmpty,
    /// An earlier copy into this store did not finish.
    #[error(
        "a previous copy into this store did not complete; \
         copy again into a new directory or --etcd-prefix"
    )]
    Incomplete,
    /// Verification found a difference between the source and the target.
    #[error("the copy differs from its source; make sure that no server is using the target")]
    Mismatch,
    /// The source changed during the copy.
    #[error("the source was modified during the copy; stop its servers first")]
    SourceModified,
}
