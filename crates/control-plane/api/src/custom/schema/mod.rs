//! Structural schemas, which prune, default and validate custom objects
//! (spec/custom-resources.md 2).
//!
//! Pruning and defaulting take time linear in the size of their input and output. Validation can
//! visit a value many times, so it has a work budget.

mod apply_types;
mod automaton;
mod constraints;
mod defaults;
mod embedded;
mod formats;
mod keywords;
mod lists;
mod parse;
mod path;
mod pattern;
mod prune;
mod report;
mod validate;

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use constraints::Constraints;
pub(super) use formats::warn_unknown_formats;
pub(crate) use formats::{find as find_format, is_uri, parse_duration};
pub use keywords::check_status_root;
pub use parse::SchemaParser;
pub(crate) use pattern::{MAX_COMPILED_PATTERN_BYTES, Pattern};
use piecework_json::{Text, Value};
pub use validate::Validation;

use super::rules::Rule;
use crate::{schema::ListType, status::FieldError};

/// The fields that every resource has, whether or not its schema declares them.
const RESOURCE_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// The value of the `type` keyword.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaType {
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

impl SchemaType {
    const ALL: [Self; 6] =
        [Self::Array, Self::Boolean, Self::Integer, Self::Number, Self::Object, Self::String];

    /// Returns the name that a schema uses, such as `object`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|candidate| candidate.as_str() == name)
    }

    /// Returns the narrowest type of a value, or `None` for null.
    fn from_value(value: &Value) -> Option<Self> {
        Some(match value {
            Value::Null => return None,
            Value::Bool(_) => Self::Boolean,
            Value::Number(number) if number.is_i64() => Self::Integer,
            Value::Number(_) => Self::Number,
            Value::String(_) => Self::String,
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        })
    }
}

/// One node of a structural schema. The root node describes a whole object.
#[derive(Debug, Default)]
pub struct Schema {
    /// `None` if values of several types are allowed.
    pub value_type: Option<SchemaType>,
    /// Empty if there is none.
    pub format: Text,
    pub nullable: bool,
    pub int_or_string: bool,
    pub preserves_unknown_fields: bool,
    /// True for the root and for embedded resources, which have `apiVersion`, `kind` and `metadata`
    /// even if `properties` omits them.
    pub is_resource: bool,
    pub properties: BTreeMap<Text, Arc<Schema>>,
    /// The schema of a map's values. A boolean in the source becomes a node without a type.
    pub additional_properties: Option<Arc<Schema>>,
    pub items: Option<Arc<Schema>>,
    pub list_type: ListType,
    /// `x-kubernetes-map-type: atomic`.
    pub atomic_map: bool,
    pub default: Option<Value>,
    default_index: defaults::DefaultIndex,
    /// Boxed, because most nodes have none.
    constraints: Option<Box<Constraints>>,
    rules: Vec<Rule>,
    /// True if this node or one below it has rules.
    has_rules: bool,
}

impl Schema {
    /// Parses one `openAPIV3Schema`. Use [`SchemaParser`] for the versions of a definition.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`SchemaParser::parse`].
    pub fn parse(source: &Value, path: &str) -> Result<Schema, Vec<FieldError>> {
        SchemaParser::default().parse(source, path)
    }

    /// Returns the schema of a property or map entry, or `None` for an unknown field.
    pub fn field(&self, name: &str) -> Option<&Schema> {
        self.properties.get(name).or(self.additional_properties.as_ref()).map(Arc::as_ref)
    }
}
