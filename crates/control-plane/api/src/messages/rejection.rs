//! Classifies the API server's reasons for rejecting a write. Events quote only their text.

use crate::{admission::pod_security::Level, status::FieldErrorKind};

/// Precedes the policy that a rejected Pod violates.
pub const POD_SECURITY_VIOLATION: &str = "violates PodSecurity";
/// Begins the message of a host that cannot start a workload's containers.
pub const NO_CONTAINERS: &str = "containers cannot run here";
/// The detail for a change of an Indexed Job's `completions` alone.
pub(crate) const TIED_TO_PARALLELISM: &str = "can only be modified in tandem with spec.parallelism";
const IMMUTABLE: &str = "is immutable";
const CONVERSION_FAILED: &str = "conversion webhook for ";

/// Why the API server rejected an object or one of its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionReason {
    AlreadyExists,
    /// The field is valid in Kubernetes, but piecework does not implement it.
    Unimplemented,
    Required,
    UnsupportedValue,
    Immutable,
    PodSecurity,
    /// The server's only node cannot start the containers.
    NoContainers,
}

impl RejectionReason {
    /// Classifies a message that quotes a Status or one of its causes.
    pub fn parse(message: &str) -> Option<Self> {
        let markers = [
            ("already exists", Self::AlreadyExists),
            ("Forbidden: piecework ", Self::Unimplemented),
            (FieldErrorKind::Required.as_str(), Self::Required),
            (FieldErrorKind::NotSupported.as_str(), Self::UnsupportedValue),
            (IMMUTABLE, Self::Immutable),
            (POD_SECURITY_VIOLATION, Self::PodSecurity),
            (NO_CONTAINERS, Self::NoContainers),
        ];
        markers.into_iter().find(|(marker, _)| message.contains(marker)).map(|(_, reason)| reason)
    }
}

/// Returns whether a Status cause rejects a change that only a new object can have. The cause may
/// quote a whole Pod template, whose text would mislead [`RejectionReason::parse`].
pub fn requires_recreation(cause: &str) -> bool {
    cause.contains(IMMUTABLE) || cause.contains(TIED_TO_PARALLELISM)
}

/// Returns the Pod Security level that a rejection or a warning names.
pub fn parse_violated_level(message: &str) -> Option<Level> {
    Level::parse(message.split_once(" PodSecurity \"")?.1.split_once(':')?.0)
}

/// Formats the failure to convert an object from `source`, which is `GROUP/VERSION, Kind=KIND`.
pub fn format_conversion_failure(source: &str, reason: &str) -> String {
    format!("{CONVERSION_FAILED}{source} failed: {reason}")
}

/// Returns whether a message quotes [`format_conversion_failure`].
pub fn is_conversion_failure(message: &str) -> bool {
    message.contains(CONVERSION_FAILED)
}
