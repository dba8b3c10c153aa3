//! Messages that carry data for which the API has no field, each with its parser.
//!
//! The wording is upstream's, so the parsers also understand a kubelet or kube-apiserver.

pub mod kubelet;
mod missing;
pub mod rejection;
#[cfg(test)]
mod tests;
mod webhook;

pub use missing::{MissingKey, MissingObject, ReferenceKind};
pub use webhook::WebhookRejection;
