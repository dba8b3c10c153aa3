//! The subresources through which part of an object can be updated.

use piecework_api::kinds::{self, Kind};

/// The part of the object that a path addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectPart {
    Main,
    Status,
    /// The `status.conditions` of a CertificateSigningRequest.
    Approval,
    /// `spec.finalizers` of a namespace.
    Finalize,
    /// `spec.ephemeralContainers` of a Pod.
    EphemeralContainers,
    /// `spec.replicas` of a workload, represented as a Scale.
    Scale,
}

impl ObjectPart {
    /// Returns the kind of the request and response bodies for this part of `kind`.
    pub(crate) fn body_kind(self, kind: &Kind) -> &Kind {
        if self == ObjectPart::Scale { &kinds::SCALE } else { kind }
    }

    pub(crate) fn from_subresource(subresource: Option<&str>) -> Option<Self> {
        match subresource {
            None => Some(ObjectPart::Main),
            Some("status") => Some(ObjectPart::Status),
            Some("approval") => Some(ObjectPart::Approval),
            Some("finalize") => Some(ObjectPart::Finalize),
            Some("ephemeralcontainers") => Some(ObjectPart::EphemeralContainers),
            Some("scale") => Some(ObjectPart::Scale),
            Some(_) => None,
        }
    }
}
