//! What an expression needs to know of the schema of a value.

use std::fmt::Debug;

use crate::schema::{ListType, value_type::SchemaType};

/// One node of a structural schema. Schemas hold expressions, so this module cannot name them.
pub(crate) trait SchemaNode: Debug + Send + Sync {
    /// Returns `None` if values of several types are allowed.
    fn value_type(&self) -> Option<SchemaType>;
    fn is_int_or_string(&self) -> bool;
    /// Returns the format of a string, which is empty if there is none.
    fn format(&self) -> &str;
    /// Returns whether the value has `apiVersion`, `kind` and `metadata`, even if undeclared.
    fn is_resource(&self) -> bool;
    fn list_type(&self) -> &ListType;
    fn has_properties(&self) -> bool;
    /// Returns the schema of a list's items.
    fn items(&self) -> Option<&dyn SchemaNode>;
    /// Returns the schema of a map's values.
    fn map_values(&self) -> Option<&dyn SchemaNode>;
    /// Returns the schema of a property or map entry, or `None` for an unknown field.
    fn field(&self, name: &str) -> Option<&dyn SchemaNode>;
}
