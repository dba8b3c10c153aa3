//! The subresources through which part of an object can be updated.

/// Which part of the object the path addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Main,
    Status,
    /// The decision about a certificate request: `status.conditions`.
    Approval,
    /// `spec.finalizers` of a namespace.
    Finalize,
    /// `spec.ephemeralContainers` of a Pod.
    EphemeralContainers,
}

impl Part {
    pub(crate) fn of(subresource: Option<&str>) -> Option<Self> {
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
