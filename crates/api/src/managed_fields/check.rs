//! Whether a configuration can be merged at all. In: a decoded configuration. Out: what is wrong with its lists, with paths.
//! Never: a rule about values (that is `validation`).

use std::collections::BTreeSet;

use piecework_json::Value;

use super::path::PathElement;
use super::shape::{self, Shape};

/// The most faults of one configuration that are reported.
pub(super) const MAXIMUM_REPORTED_FAULTS: usize = 100;

pub(super) fn lists(value: &Value, shape: Shape) -> Vec<String> {
    let mut faults = Vec::new();
    walk(value, shape, "", &mut faults);
    faults
}

fn walk(value: &Value, shape: Shape, path: &str, faults: &mut Vec<String>) {
    if faults.len() >= MAXIMUM_REPORTED_FAULTS {
        return;
    }
    match (shape, value) {
        (Shape::Struct(_) | Shape::Map(_), Value::Object(map)) => {
            for (name, value) in map {
                walk(value, shape.member(name).unwrap_or(Shape::Leaf), &format!("{path}.{name}"), faults);
            }
        }
        (Shape::ListMap { element, keys }, Value::Array(list)) => {
            let mut seen = BTreeSet::new();
            for (index, item) in list.iter().enumerate() {
                if let Some(missing) = keys.iter().find(|key| shape::key_value(element, item, key).is_none()) {
                    faults.push(format!(
                        "{path}: element {index}: associative list with keys has an element that omits key field {missing:?} (and doesn't have default \
                         value)"
                    ));
                    continue;
                }
                let key = shape::item_key(element, keys, item);
                let inner = format!("{path}{key}");
                walk(item, Shape::of_type(element), &inner, faults);
                if !seen.insert(key) {
                    faults.push(format!("{path}: duplicate entries for key {}", inner.trim_start_matches(path)));
                }
            }
        }
        (Shape::Set, Value::Array(list)) => {
            let mut seen = BTreeSet::new();
            for item in list {
                let element = PathElement::value(item);
                if !seen.insert(element.clone()) {
                    faults.push(format!("{path}: duplicate entries for key {element}"));
                }
            }
        }
        _ => {}
    }
}
