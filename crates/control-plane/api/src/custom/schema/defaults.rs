//! Applies the defaults of a schema.
//!
//! Defaults within lists multiply, so their size is measured before any is applied.

use piecework_json::{Text, Value};

use super::Schema;

/// Maximum size of the JSON that defaults add to one object.
pub(super) const MAX_DEFAULTED_BYTES: usize = 1024 * 1024;

/// Facts about a node's defaults that spare each object a scan of all properties.
#[derive(Debug, Default)]
pub(super) struct DefaultIndex {
    /// The size of the node's default, including the defaults within it.
    own_bytes: usize,
    /// The properties that have a default.
    properties: Vec<Text>,
    /// The size that those properties add to an empty object.
    property_bytes: usize,
}

impl Schema {
    /// Fills in absent fields, and nulls that are not `nullable`. If that would add more than
    /// 1 MiB, the object is left unchanged and fails validation.
    pub fn apply_defaults(&self, object: &mut Value) {
        if (1..=MAX_DEFAULTED_BYTES).contains(&self.measure_defaults(object)) {
            self.insert_defaults(object);
        }
    }

    /// Builds the node's index from those of its children.
    pub(super) fn index_defaults(&mut self) {
        for (name, property) in self.properties.iter().filter(|(_, node)| node.default.is_some()) {
            self.default_index.properties.push(name.clone());
            self.default_index.property_bytes += property.measure_as_property(name);
        }
        if let Some(default) = &self.default {
            let bytes = default.to_string().len() + self.measure_defaults(default);
            // The cap keeps sums of sizes from overflowing.
            self.default_index.own_bytes = bytes.min(MAX_DEFAULTED_BYTES + 1);
        }
    }

    fn measure_as_property(&self, name: &str) -> usize {
        match self.default_index.own_bytes {
            0 => 0,
            bytes => name.len() + r#""":,"#.len() + bytes,
        }
    }

    /// Returns the number of bytes that defaults would add to a value.
    pub(super) fn measure_defaults(&self, value: &Value) -> usize {
        match (value, &self.items) {
            (Value::Null, _) if !self.nullable => self.default_index.own_bytes,
            (Value::Array(list), Some(items)) => {
                list.iter().map(|item| items.measure_defaults(item)).sum()
            }
            (Value::Object(map), _) => {
                let mut bytes = self.default_index.property_bytes;
                for (name, value) in map {
                    bytes -=
                        self.properties.get(name).map_or(0, |node| node.measure_as_property(name));
                    bytes += self.field(name).map_or(0, |node| node.measure_defaults(value));
                }
                bytes
            }
            _ => 0,
        }
    }

    fn insert_defaults(&self, value: &mut Value) {
        if value.is_null() && !self.nullable {
            *value = self.default.clone().unwrap_or_default();
        }
        match (value, &self.items) {
            (Value::Array(list), Some(items)) => {
                list.iter_mut().for_each(|item| items.insert_defaults(item));
            }
            (Value::Object(map), _) => {
                for name in &self.default_index.properties {
                    let default = || self.properties[name].default.clone().unwrap_or_default();
                    map.get_or_insert_with(name.clone(), default);
                }
                for (name, value) in map.iter_mut() {
                    if let Some(field) = self.field(name) {
                        field.insert_defaults(value);
                    }
                }
            }
            _ => {}
        }
    }
}
