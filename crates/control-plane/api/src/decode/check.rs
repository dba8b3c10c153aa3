//! Checks a value against its schema type.
//!
//! The checker drops nulls and unknown fields, normalizes scalars and stops at the first mismatch.
//! Recursion depth is bounded by the parser of the value.

use std::fmt::{self, Display, Formatter, Write};

use piecework_json::{Map, Value};

use super::{MAX_REPORTED_FIELDS, scalars};
use crate::schema::{Definition, DefinitionId, Field, Type};

/// Maximum number of nested objects. An object takes three bytes in a request but can grow to
/// kilobytes through defaults, managed fields and errors.
pub const MAX_OBJECTS: usize = 100_000;

/// Decodes the ObjectMeta of a custom object, and returns it with the paths of its unknown fields.
pub(crate) fn decode_metadata(
    value: Value,
    keeps_empty: bool,
) -> Result<(Value, Vec<String>), String> {
    let mut checker = Checker::new(crate::schema::object_meta(), keeps_empty);
    Ok((checker.check_object(value)?, checker.into_unknown()))
}

pub(super) struct Checker {
    root: &'static Definition,
    /// Path of the current value, such as `spec.containers[0].name`.
    path: String,
    unknown: Vec<String>,
    keeps_empty: bool,
    objects: usize,
}

impl Checker {
    /// Creates a checker. With `keeps_empty`, empty values that would be omitted are retained.
    pub(super) fn new(root: &'static Definition, keeps_empty: bool) -> Self {
        Checker { root, path: String::new(), unknown: Vec::new(), keeps_empty, objects: 0 }
    }

    pub(super) fn into_unknown(self) -> Vec<String> {
        self.unknown
    }

    pub(super) fn check_object(&mut self, value: Value) -> Result<Value, String> {
        match value {
            Value::Object(map) => {
                self.check_fields(self.root, map).map_err(|error| error.to_string())
            }
            other => Err(format!(
                "json: cannot unmarshal {} into Go value of type {}",
                scalars::json_kind(&other),
                self.root.type_name()
            )),
        }
    }

    /// Checks a map in place, because rebuilding it would cost as much as the checks.
    fn check_fields(
        &mut self,
        definition: &'static Definition,
        mut map: Map,
    ) -> Result<Value, CheckError> {
        self.objects += 1;
        if self.objects > MAX_OBJECTS {
            return Err(CheckError::Message(format!(
                "{}: more than {MAX_OBJECTS} nested objects",
                self.path
            )));
        }
        let mut first_error = None;
        map.retain(|name, value| {
            if first_error.is_some() {
                return false;
            }
            let field = definition.field(name);
            if field.is_some_and(|field| self.accept_if_normalized(field, value)) {
                return true;
            }
            let length = self.enter(name);
            let keep = match field {
                Some(field) => {
                    match self.check_value(definition, &field.field_type, value.take()) {
                        Ok(Some(checked)) if self.keeps_empty || !field.omits(&checked) => {
                            *value = checked;
                            true
                        }
                        Ok(_) => false,
                        Err(mut error) => {
                            error.push_field(name);
                            first_error = Some(error);
                            false
                        }
                    }
                }
                None => {
                    if self.unknown.len() < MAX_REPORTED_FIELDS {
                        self.unknown.push(self.path.clone());
                    }
                    false
                }
            };
            self.path.truncate(length);
            keep
        });
        first_error.map_or(Ok(Value::Object(map)), Err)
    }

    /// Fast path: accepts a value that is already normalized, so it stays shared with the stored
    /// object.
    fn accept_if_normalized(&mut self, field: &Field, value: &Value) -> bool {
        let objects =
            if field.omits(value) { None } else { count_if_normalized(&field.field_type, value) };
        let objects = objects.filter(|count| self.objects + count <= MAX_OBJECTS);
        self.objects += objects.unwrap_or(0);
        objects.is_some()
    }

    /// Checks one value and returns `None` for null. `parent` is the enclosing type, which error
    /// messages name.
    fn check_value(
        &mut self,
        parent: &'static Definition,
        expected: &Type,
        value: Value,
    ) -> Result<Option<Value>, CheckError> {
        if value.is_null() {
            return Ok(None);
        }
        match (expected, value) {
            (Type::Object(id), Value::Object(map)) => self.check_fields(id.get(), map).map(Some),
            (Type::Union(id), value) => {
                let Some(field) = id.get().select_alternative(&value) else {
                    return Err(mismatch_error(parent, scalars::json_kind(&value), expected));
                };
                // Upstream reports no unknown fields here, so published schemas can contain them.
                let reported = self.unknown.len();
                let checked = self.check_value(parent, &field.field_type, value);
                self.unknown.truncate(reported);
                checked
            }
            (Type::List(element), Value::Array(mut list)) => {
                for (index, item) in list.iter_mut().enumerate() {
                    let length = self.path.len();
                    let _ = write!(self.path, "[{index}]");
                    *item = self
                        .check_value(parent, element, item.take())?
                        .unwrap_or_else(|| zero_value(element));
                    self.path.truncate(length);
                }
                Ok(Some(Value::Array(list)))
            }
            (Type::Map(element), Value::Object(mut map)) => {
                for (key, item) in map.iter_mut() {
                    let length = self.enter(key);
                    *item = self
                        .check_value(parent, element, item.take())?
                        .unwrap_or_else(|| zero_value(element));
                    self.path.truncate(length);
                }
                // Drop zero times, because typed clients cannot decode null entries.
                if **element == Type::Time {
                    map.retain(|_, time| !time.is_null());
                }
                Ok(Some(Value::Object(map)))
            }
            (Type::Object(_) | Type::List(_) | Type::Map(_), other) => {
                Err(mismatch_error(parent, scalars::json_kind(&other), expected))
            }
            (scalar, value) => scalars::check(scalar, value).map_err(|error| match error {
                scalars::ScalarError::Mismatch(found) => mismatch_error(parent, &found, scalar),
                scalars::ScalarError::Malformed(reason) => {
                    CheckError::Message(format!("{}: {reason}", self.path))
                }
            }),
        }
    }

