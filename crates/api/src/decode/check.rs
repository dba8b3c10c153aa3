//! A value against a type of the schema.
//!
//! In: a value of any shape. Out: the value with only declared fields, normalised scalars and no nulls, and the paths of unknown fields; or
//! the first mismatch with its path. Never: deeper recursion than the schema has.

use std::fmt::{self, Display, Formatter, Write};

use piecework_json::{Map, Value};

use super::{MAXIMUM_REPORTED_FIELDS, scalars};
use crate::schema::{Definition, DefinitionId, Field, Type};

/// The most objects within one. Three bytes of a body make one, and defaults, owners and faults make kilobytes of each.
pub const MAXIMUM_OBJECTS: usize = 100_000;

pub(super) struct Checker {
    root: &'static Definition,
    /// The path of the value at hand: names with dots before them, indices in brackets.
    path: String,
    unknown: Vec<String>,
    keeps_empty: bool,
    objects: usize,
}

impl Checker {
    /// `keeps_empty`: values that say nothing stay (`Field::says_nothing`).
    pub(super) fn new(root: &'static Definition, keeps_empty: bool) -> Self {
        Checker { root, path: String::new(), unknown: Vec::new(), keeps_empty, objects: 0 }
    }

    pub(super) fn into_unknown(self) -> Vec<String> {
        self.unknown
    }

    pub(super) fn object(&mut self, value: Value) -> Result<Value, String> {
        match value {
            Value::Object(map) => self.fields(self.root, map).map_err(|misfit| misfit.to_string()),
            other => Err(format!("json: cannot unmarshal {} into Go value of type {}", scalars::json_kind(&other), self.root.type_name())),
        }
    }

    /// In place: to build the map anew would cost as much as the checks.
    fn fields(&mut self, definition: &'static Definition, mut map: Map) -> Result<Value, Misfit> {
        self.objects += 1;
        if self.objects > MAXIMUM_OBJECTS {
            return Err(Misfit::Text(format!("{}: more than {MAXIMUM_OBJECTS} objects in one", self.path)));
        }
        let mut fault = None;
        map.retain(|name, value| {
            if fault.is_some() {
                return false;
            }
            let field = definition.field(name);
            if field.is_some_and(|field| self.passes(field, value)) {
                return true;
            }
            let length = self.enter(name);
            let kept = match field {
                Some(field) => match self.value(definition, &field.field_type, value.take()) {
                    Ok(Some(checked)) if self.keeps_empty || !field.says_nothing(&checked) => {
                        *value = checked;
                        true
                    }
                    Ok(_) => false,
                    Err(mut misfit) => {
                        misfit.is_below(name);
                        fault = Some(misfit);
                        false
                    }
                },
                None => {
                    if self.unknown.len() < MAXIMUM_REPORTED_FIELDS {
                        self.unknown.push(self.path.clone());
                    }
                    false
                }
            };
            self.path.truncate(length);
            kept
        });
        fault.map_or(Ok(Value::Object(map)), Err)
    }

    /// Whether there is nothing to change and nothing to say, as nearly always. Then the value stays shared with the stored one.
    fn passes(&mut self, field: &Field, value: &Value) -> bool {
        let objects = if field.says_nothing(value) { None } else { objects_if_normal(&field.field_type, value) };
        let objects = objects.filter(|more| self.objects + more <= MAXIMUM_OBJECTS);
        self.objects += objects.unwrap_or(0);
        objects.is_some()
    }

