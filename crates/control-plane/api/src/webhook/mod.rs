//! Admission webhooks: configurations, matching and reviews (spec/custom-resources.md 6).

mod client_config;
mod configuration;
mod empty_structs;
mod matching;
mod request;
mod response;
#[cfg(test)]
mod tests;

pub use client_config::{ClientConfig, ServiceReference};
pub(crate) use configuration::{
    apply_mutating_defaults, apply_validating_defaults, has_changed, validate,
};
pub use matching::{ConditionError, Phase, Webhook};
pub use request::{AdmissionRequest, GroupVersion, Operation};
pub use response::{AdmissionResponse, MAX_RESPONSE_BYTES, ResponseError};

/// The API group of webhook configurations.
pub const GROUP: &str = "admissionregistration.k8s.io";
/// The versions of AdmissionReview that the server can send.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
/// Maximum cost of compiling the match conditions of one configuration, which bounds the memory
/// that their patterns hold.
const MAX_COMPILE_COST: usize = 1_000_000;
/// The variables of a match condition.
const VARIABLES: [&str; 3] = ["object", "oldObject", "request"];
