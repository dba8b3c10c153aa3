//! What can go wrong at the store's boundary.
//!
//! In: refusals of the memory and failures of the disk. Out: one error type that tells a caller what to do next.
//! Never: a Kubernetes reason; the API server translates.

use std::path::PathBuf;
use std::sync::Arc;

use crate::model::{Entry, Revision};

/// An error returned by a store operation.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// An expectation failed; `actual` is the key's state now. Re-read and retry.
    #[error("conflict on {key}")]
    Conflict { key: Arc<str>, actual: Option<Entry> },
    /// The revision is older than history, or was lost in a crash, or was never given out by this store. List again.
    #[error("revision {requested} was compacted (oldest is {oldest})")]
    Compacted { requested: Revision, oldest: Revision },
    #[error("the store is closed")]
    Closed,
    #[error("store directory {0} is in use by another server")]
    InUse(PathBuf),
    /// The store cannot be reached now. Nothing was changed; try again later.
    #[error("the store cannot be reached: {0}")]
    Unavailable(String),
    /// No answer in time: the write may have happened or not. Read before trying again.
    #[error("the store did not answer in time: {0}")]
    TimedOut(String),
    /// The backend takes no value or transaction of this size.
    #[error("too large for the store: {0}")]
    TooLarge(String),
    /// A transaction contains more than one operation on this key.
    #[error("store: a transaction names key {0} twice")]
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
    /// A failure of the disk or the database, with what was being done.
    pub(crate) fn backend(doing: &str, cause: impl std::fmt::Display) -> Self {
        Error::Backend(format!("{doing}: {cause}"))
    }
}

/// The reason a backup or restore was rejected.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BackupError {
    /// The directory to back up contains no database.
    #[error("{0} is no store")]
    StoreNotFound(PathBuf),
    /// The backup would overwrite this file.
    #[error("{0} exists")]
    FileExists(PathBuf),
    /// The restore would overwrite the store in this directory.
    #[error("{0} holds a store already: move the whole directory away first")]
    StoreExists(PathBuf),
    /// An interrupted restore left this partial file behind.
    #[error("a restoration was cut off: restore again, or remove {0} to begin empty")]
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
    #[error("a copy into this store did not end well: copy again, into a new directory or --etcd-prefix")]
    Incomplete,
    /// Verification found a difference between the source and the target.
    #[error("the copy differs from its source: does a server write to the target?")]
    Mismatch,
    /// The source changed during the copy.
    #[error("the source was written to while it was copied: stop its servers first")]
    SourceModified,
}
