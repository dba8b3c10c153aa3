//! Defaults and validates the configurations of admission webhooks (spec/custom-resources.md 6).

mod client_config;
mod configuration;
#[cfg(test)]
mod tests;

pub use client_config::{ClientConfig, ServiceReference};
pub(crate) use configuration::{
    apply_mutating_defaults, apply_validating_defaults, has_changed, validate,
};

/// The API group of webhook configurations.
pub const GROUP: &str = "admissionregistration.k8s.io";
/// The versions of AdmissionReview that the server can send.
pub const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
/// Maximum cost of compiling the match conditions of one configuration, which bounds the memory
/// that their patterns hold.
pub const MAX_COMPILE_COST: usize = 1_000_000;
/// The variables of a match condition.
pub const VARIABLES: [&str; 3] = ["object", "oldObject", "request"];
