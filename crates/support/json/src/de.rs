//! Deserialization of [`Value`].

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};

use crate::{Map, Text, Value, field_list::Field};

/// Parses a JSON document. If an object repeats a key, the last value wins.
///
/// # Errors
/// Fails if the input is not valid JSON or exceeds `serde_json`'s nesting limit.
pub fn from_slice(bytes: &[u8]) -> serde_json::Result<Value> {
    ValueBuilder::default().parse(bytes)
}

/// Parses a JSON document, returning `None` if it is invalid or an object repeats a key.
pub fn from_slice_strict(bytes: &[u8]) -> Option<Value> {
    let mut builder = ValueBuilder::default();
    builder.parse(bytes).ok().filter(|_| !builder.has_duplicates)
}

/// Converts a [`Value`] to a deserializable type.
///
/// # Errors
/// Fails if the value does not match the shape of `T`.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> serde_json::Result<T> {
    serde_json::from_value(value.into())
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(&mut ValueBuilder::default())
    }
}

impl<'de> Deserialize<'de> for Map {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Map, D::Error> {
        match deserializer.deserialize_map(&mut ValueBuilder::default())? {
            Value::Object(map) => Ok(map),
            _ => Err(D::Error::custom("expected a JSON object")),
        }
    }
}

#[derive(Default)]
struct ValueBuilder {
    /// Fields of all unfinished objects, so that each map is allocated once, at its final size.
    stack: Vec<Field>,
    has_duplicates: bool,
}

impl ValueBuilder {
    fn parse(&mut self, bytes: &[u8]) -> serde_json::Result<Value> {
        // Validating UTF-8 up front is faster than validating each string.
        let text = str::from_utf8(bytes).map_err(serde_json::Error::custom)?;
        let mut deserializer = serde_json::Deserializer::from_str(text);
        self.stack.reserve(32);
        let value = deserializer.deserialize_any(self)?;
        deserializer.end()?;
        Ok(value)
    }
}

impl<'de> DeserializeSeed<'de> for &mut ValueBuilder {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($visit:ident: $scalar:ty),*) => {$(
        fn $visit<E: Error>(self, scalar: $scalar) -> Result<Value, E> {
            Ok(scalar.into())
        }
    )*};
}

impl<'de> Visitor<'de> for &mut ValueBuilder {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| elements.next_element_seed(&mut *self).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let start = self.stack.len();
        while let Some(name) = fields.next_key::<Text>()? {
            let value = fields.next_value_seed(&mut *self)?;
            self.stack.push((name, value));
        }
        let map = Map::take_from(&mut self.stack[start..]);
        self.has_duplicates |= start + map.len() != self.stack.len();
        self.stack.truncate(start);
        Ok(Value::Object(map))
    }
}
