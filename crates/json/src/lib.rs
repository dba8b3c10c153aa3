//! JSON values whose copies share what neither has changed (ADR 0026): the form that objects have inside the API server.
//!
//! In: JSON text, literals (`json!`), Rust values. Out: the same, with the names that `serde_json::Value` has for it.
//! Never: a change of one copy that another one shows; another text or value than `serde_json` has (ADR 0033);
//! knowledge of Kubernetes.
//!
//! To copy an object costs a counter, to change a field of the copy costs the maps on the way to it, and parts that two values share are
//! equal without a look.

mod brackets;
mod comparison;
mod conversion;
mod excerpt;
mod field_list;
mod literal;
mod map;
#[cfg(test)]
mod properties;
mod reading;
mod scanner;
mod serialization;
mod value;
mod writing;

pub use conversion::ToValue;
pub use excerpt::{Excerpt, fields_of};
pub use map::Map;
pub use reading::{from_slice, from_usual};
pub use serde_json::Number;
pub use serialization::{from_value, to_value};
pub use value::{Step, Value};
pub use writing::write_object;

/// A name or a string. Up to 23 bytes take no allocation; longer ones are shared by their copies.
pub type Text = smol_str::SmolStr;
