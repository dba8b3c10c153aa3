//! The subresources through which part of an object can be updated.

/// The part of the object that a path addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Main,
    Status,
    /// The `status.conditions` of a CertificateSigningRequest.
    Approval,
    /// `spec.finalizers` of a namespace.
    Finalize,
    /// `spec.ephemeralContainers` of a Pod.
    EphemeralContainers,
}

impl Part {
    pub(crate) fn from_subresource(subresource: Option<&str>) -> Option<Self> {
        match subresource {
            None => Some(Part::Main),
            Some("status") => Some(Part::Status),
            Some("approval") => Some(Part::Approval),
            Some("finalize") => Some(Part::Finalize),
            Some("ephemeralcontainers") => Some(Part::EphemeralContainers),
            Some(_) => None,
        }
    }
}
