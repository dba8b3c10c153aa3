//! The error of parsers for annotations, command-line options and parts of objects.

/// Why a value was rejected. The caller adds where the value came from.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(String);

impl InvalidValue {
    /// Creates the error from a reason such as `must be a JSON array`.
    pub fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }
}
