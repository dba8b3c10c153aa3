//! The subresources through which part of an object can be updated.

use piecework_api::{
    custom::ScalePaths,
    kinds::{self, Kind},
    workload,
};
use piecework_json::Value;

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

    /// Returns this part of `object` as clients and webhooks see it.
    pub(crate) fn to_body(self, kind: &Kind, object: &Value) -> Value {
        match find_scale_paths(kind) {
            _ if self != ObjectPart::Scale => object.clone(),
            Some(paths) => paths.to_scale(object),
            None => workload::to_scale(object),
        }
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

/// Returns where a custom kind keeps the fields of its Scale.
pub(crate) fn find_scale_paths(kind: &Kind) -> Option<&ScalePaths> {
    kind.custom()?.scale.as_ref()
}

/// Returns `object` with the replicas and preconditions of `scale`.
pub(crate) fn with_scale(kind: &Kind, object: &Value, scale: &Value) -> Value {
    match find_scale_paths(kind) {
        Some(paths) => paths.with_scale(object, scale),
        None => workload::with_scale(object, scale),
    }
}
