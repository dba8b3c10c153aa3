//! Checks shared by all kinds: object metadata, list sizes, field access and name formats.

pub mod counts;
pub mod fields;
pub mod formats;
pub mod list_limits;
pub mod metadata;
pub mod resource_names;
