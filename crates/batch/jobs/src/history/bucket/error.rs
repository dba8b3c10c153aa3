//! Why the records in a bucket could not be read or written.

use piecework_client::untyped::Failure;

/// The result of an operation on the records in a bucket.
pub type Result<T> = std::result::Result<T, BucketError>;

/// A failed operation on the records in a bucket.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    #[error(transparent)]
    Store(#[from] piecework_content::Error),
    #[error(transparent)]
    Cluster(#[from] Failure),
    /// The copy in memory has rejected a record.
    #[error(transparent)]
    Archive(#[from] piecework_history::Error),
    #[error("{key} is damaged; delete it to forget that Job")]
    DamagedJob { key: String },
    /// A rerun is not named by the Jobs whose results it replaces.
    #[error(
        "the submission of job/{name} was interrupted; cancel it, and use `piecework rerun \
         {name} --failed`"
    )]
    Unlinked { name: String },
}

impl BucketError {
    /// Returns whether a later try can succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Store(error) => error.is_transient(),
            Self::Cluster(failure) => failure.is_retryable(),
            _ => false,
        }
    }
}
