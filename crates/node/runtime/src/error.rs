//! The error type of runtime calls. A container's own failure is reported as an `Exit` instead.

/// Failure of a runtime call (not of a container).
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The sandbox or container does not exist.
    #[error("no such sandbox or container: {0}")]
    NotFound(String),
    /// The host lacks a requirement (privileges, `nft`, a kernel feature). The message says how to
    /// fix it.
    #[error("{0}")]
    Unsupported(String),
    /// A system call failed during the operation that `context` describes.
    #[error("{context}: {source}")]
    Io {
        context: String,
        #[source]
        source: std::io::Error,
    },
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// Returns whether the cause is file descriptor exhaustion or a full or failing disk.
    pub(crate) fn is_transient(&self) -> bool {
        use libc::{EDQUOT, EIO, EMFILE, ENFILE, ENOSPC, EROFS};
        matches!(
            self,
            Error::Io { source, .. } if matches!(
                source.raw_os_error(),
                Some(EMFILE | ENFILE | ENOSPC | EDQUOT | EIO | EROFS)
            )
        )
    }
}

/// Adds the step that failed to a system error.
pub(crate) trait Context<T> {
    fn context(self, step: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T, E: Into<std::io::Error>> Context<T> for Result<T, E> {
    fn context(self, step: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|source| Error::Io { context: step(), source: source.into() })
    }
}
