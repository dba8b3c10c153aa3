//! A deserializer that records the paths of duplicate keys.
//!
//! The last value of a duplicate key wins. Nesting is limited by the underlying parser.

use std::{collections::BTreeSet, fmt::Write};

use piecework_json::{Map, Number, Text, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::MAX_REPORTED_FIELDS;
use crate::status::abbreviate;

/// Longer paths are not looked up, because every key below them would cost a long comparison.
const MAX_LOCATED_PATH_BYTES: usize = 512;

pub(super) fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let parsed = read(&mut deserializer)?;
    deserializer.end()?;
    Ok(parsed)
}

pub(super) fn read<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<(Value, Vec<String>), D::Error> {
    let mut tracker = FieldTracker::default();
    let value = ValueVisitor(&mut tracker).deserialize(deserializer)?;
    Ok((value, tracker.found))
}

/// Returns the paths of the duplicate keys and the `unknown` fields in the order of `json`.
pub(super) fn list_in_order(json: &[u8], unknown: &[String]) -> Vec<String> {
    let mut tracker =
        FieldTracker { wanted: unknown.iter().cloned().collect(), ..FieldTracker::default() };
    // Invalid Unicode ends the list early, which affects only the order of the reports.
    let _ = ValueVisitor(&mut tracker).deserialize(&mut serde_json::Deserializer::from_slice(json));
    tracker.found
}

#[derive(Default)]
struct FieldTracker {
    /// Path of the current value, such as `spec.containers[0].name`.
    path: String,
    /// Paths to record although they are not duplicates.
    wanted: BTreeSet<String>,
    found: Vec<String>,
    /// Number of duplicates seen. Repeats of one key count too, because each costs time
    /// proportional to its path length.
    repeats: usize,
}

impl FieldTracker {
    /// Appends a key to the path and returns the previous length.
    fn enter(&mut self, key: &str, is_duplicate: bool) -> usize {
        let length = self.path.len();
        if length > 0 {
            self.path.push('.');
        }
        self.path.push_str(&abbreviate(key));
        let is_recorded = if is_duplicate {
            self.repeats += 1;
            self.repeats <= MAX_REPORTED_FIELDS
        } else {
            self.path.len() <= MAX_LOCATED_PATH_BYTES && self.wanted.remove(&self.path)
        };
        if is_recorded && !self.found.contains(&self.path) {
            self.found.push(self.path.clone());
        }
        length
    }
}

struct ValueVisitor<'c>(&'c mut FieldTracker);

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
            let length = self.0.path.len();
            let _ = write!(self.0.path, "[{}]", list.len());
            let element = access.next_element_seed(ValueVisitor(self.0))?;
            self.0.path.truncate(length);
            match element {
                Some(value) => list.push(value),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = access.next_key::<Text>()? {
            let length = self.0.enter(&key, map.contains_key(&key));
            map.insert(key, access.next_value_seed(ValueVisitor(self.0))?);
            self.0.path.truncate(length);
        }
        Ok(Value::Object(map))
    }
}
