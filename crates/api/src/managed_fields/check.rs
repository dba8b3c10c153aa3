//! Whether a configuration can be merged at all. In: a decoded configuration. Out: what is wrong with its lists, with paths.
//! Never: a rule about values (that is `validation`).

use std::collections::BTreeSet;

use piecework_json::Value;

use super::path::PathElement;
use super::shape::{self, Shape};
use crate::status::shortened;

/// The most faults of one configuration that are reported.
pub(super) const MAXIMUM_REPORTED_FAULTS: usize = 100;

pub(super) fn lists(value: &Value, shape: Shape) -> Vec<String> {
    let mut faults = Vec::new();
    walk(value, shape, "", &mut faults);
    faults
}

fn walk(value: &Value, shape: Shape, path: &str, faults: &mut Vec<String>) {
    let report = |faults: &mut Vec<String>, fault: std::fmt::Arguments<'_>| {
        if faults.len() < MAXIMUM_REPORTED_FAULTS {
            faults.push(format!("{path}: {fault}"));
        }
    };
    match (shape, value) {
        (Shape::Struct(_) | Shape::Map(_), Value::Object(map)) => {
            for (name, value) in map {
                walk(value, shape.member(name).unwrap_or(Shape::Leaf), &format!("{path}.{}", shortened(name)), faults);
            }
        }
        (Shape::ListMap { element, keys }, Value::Array(list)) => {
            let mut seen = BTreeSet::new();
            for (index, item) in list.iter().enumerate() {
                if let Some(missing) = keys.iter().find(|key| shape::key_value(element, item, key).is_none()) {
                    report(
                        faults,
                        format_args!(
                            "element {index}: associative list with keys has an element that omits key field {missing:?} (and doesn't have default \
                         value)"
                        ),
                    );
                    continue;
                }
                let key = shape::item_key(element, keys, item);
                let shown = shortened(&key.to_string()).into_owned();
                walk(item, Shape::of_type(element), &format!("{path}{shown}"), faults);
                if !seen.insert(key) {
                    report(faults, format_args!("duplicate entries for key {shown}"));
                }
            }
        }
        (Shape::Set, Value::Array(list)) => {
            let mut seen = BTreeSet::new();
            for item in list {
                let element = PathElement::value(item);
                if !seen.insert(element.clone()) {
                    report(faults, format_args!("duplicate entries for key {element}"));
                }
            }
        }
        _ => {}
    }
}
