//! PKI errors. Messages are a single line, suggest a fix where possible and never include key
//! material.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

use piecework_store::Error as StoreError;

/// A failure to load, create or use a certificate, key or TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    /// A certificate or key is malformed or cannot be generated.
    #[error("{subject}: {reason}")]
    Invalid { subject: String, reason: String },
    /// The PKI directory is inconsistent or expired. The message says what to restore or remove.
    #[error("{0}")]
    Directory(String),
    /// The requested certificate cannot be issued.
    #[error("{0}")]
    Rejected(String),
    /// The shared CA could not be read from or written to the store.
    #[error("failed to access the CA in the store: {0}")]
    Store(#[from] StoreError),
}

/// Returns a `map_err` adapter that produces [`Error::File`].
pub(super) fn file_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::File { action, path: path.to_owned(), source }
}

/// Returns a `map_err` adapter that produces [`Error::Invalid`].
pub(super) fn invalid<E: Display>(subject: impl Into<String>) -> impl FnOnce(E) -> Error {
    move |reason| Error::Invalid { subject: subject.into(), reason: reason.to_string() }
}