    /// `parent` is the object that the path's field belongs to: messages name it. None stands for null.
    fn value(&mut self, parent: &'static Definition, expected: &Type, value: Value) -> Result<Option<Value>, Misfit> {
        if value.is_null() {
            return Ok(None);
        }
        match (expected, value) {
            (Type::Object(id), Value::Object(map)) => self.fields(id.get(), map).map(Some),
            (Type::List(element), Value::Array(mut list)) => {
                for (index, item) in list.iter_mut().enumerate() {
                    let length = self.path.len();
                    let _ = write!(self.path, "[{index}]");
                    *item = self.value(parent, element, item.take())?.unwrap_or_else(|| empty(element));
                    self.path.truncate(length);
                }
                Ok(Some(Value::Array(list)))
            }
            (Type::Map(element), Value::Object(mut map)) => {
                for (key, item) in map.iter_mut() {
                    let length = self.enter(key);
                    *item = self.value(parent, element, item.take())?.unwrap_or_else(|| empty(element));
                    self.path.truncate(length);
                }
                // "No time" is no entry: typed clients cannot read it.
                if **element == Type::Time {
                    map.retain(|_, time| !time.is_null());
                }
                Ok(Some(Value::Object(map)))
            }
            (Type::Object(_) | Type::List(_) | Type::Map(_), other) => Err(mismatch(parent, scalars::json_kind(&other), expected)),
            (scalar, value) => scalars::check(scalar, value).map_err(|fault| match fault {
                scalars::Fault::Mismatch(found) => mismatch(parent, &found, scalar),
                scalars::Fault::Malformed(why) => Misfit::Text(format!("{}: {why}", self.path)),
            }),
        }
    }

    /// Extends the path by a name; out: the length to cut it back to.
    fn enter(&mut self, name: &str) -> usize {
        let length = self.path.len();
        if length > 0 {
            self.path.push('.');
        }
        self.path.push_str(name);
        length
    }
}

/// How many objects a value has that is as the checker would leave it; None of any other.
fn objects_if_normal(expected: &Type, value: &Value) -> Option<usize> {
    match (expected, value) {
        (_, Value::Null) => None,
        (Type::Object(id), Value::Object(map)) => map.iter().try_fold(1, |objects, (name, value)| {
            let field = id.get().field(name).filter(|field| !field.says_nothing(value))?;
            Some(objects + objects_if_normal(&field.field_type, value)?)
        }),
        (Type::List(element), Value::Array(list)) => list.iter().map(|item| objects_if_normal(element, item)).sum(),
        (Type::Map(element), Value::Object(map)) => map.values().map(|item| objects_if_normal(element, item)).sum(),
        _ => scalars::is_normal(expected, value).then_some(0),
    }
}

/// Why a value does not fit.
enum Misfit {
    /// In upstream's words, which people search for, and programs look for: the path has only the names of fields, no indices and no keys.
    Type {
        found: String,
        parent: String,
        expected: String,
        fields: Vec<String>,
    },
    Text(String),
}

impl Misfit {
    /// On the way back to the root: the field that it was found in.
    fn is_below(&mut self, name: &str) {
        if let Misfit::Type { fields, .. } = self {
            fields.push(name.to_owned());
        }
    }
}

impl Display for Misfit {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Misfit::Type { found, parent, expected, fields } => {
                let path: Vec<&str> = fields.iter().rev().map(String::as_str).collect();
                write!(formatter, "json: cannot unmarshal {found} into Go struct field {parent}.{} of type {expected}", path.join("."))
            }
            Misfit::Text(text) => formatter.write_str(text),
        }
    }
}

fn mismatch(parent: &Definition, found: &str, expected: &Type) -> Misfit {
    Misfit::Type { found: found.to_owned(), parent: parent.short_name().to_owned(), expected: type_name(expected), fields: Vec::new() }
}

/// What a null element of a list or map stands for.
fn empty(element: &Type) -> Value {
    match element {
        Type::String | Type::Bytes => Value::from(""),
        Type::Quantity => Value::from("0"),
        Type::Int32 | Type::Int64 | Type::Double | Type::IntOrString => 0.into(),
        Type::Bool => Value::Bool(false),
        Type::Object(_) | Type::Map(_) => Value::Object(Map::new()),
        Type::List(_) => Value::Array(Vec::new()),
        Type::Time | Type::MicroTime | Type::Any => Value::Null,
    }
}

fn type_name(expected: &Type) -> String {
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
        Type::Any => "interface {}".to_owned(),
        Type::Object(id) => name(id),
        Type::List(element) => format!("[]{}", type_name(element)),
        Type::Map(element) => format!("map[string]{}", type_name(element)),
    }
}
