//! JSON values whose copies share what neither has changed (ADR 0026): the form that objects have inside the API server.
//!
//! In: JSON text through serde, literals (`json!`), Rust values. Out: the same, with the names that `serde_json::Value` has for it.
//! Never: a change of one copy that another one shows; a parser or a printer of its own; knowledge of Kubernetes.
//!
//! To copy an object costs a counter, to change a field of the copy costs the maps on the way to it, and parts that two values share are
//! equal without a look.

mod comparison;
mod conversion;
mod literal;
mod map;
#[cfg(test)]
mod properties;
mod serialization;
mod value;

pub use conversion::ToValue;
pub use map::Map;
pub use serde_json::Number;
pub use serialization::{from_value, to_value};
pub use value::{Step, Value};

/// A name or a string. Up to 23 bytes take no allocation; longer ones are shared by their copies.
pub type Text = smol_str::SmolStr;
