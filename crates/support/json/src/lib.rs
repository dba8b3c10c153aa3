//! Copy-on-write JSON values, the API server's in-memory form of objects (ADR 0026).
//!
//! Cloning an object increments a reference count, and changing a field copies only the maps on the
//! path to it. All parsing and printing is done by `serde_json`.
//!
//! - [`Value`], [`Map`] and [`json!`] mirror their `serde_json` counterparts.
//! - [`from_slice`], [`from_value`] and [`to_value`] convert from text and Rust types.
//! - [`Projection`] and [`iter_raw_fields`] extract parts of a document without building the rest.
//!
//! ```
//! use piecework_json::json;
//!
//! let original = json!({"spec": {"parallelism": 2}, "status": {"active": 0}});
//! let mut copy = original.clone();
//! copy["status"]["active"] = json!(2);
//! assert_eq!(original["status"], json!({"active": 0}));
//! assert_eq!(original["spec"], copy["spec"]);
//! ```

mod comparison;
mod conversion;
mod de;
mod field_list;
mod macros;
mod map;
mod projection;
mod ser;
#[cfg(test)]
mod tests;
mod value;

pub use conversion::ToValue;
pub use de::{from_slice, from_slice_strict, from_value};
pub use map::Map;
pub use projection::{Projection, iter_raw_fields};
pub use ser::{to_value, write_object};
pub use serde_json::Number;
pub use value::{Value, ValueIndex};

/// A key or string value. Up to 23 bytes are stored inline, and longer strings are
/// reference-counted.
pub type Text = smol_str::SmolStr;
