//! The subresources through which part of an object can be updated.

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
}

impl ObjectPart {
    pub(crate) fn from_subresource(subresource: Option<&str>) -> Option<Self> {
        match subresource {
            None => Some(ObjectPart::Main),
            Some("status") => Some(ObjectPart::Status),
            Some("approval") => Some(ObjectPart::Approval),
            Some("finalize") => Some(ObjectPart::Finalize),
            Some("ephemeralcontainers") => Some(ObjectPart::EphemeralContainers),
            Some(_) => None,
        }
    }
}
