//! Admission webhooks: matching and reviews (spec/custom-resources.md 6).

mod empty_structs;
mod matching;
mod request;
mod response;
#[cfg(test)]
mod tests;

pub use matching::{ConditionError, Phase, Webhook};
pub use request::{AdmissionRequest, GroupVersion, Operation};
pub use response::{AdmissionResponse, MAX_RESPONSE_BYTES, ResponseError};
