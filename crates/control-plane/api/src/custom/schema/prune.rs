//! Drops the unknown fields and nulls of an object, and normalizes its metadata and numbers.

use piecework_json::{Map, Value};

use super::{
    RESOURCE_FIELDS, Schema,
    path::{FieldPath, ROOT},
};
use crate::{
    InvalidValue,
    decode::{self, MAX_OBJECTS, MAX_REPORTED_FIELDS},
    status::FieldError,
};

/// Maximum nesting of a custom object. Its managed fields are one level deeper, and must decode as
/// free-form JSON.
const MAX_OBJECT_DEPTH: usize = 64;

impl Schema {
    /// Drops unknown fields and returns their paths. Also drops null fields that are neither
    /// `nullable` nor have a default, decodes metadata, and turns `1.0` into `1`.
    ///
    /// # Errors
    ///
    /// Returns the reason for a 400 status if metadata is malformed, or if the object is nested too
    /// deeply or contains too many objects. The rest of it is pruned even then.
    pub fn prune(&self, object: &mut Value) -> Result<Vec<String>, InvalidValue> {
        Pruner::default().run(self, object).map_err(InvalidValue::new)
    }

    /// Like [`Schema::prune`], but keeps nulls and empty metadata fields, which an applier owns.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Schema::prune`].
    pub fn prune_apply_configuration(
        &self,
        object: &mut Value,
    ) -> Result<Vec<String>, InvalidValue> {
        Pruner { keeps_empty: true, ..Pruner::default() }
            .run(self, object)
            .map_err(InvalidValue::new)
    }
}

/// Checks the depth and the number of objects outside `metadata`.
pub(super) fn check_size(object: &Value) -> Result<(), String> {
    fn count_objects(value: &Value, levels: usize) -> Option<usize> {
        let add = |sum: usize, child| Some(sum + count_objects(child, levels.checked_sub(1)?)?);
        match value {
            Value::Array(list) => list.iter().try_fold(0, add),
            Value::Object(map) => map.values().try_fold(1, add),
            _ => Some(0),
        }
    }
    let fields = object.as_object().into_iter().flatten();
    let objects: Option<usize> = fields
        .filter(|(name, _)| name.as_str() != "metadata")
        .map(|(_, value)| count_objects(value, MAX_OBJECT_DEPTH - 1))
        .sum();
    match objects {
        Some(0..=MAX_OBJECTS) => Ok(()),
        Some(_) => Err(format!("more than {MAX_OBJECTS} nested objects")),
        None => Err(format!("more than {MAX_OBJECT_DEPTH} levels of nesting")),
    }
}

#[derive(Default)]
struct Pruner {
    keeps_empty: bool,
    unknown: Vec<String>,
    first_error: Option<String>,
}

impl Pruner {
    fn run(mut self, schema: &Schema, object: &mut Value) -> Result<Vec<String>, String> {
        self.prune(schema, object, ROOT, false);
        check_size(object)?;
        self.first_error.map_or(Ok(self.unknown), Err)
    }

    /// `preserves` is true for the items of a list that preserves unknown fields.
    fn prune(&mut self, schema: &Schema, value: &mut Value, path: FieldPath<'_>, preserves: bool) {
        let preserves = preserves || schema.preserves_unknown_fields;
        match value {
            Value::Object(map) => self.prune_fields(schema, map, path, preserves),
            Value::Array(list) => {
                let untyped = Schema::default();
                let items = schema.items.as_deref().unwrap_or(&untyped);
                for (index, item) in list.iter_mut().enumerate() {
                    self.prune(items, item, path.item(index), preserves);
                }
            }
            scalar => decode::normalize_integers(scalar),
        }
    }

    fn prune_fields(
        &mut self,
        schema: &Schema,
        map: &mut Map,
        path: FieldPath<'_>,
        preserves: bool,
    ) {
        if schema.is_resource
            && let Err(error) = self.decode_resource_fields(map, path)
        {
            let message = if path.is_empty() { error.detail } else { error.to_string() };
            self.first_error.get_or_insert(message);
        }
        map.retain(|name, value| {
            match schema.field(name) {
                _ if schema.is_resource && RESOURCE_FIELDS.contains(&name.as_str()) => {}
                Some(field) if value.is_null() => {
                    return self.keeps_empty || field.nullable || field.default.is_some();
                }
                Some(field) => self.prune(field, value, path.field(name), false),
                None if preserves => decode::normalize_integers(value),
                None => {
                    self.record_unknown(path.field(name));
                    return false;
                }
            }
            true
        });
    }

    fn decode_resource_fields(
        &mut self,
        map: &mut Map,
        path: FieldPath<'_>,
    ) -> Result<(), FieldError> {
        if self.first_error.is_some() {
            return Ok(());
        }
        for name in RESOURCE_FIELDS {
            let Some(value) = map.get_mut(name) else { continue };
            let field = path.field(name);
            if value.is_null() {
                map.remove(name);
            } else if name == "metadata" {
                let (metadata, unknown) =
                    decode::decode_metadata(value.clone(), self.keeps_empty && path.is_empty())
                        .map_err(|reason| FieldError::invalid(field, value.clone(), reason))?;
                *value = metadata;
                unknown.iter().for_each(|name| self.record_unknown(field.field(name)));
            } else if !value.is_string() {
                return Err(FieldError::invalid(field, value.clone(), "must be a string"));
            }
        }
        Ok(())
    }

    fn record_unknown(&mut self, path: FieldPath<'_>) {
        if self.unknown.len() < MAX_REPORTED_FIELDS {
            self.unknown.push(path.into());
        }
    }
}