    /// Appends a name to the path and returns the previous length.
    fn enter(&mut self, name: &str) -> usize {
        let length = self.path.len();
        if length > 0 {
            self.path.push('.');
        }
        self.path.push_str(name);
        length
    }
}

/// Counts the objects in a value, or returns `None` if the value is not already normalized.
fn count_if_normalized(expected: &Type, value: &Value) -> Option<usize> {
    match (expected, value) {
        (_, Value::Null) => None,
        (Type::Object(id), Value::Object(map)) => {
            map.iter().try_fold(1, |objects, (name, value)| {
                let field = id.get().field(name).filter(|field| !field.omits(value))?;
                Some(objects + count_if_normalized(&field.field_type, value)?)
            })
        }
        (Type::Union(id), value) => {
            count_if_normalized(&id.get().select_alternative(value)?.field_type, value)
        }
        (Type::List(element), Value::Array(list)) => {
            list.iter().map(|item| count_if_normalized(element, item)).sum()
        }
        (Type::Map(element), Value::Object(map)) => {
            map.values().map(|item| count_if_normalized(element, item)).sum()
        }
        _ => scalars::is_normalized(expected, value).then_some(0),
    }
}

/// A schema check failure.
enum CheckError {
    /// A type mismatch in upstream's wording, which users and programs match on. The path omits
    /// indices and map keys.
    Type {
        found: String,
        parent: String,
        expected: String,
        fields: Vec<String>,
    },
    Message(String),
}

impl CheckError {
    /// Records an enclosing field as the error propagates to the root.
    fn push_field(&mut self, name: &str) {
        if let CheckError::Type { fields, .. } = self {
            fields.push(name.to_owned());
        }
    }
}

impl Display for CheckError {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        match self {
            CheckError::Type { found, parent, expected, fields } => {
                let path: Vec<&str> = fields.iter().rev().map(String::as_str).collect();
                write!(
                    formatter,
                    "json: cannot unmarshal {found} into Go struct field {parent}.{} of type \
                     {expected}",
                    path.join(".")
                )
            }
            CheckError::Message(text) => formatter.write_str(text),
        }
    }
}

fn mismatch_error(parent: &Definition, found: &str, expected: &Type) -> CheckError {
    CheckError::Type {
        found: found.to_owned(),
        parent: parent.short_name().to_owned(),
        expected: format_go_type(expected),
        fields: Vec::new(),
    }
}

/// Returns the value that replaces a null list or map element.
fn zero_value(element: &Type) -> Value {
    match element {
        Type::String | Type::Bytes => Value::from(""),
        Type::Quantity => Value::from("0"),
        Type::Int32 | Type::Int64 | Type::Double | Type::IntOrString => 0.into(),
        Type::Bool => Value::Bool(false),
        Type::Object(_) | Type::Union(_) | Type::Map(_) => Value::Object(Map::new()),
        Type::List(_) => Value::Array(Vec::new()),
        Type::Time | Type::MicroTime | Type::Any | Type::Json => Value::Null,
    }
}

fn format_go_type(expected: &Type) -> String {
    let name = |id: &DefinitionId| id.get().type_name();
    match expected {
        Type::String => "string".to_owned(),
        Type::Int32 => "int32".to_owned(),
        Type::Int64 => "int64".to_owned(),
        Type::Double => "float64".to_owned(),
        Type::Bool => "bool".to_owned(),
        Type::Bytes => "[]uint8".to_owned(),
        Type::Time => "v1.Time".to_owned(),
        Type::MicroTime => "v1.MicroTime".to_owned(),
        Type::Quantity => "resource.Quantity".to_owned(),
        Type::IntOrString => "intstr.IntOrString".to_owned(),
        Type::Any | Type::Json => "interface {}".to_owned(),
        Type::Object(id) | Type::Union(id) => name(id),
        Type::List(element) => format!("[]{}", format_go_type(element)),
        Type::Map(element) => format!("map[string]{}", format_go_type(element)),
    }
}
