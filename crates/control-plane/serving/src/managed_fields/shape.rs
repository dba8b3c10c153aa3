//! Derives from the schema whether a value is owned atomically or granularly (spec/api.md 6.9, last
//! column).

use piecework_api::{
    custom::schema::Schema,
    schema::{self, Definition, Field, ListType, Type, value_type::SchemaType},
};
use piecework_json::Value;

use super::path::PathElement;

/// The granularity at which a value is merged and owned.
#[derive(Debug, Clone, Copy)]
pub(super) enum MergeShape<'a> {
    /// Scalars, atomic lists, maps and objects: owned as a whole.
    Leaf,
    /// An object whose fields are owned one by one.
    Struct(&'static Definition),
    /// A map whose entries are owned one by one.
    Map(&'static Type),
    /// An object of a custom kind, whose declared and other fields are owned one by one.
    Custom(&'a Schema),
    /// A value without a schema. An object is a map, and anything else is a leaf.
    Deduced,
    /// A list whose items are identified by key fields.
    ListMap { element: ItemType<'a>, keys: &'a [String] },
    /// A list whose items are identified by value.
    Set,
}

/// The type of the items of an associative list.
#[derive(Debug, Clone, Copy)]
pub(super) enum ItemType<'a> {
    BuiltIn(&'static Type),
    Custom(&'a Schema),
}

impl<'a> ItemType<'a> {
    pub(super) fn shape(self) -> MergeShape<'a> {
        match self {
            ItemType::BuiltIn(item) => MergeShape::from_type(item),
            ItemType::Custom(item) => MergeShape::from_schema(item),
        }
    }
}

/// Defaults of optional key fields as `(definition, field, value)`, matching the published schema.
const KEY_DEFAULTS: &[(&str, &str, &str)] = &[
    ("io.k8s.api.core.v1.ContainerPort", "protocol", "TCP"),
    ("io.k8s.api.core.v1.ServicePort", "protocol", "TCP"),
    ("io.k8s.api.core.v1.LocalObjectReference", "name", ""),
];

impl<'a> MergeShape<'a> {
    pub(super) fn from_field(field: &'static Field) -> Self {
        if field.atomic_map {
            return MergeShape::Leaf;
        }
        match (&field.field_type, &field.list_type) {
            (Type::List(element), ListType::Map(keys)) => {
                MergeShape::ListMap { element: ItemType::BuiltIn(element), keys }
            }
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

    fn from_schema(node: &'a Schema) -> Self {
        match (node.value_type, &node.list_type, node.items.as_deref()) {
            (_, ListType::Map(keys), Some(item)) => {
                MergeShape::ListMap { element: ItemType::Custom(item), keys }
            }
            (_, ListType::Set, _) => MergeShape::Set,
            (None | Some(SchemaType::Object), ..) if !node.atomic_map => MergeShape::Custom(node),
            _ => MergeShape::Leaf,
        }
    }

    /// Returns true if the fields of an object with this shape are owned one by one.
    pub(super) fn has_members(self) -> bool {
        matches!(self, Self::Struct(_) | Self::Map(_) | Self::Custom(_) | Self::Deduced)
    }

    /// Returns true if `name` is a declared field, as opposed to a map entry.
    pub(super) fn declares(self, name: &str) -> bool {
        match self {
            MergeShape::Struct(definition) => definition.field(name).is_some(),
            MergeShape::Custom(node) => {
                node.properties.contains_key(name) || (node.is_resource && name == "metadata")
            }
            _ => false,
        }
    }

    /// Returns the shape of the child at `element`.
    pub(super) fn child(self, element: &PathElement) -> Self {
        match (self, element) {
            (_, PathElement::Field(name)) => self.member(name).unwrap_or(MergeShape::Leaf),
            (MergeShape::ListMap { element, .. }, PathElement::Key(_)) => element.shape(),
            _ => MergeShape::Leaf,
        }
    }

    /// Returns true if the field may be null.
    pub(super) fn allows_null(self, name: &str) -> bool {
        let MergeShape::Custom(node) = self else { return false };
        node.field(name).is_some_and(|field| field.nullable)
    }

    /// Returns true if the field is omitted when it is an empty list or map.
    pub(super) fn drops_empty(self, name: &str) -> bool {
        let MergeShape::Struct(definition) = self else { return false };
        definition.field(name).is_some_and(|field| {
            !field.required && matches!(field.field_type, Type::List(_) | Type::Map(_))
        })
    }

    /// Returns the shape of a field or map entry, or `None` if the schema has no such field.
    pub(super) fn member(self, name: &str) -> Option<Self> {
        match self {
            MergeShape::Struct(definition) => definition.field(name).map(MergeShape::from_field),
            MergeShape::Map(element) => Some(MergeShape::from_type(element)),
            MergeShape::Custom(node) if node.is_resource && name == "metadata" => {
                Some(MergeShape::Struct(schema::object_meta()))
            }
            MergeShape::Custom(node) => {
                Some(node.field(name).map_or(MergeShape::Deduced, MergeShape::from_schema))
            }
            MergeShape::Deduced => Some(MergeShape::Deduced),
            _ => None,
        }
    }
}

/// Returns an item's key field or its default, or `None` if it has neither.
pub(super) fn key_value(element: ItemType<'_>, item: &Value, key: &str) -> Option<Value> {
    if let Some(value) = item.get(key).filter(|value| !value.is_null()) {
        return Some(value.clone());
    }
    let id = match element {
        ItemType::BuiltIn(Type::Object(id)) => id,
        ItemType::Custom(node) if item.is_object() => return node.field(key)?.default.clone(),
        _ => return None,
    };
    let default = KEY_DEFAULTS
        .iter()
        .find(|(definition, field, _)| *definition == id.get().name && *field == key);
    default.map(|(.., value)| Value::from(*value))
}

/// Returns the path element that identifies an associative list item. Missing key fields count as
/// null.
pub(super) fn item_key(element: ItemType<'_>, keys: &[String], item: &Value) -> PathElement {
    PathElement::key(
        keys.iter().map(|key| (key.as_str(), key_value(element, item, key).unwrap_or_default())),
    )
}
