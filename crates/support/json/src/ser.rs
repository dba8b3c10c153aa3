//! Serialization of [`Value`]. The output is identical to that of `serde_json::Value`.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::{Map, Value};

/// Converts a serializable type to a [`Value`].
///
/// # Errors
/// Fails if the type has no JSON form, such as a map with non-string keys.
pub fn to_value(typed: impl Serialize) -> serde_json::Result<Value> {
    crate::from_slice(&serde_json::to_vec(&typed)?)
}

/// Appends an object with the given fields, in iteration order.
///
/// `write_value` must append exactly one JSON value, which may be already serialized text.
pub fn write_object<'a, V>(
    out: &mut Vec<u8>,
    fields: impl IntoIterator<Item = (&'a str, V)>,
    mut write_value: impl FnMut(&mut Vec<u8>, &str, V),
) {
    out.push(b'{');
    for (index, (name, value)) in fields.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        serde_json::to_writer(&mut *out, name).expect("writing a string to memory cannot fail");
        out.push(b':');
        write_value(out, name, value);
    }
    out.push(b'}');
}

impl Value {
    /// Appends the value as compact JSON.
    pub fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect("writing a value to memory cannot fail");
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Null => serializer.serialize_unit(),
            Value::Bool(boolean) => serializer.serialize_bool(*boolean),
            Value::Number(number) => number.serialize(serializer),
            Value::String(text) => serializer.serialize_str(text),
            Value::Array(list) => serializer.collect_seq(list),
            Value::Object(map) => map.serialize(serializer),
        }
    }
}

impl Serialize for Map {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

/// As JSON; indented with `{:#}`.
impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if formatter.alternate() {
            serde_json::to_string_pretty(self)
        } else {
            serde_json::to_string(self)
        };
        formatter.write_str(&text.map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}
