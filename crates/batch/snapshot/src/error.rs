//! Why a snapshot could not be taken or read.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::limits::{MAX_ENTRIES, MAX_HOLE_BYTES, MAX_SNAPSHOT_BYTES};

/// The result of an operation on a snapshot.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation on a snapshot. The message includes the causes, and escapes file names.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {0:?}: {1}")]
    Read(PathBuf, io::Error),
    #[error("cannot write {0:?}: {1}")]
    Write(PathBuf, io::Error),
    #[error("{0:?} changed while it was being stored")]
    Changed(PathBuf),
    /// `largest` has the top-level paths with the most entries, as far as they were counted.
    #[error("there are more than {MAX_ENTRIES} files and directories")]
    TooManyEntries { largest: Vec<(PathBuf, u64)> },
    #[error("the files exceed the limit of {} GiB", MAX_SNAPSHOT_BYTES >> 30)]
    TooLarge,
    #[error("sparse files have over {} GiB of holes; pack them with tar -S", MAX_HOLE_BYTES >> 30)]
    TooSparse,
    #[error("invalid pattern {pattern:?}: {reason}")]
    Pattern { pattern: String, reason: String },
    #[error("invalid snapshot: {0}")]
    Invalid(String),
    #[error(transparent)]
    Store(#[from] piecework_content::Error),
}

impl Error {
    /// Returns whether the same operation may succeed if it is repeated soon.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_transient())
    }

    /// Returns whether the store's quota or disk has no room.
    pub fn is_store_full(&self) -> bool {
        matches!(self, Self::Store(piecework_content::Error::Full(_)))
    }

    pub(crate) fn read(path: &Path, error: impl Into<io::Error>) -> Self {
        Self::Read(path.to_owned(), error.into())
    }
}

/// Runs `work` on a thread that may block.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let joined = tokio::task::spawn_blocking(work).await;
    joined.map_err(|error| Error::Store(piecework_content::Error::Io(error.into())))?
}
