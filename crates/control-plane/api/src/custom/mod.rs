//! CustomResourceDefinitions and the behaviour of the objects that they define
//! (spec/custom-resources.md).

pub mod columns;
mod conversion;
pub mod conversion_review;
mod definition;
pub(crate) mod lifecycle;
mod names;
mod scale;
pub mod schema;
mod selectable_fields;
pub(crate) mod validation;
mod version;

pub use conversion::Conversion;
pub use definition::{CustomDefinition, compare_versions};
pub use lifecycle::{CLEANUP_FINALIZER, is_established, mark_terminating};
pub use names::{Names, accept_names, has_pending_names};
pub use scale::ScalePaths;
pub use version::CustomVersion;

/// The API group of CustomResourceDefinitions.
pub const GROUP: &str = "apiextensions.k8s.io";

#[cfg(test)]
mod definition_tests;
