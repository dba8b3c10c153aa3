//! Request and startup errors.
//!
//! Every layer returns `ApiError`, which becomes the response. Its message never reveals the
//! content of another object.

use std::{io, path::PathBuf};

use piecework_api::{messages::WebhookRejection, status::Status};
use piecework_store::Error as StoreError;

/// The `Retry-After` value for requests rejected due to overload, in seconds, as upstream.
pub const OVERLOAD_RETRY_SECONDS: u32 = 1;

/// A rejected or failed request.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum ApiError {
    /// Sent as a `metav1.Status` (spec/api.md 6.8).
    #[error("{}", .0.message)]
    Status(Box<Status>),
    /// An unknown path outside the served groups. Sent as the plain text `404 page not found`
    /// (spec/api.md 2).
    #[error("404 page not found")]
    PageNotFound,
}

pub(crate) type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    /// Returns whether the server itself gave this reason. A webhook's denial can have any.
    pub(crate) fn has_reason(&self, reason: &str) -> bool {
        let ApiError::Status(status) = self else { return false };
        status.reason == reason && WebhookRejection::parse(&status.message).is_none()
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        ApiError::Status(Box::new(status))
    }
}

impl From<Box<Status>> for ApiError {
    fn from(status: Box<Status>) -> Self {
        ApiError::Status(status)
    }
}

impl From<StoreError> for ApiError {
    /// Writers retry conflicts themselves, so a conflict that gets here has exhausted its retries.
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Compacted { requested, oldest } => {
                build_too_old_status(requested, oldest).into()
            }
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

/// Builds the 410 status for a compacted revision.
pub(crate) fn build_too_old_status(requested: u64, oldest: u64) -> Status {
    Status::expired(format!("too old resource version: {requested} ({oldest})"))
}

/// An error that prevents the API server from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The default objects could not be created.
    #[error("failed to create {objects}: {reason}")]
    DefaultObjects { objects: &'static str, reason: String },
    /// The audit log could not be opened.
    #[error("cannot open the audit log {}: {source}", path.display())]
    AuditLog { path: PathBuf, source: io::Error },
    /// The static token file could not be read.
    #[error("failed to read the token file {}: {source}", path.display())]
    ReadTokenFile { path: PathBuf, source: io::Error },
    /// A line of the static token file is malformed.
    #[error("{}, line {line}: {reason}", path.display())]
    InvalidTokenLine { path: PathBuf, line: usize, reason: &'static str },
}

impl StartError {
    /// Returns a `map_err` adapter for a failure to create `objects`.
    pub(crate) fn create_failed(objects: &'static str) -> impl Fn(ApiError) -> Self {
        move |failure| StartError::DefaultObjects { objects, reason: failure.to_string() }
    }
}
