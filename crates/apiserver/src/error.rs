//! Errors of requests and of server startup.
//!
//! Every layer returns `Failure`, which becomes the response. Its message never reveals the
//! content of another object.

use std::{io, path::PathBuf};

use piecework_api::status::Status;
use piecework_store::Error as StoreError;

/// When a client should ask again that found no place, in seconds (upstream's).
pub const FULL_RETRY_SECONDS: u32 = 1;

/// A refused or failed request.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    /// Answered as a `metav1.Status` (spec/api.md 6.8).
    #[error("{}", .0.message)]
    Status(Box<Status>),
    /// No such path, outside of the groups that are served: answered as the plain text `404 page not found` (spec/api.md 2).
    #[error("404 page not found")]
    PageNotFound,
}

pub(crate) type Outcome<T> = Result<T, Failure>;

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Failure::Status(Box::new(status))
    }
}

impl From<Box<Status>> for Failure {
    fn from(status: Box<Status>) -> Self {
        Failure::Status(status)
    }
}

impl From<StoreError> for Failure {
    /// Conflicts are resolved where the write was made; one that arrives here was lost too often.
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Compacted { requested, oldest } => too_old(requested, oldest).into(),
            StoreError::Closed => Status::unavailable("the server is shutting down").into(),
            StoreError::Unavailable(_) => Status::unavailable(error.to_string()).into(),
            StoreError::TimedOut(_) => Status::timeout(error.to_string(), None).into(),
            StoreError::TooLarge(_) => {
                let mut status = Status::too_large(0);
                status.message = format!("Request entity too large: {error}");
                status.into()
            }
            other => Status::internal(other.to_string()).into(),
        }
    }
}

/// 410 for a revision that history no longer holds.
pub(crate) fn too_old(requested: u64, oldest: u64) -> Status {
    Status::expired(format!("too old resource version: {requested} ({oldest})"))
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Objects that every server has could not be written.
    #[error("creating {what}: {why}")]
    Objects { what: &'static str, why: String },
    #[error("cannot open the audit log {}: {source}", path.display())]
    AuditLog { path: PathBuf, source: io::Error },
    #[error("read the tokens in {}: {source}", path.display())]
    Tokens { path: PathBuf, source: io::Error },
    /// A line of that file.
    #[error("{}, line {line}: {why}", path.display())]
    Token { path: PathBuf, line: usize, why: &'static str },
}

impl StartError {
    /// For `map_err`.
    pub(crate) fn creating(what: &'static str) -> impl Fn(Failure) -> Self {
        move |failure| StartError::Objects { what, why: failure.to_string() }
    }
}
