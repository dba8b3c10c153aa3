//! A deserializer that records the paths of duplicate keys.
//!
//! The last value of a duplicate key wins. Nesting is limited by the underlying parser.

use std::fmt::Write;

use piecework_json::{Map, Number, Text, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::MAX_REPORTED_FIELDS;
use crate::status::abbreviate;

pub(super) fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let parsed = read(&mut deserializer)?;
    deserializer.end()?;
    Ok(parsed)
}

pub(super) fn read<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<(Value, Vec<String>), D::Error> {
    let mut tracker = DuplicateTracker { path: Vec::new(), duplicates: Vec::new(), repeats: 0 };
    let value = ValueVisitor(&mut tracker).deserialize(deserializer)?;
    Ok((value, tracker.duplicates))
}

enum PathSegment {
    Key(Text),
    Index(usize),
}

struct DuplicateTracker {
    path: Vec<PathSegment>,
    duplicates: Vec<String>,
    /// Number of duplicates seen. Repeats of one key count too, because each costs time
    /// proportional to its path length.
    repeats: usize,
}

impl DuplicateTracker {
    fn report(&mut self, key: &str) {
        self.repeats += 1;
        if self.repeats > MAX_REPORTED_FIELDS {
            return;
        }
        let mut text = String::new();
        for step in &self.path {
            match step {
                PathSegment::Key(key) if text.is_empty() => text.push_str(&abbreviate(key)),
                PathSegment::Key(key) => {
                    text.push('.');
                    text.push_str(&abbreviate(key));
                }
                PathSegment::Index(index) => {
                    let _ = write!(text, "[{index}]");
                }
            }
        }
        if !text.is_empty() {
            text.push('.');
        }
        text.push_str(key);
        if !self.duplicates.contains(&text) {
            self.duplicates.push(text);
        }
    }
}

struct ValueVisitor<'c>(&'c mut DuplicateTracker);

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = Value;
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut std::fmt::Formatter) -> std::fmt::Result {
        formatter.write_str("a JSON value")
    }
    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }
    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }
    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(Value::from(value))
    }
    fn visit_string<E: Error>(self, value: String) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        loop {
            self.0.path.push(PathSegment::Index(list.len()));
            let element = access.next_element_seed(ValueVisitor(self.0))?;
            self.0.path.pop();
            match element {
                Some(value) => list.push(value),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = access.next_key::<Text>()? {
            if map.contains_key(&key) {
                self.0.report(&key);
            }
            self.0.path.push(PathSegment::Key(key));
            let value = access.next_value_seed(ValueVisitor(self.0))?;
            if let Some(PathSegment::Key(key)) = self.0.path.pop() {
                map.insert(key, value);
            }
        }
        Ok(Value::Object(map))
    }
}
