//! Structural schemas, which prune, default and validate custom objects
//! (spec/custom-resources.md 2).
//!
//! Pruning and defaulting take time linear in the size of their input and output. Validation can
//! visit a value many times, so it has a work budget.

mod apply_types;
mod constraints;
mod defaults;
mod embedded;
mod format_warnings;
mod keywords;
mod lists;
mod parse;
mod path;
mod prune;
mod report;
pub mod rules;
mod validate;

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

pub(super) use self::format_warnings::warn_unknown_formats;
use constraints::Constraints;
pub use keywords::check_status_root;
pub use parse::SchemaParser;
use piecework_json::{Text, Value};
pub use validate::Validation;

use self::rules::Rule;
use crate::{
    expression::SchemaNode,
    schema::{ListType, value_type::SchemaType},
    status::FieldError,
};

/// The fields that every resource has, whether or not its schema declares them.
const RESOURCE_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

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

impl SchemaNode for Schema {
    fn value_type(&self) -> Option<SchemaType> {
        self.value_type
    }

    fn is_int_or_string(&self) -> bool {
        self.int_or_string
    }

    fn format(&self) -> &str {
        &self.format
    }

    fn is_resource(&self) -> bool {
        self.is_resource
    }

    fn list_type(&self) -> &ListType {
        &self.list_type
    }

    fn has_properties(&self) -> bool {
        !self.properties.is_empty()
    }

    fn items(&self) -> Option<&dyn SchemaNode> {
        Some(self.items.as_deref()?)
    }

    fn map_values(&self) -> Option<&dyn SchemaNode> {
        Some(self.additional_properties.as_deref()?)
    }

    fn field(&self, name: &str) -> Option<&dyn SchemaNode> {
        Some(Schema::field(self, name)?)
    }
}
