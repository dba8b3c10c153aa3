//! Derives from the schema whether a value is owned atomically or granularly (spec/api.md 6.9, last
//! column).

use piecework_json::Value;

use super::path::PathElement;
use crate::schema::{Definition, Field, ListType, Type};

/// The granularity at which a value is merged and owned.
#[derive(Debug, Clone, Copy)]
pub(super) enum MergeShape {
    /// Scalars, atomic lists, maps and objects: owned as a whole.
    Leaf,
    /// An object whose fields are owned one by one.
    Struct(&'static Definition),
    /// A map whose entries are owned one by one.
    Map(&'static Type),
    /// A list whose items are identified by key fields.
    ListMap { element: &'static Type, keys: &'static [String] },
    /// A list whose items are identified by value.
    Set,
}

/// Defaults of optional key fields as `(definition, field, value)`, matching the published schema.
const KEY_DEFAULTS: &[(&str, &str, &str)] = &[
    ("io.k8s.api.core.v1.ContainerPort", "protocol", "TCP"),
    ("io.k8s.api.core.v1.ServicePort", "protocol", "TCP"),
    ("io.k8s.api.core.v1.LocalObjectReference", "name", ""),
];

impl MergeShape {
    pub(super) fn from_field(field: &'static Field) -> Self {
        if field.atomic_map {
            return MergeShape::Leaf;
        }
        match (&field.field_type, &field.list_type) {
            (Type::List(element), ListType::Map(keys)) => MergeShape::ListMap { element, keys },
            (Type::List(_), ListType::Set) => MergeShape::Set,
            (other, _) => MergeShape::from_type(other),
        }
    }

    pub(super) fn from_type(value_type: &'static Type) -> Self {
        match value_type {
            Type::Object(id) if !id.get().atomic => MergeShape::Struct(id.get()),
            Type::Map(element) => MergeShape::Map(element),
            _ => MergeShape::Leaf,
        }
    }

    /// Returns the shape of the child at `element`.
    pub(super) fn child(self, element: &PathElement) -> MergeShape {
        match (self, element) {
            (MergeShape::Struct(_) | MergeShape::Map(_), PathElement::Field(name)) => {
                self.member(name).unwrap_or(MergeShape::Leaf)
            }
            (MergeShape::ListMap { element, .. }, PathElement::Key(_)) => {
                MergeShape::from_type(element)
            }
            _ => MergeShape::Leaf,
        }
    }

    /// Returns true if the field is omitted when it is an empty list or map.
    pub(super) fn drops_empty(self, name: &str) -> bool {
        let MergeShape::Struct(definition) = self else { return false };
        definition.field(name).is_some_and(|field| {
            !field.required && matches!(field.field_type, Type::List(_) | Type::Map(_))
        })
    }

    /// Returns the shape of a field or map entry, or `None` if the schema has no such field.
    pub(super) fn member(self, name: &str) -> Option<MergeShape> {
        match self {
            MergeShape::Struct(definition) => definition.field(name).map(MergeShape::from_field),
            MergeShape::Map(element) => Some(MergeShape::from_type(element)),
            _ => None,
        }
    }
}

/// Returns an item's key field or its default, or `None` if it has neither.
pub(super) fn key_value(element: &'static Type, item: &Value, key: &str) -> Option<Value> {
    if let Some(value) = item.get(key).filter(|value| !value.is_null()) {
        return Some(value.clone());
    }
    let Type::Object(id) = element else { return None };
    let default = KEY_DEFAULTS
        .iter()
        .find(|(definition, field, _)| *definition == id.get().name && *field == key);
    default.map(|(.., value)| Value::from(*value))
}

/// Returns the path element that identifies an associative list item. Missing key fields count as
/// null.
pub(super) fn item_key(
    element: &'static Type,
    keys: &'static [String],
    item: &Value,
) -> PathElement {
    PathElement::key(
        keys.iter().map(|key| (key.as_str(), key_value(element, item, key).unwrap_or_default())),
    )
}
