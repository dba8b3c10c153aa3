//! Why content could not be stored or read.

use std::io;

use crate::Digest;

/// The result of an operation on content.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation on content. The message includes the causes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The namespace has no such blob.
    #[error("the content store does not have {0}")]
    NotFound(Digest),
    /// The bytes differ from the digest or the size that was announced for them.
    #[error("the content does not match {0}: it was changed, cut short or damaged")]
    Mismatch(Digest),
    /// A digest, root, tag or location is malformed or too large.
    #[error("{0}")]
    Invalid(String),
    /// The namespace's quota or the store's disk has no room.
    #[error("{0}")]
    Full(String),
    /// The user lacks permission, or the server is not set up to store content.
    #[error("{0}")]
    Refused(String),
    /// The server does not have the content API, as is the case with Kubernetes.
    #[error("the server has no content store")]
    Unsupported,
    /// The server or the bucket failed, or did not respond.
    #[error("{0}")]
    Unavailable(String),
    /// A local file or the caller's stream failed.
    #[error("{0}")]
    Io(io::Error),
}

impl Error {
    /// Returns whether the same operation may succeed if it is repeated soon.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

/// Recovers an error that has passed through a [`crate::BlobStream`].
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        error.downcast::<Self>().unwrap_or_else(Self::Io)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => error,
            other => Self::other(other),
        }
    }
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};

        let first: &(dyn std::error::Error + 'static) = &error;
        let message = format!("content store: {}", piecework_telemetry::format_error_chain(first));
        let is_full = std::iter::successors(Some(first), |&cause| cause.source())
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|cause| matches!(cause.kind(), StorageFull | QuotaExceeded));
        match error {
            // Callers expect missing objects, so this `NotFound` is about the bucket.
            NotFound { .. } | PermissionDenied { .. } | Unauthenticated { .. } => {
                Self::Refused(message)
            }
            _ if is_full => Self::Full(message),
            _ => Self::Unavailable(message),
        }
    }
}
