//! Checks an apply configuration's lists for missing and duplicate keys.

use std::collections::BTreeSet;

use piecework_api::status::abbreviate;
use piecework_json::Value;

use super::{
    path::PathElement,
    shape::{self, ItemType, MergeShape},
};

/// Maximum number of errors reported per configuration.
pub(super) const MAX_REPORTED_ERRORS: usize = 100;

pub(super) fn check_lists(value: &Value, shape: MergeShape<'_>) -> Vec<String> {
    let mut errors = Vec::new();
    walk(value, shape, "", &mut errors);
    errors
}

fn walk(value: &Value, shape: MergeShape<'_>, path: &str, errors: &mut Vec<String>) {
    let path = abbreviate(path);
    let report = |errors: &mut Vec<String>, error: std::fmt::Arguments<'_>| {
        if errors.len() < MAX_REPORTED_ERRORS {
            errors.push(format!("{path}: {error}"));
        }
    };
    match (shape, value) {
        (_, Value::Object(map)) if shape.has_members() => {
            for (name, value) in map {
                walk(
                    value,
                    shape.member(name).unwrap_or(MergeShape::Leaf),
                    &format!("{path}.{}", abbreviate(name)),
                    errors,
                );
            }
        }
        (MergeShape::ListMap { element, keys }, Value::Array(list)) => {
            let mut seen = BTreeSet::new();
            for (index, item) in list.iter().enumerate() {
                let is_missing = |key: &String| shape::key_value(element, item, key).is_none();
                // Validation reports the rest of a partial key in a custom object.
                if let Some(missing) = keys.iter().find(|key| is_missing(key))
                    && (matches!(element, ItemType::BuiltIn(_)) || keys.iter().all(is_missing))
                {
                    report(
                        errors,
                        format_args!(
                            "element {index}: associative list with keys has an element that \
                             omits key field {missing:?} (and doesn't have default value)"
                        ),
                    );
                    continue;
                }
                let key = shape::item_key(element, keys, item);
                let key_text = abbreviate(&key.to_string()).into_owned();
                walk(item, element.shape(), &format!("{path}{key_text}"), errors);
                if !seen.insert(key) {
                    report(errors, format_args!("duplicate entries for key {key_text}"));
                }
            }
        }
        (MergeShape::Set, Value::Array(list)) => {
            let mut seen = BTreeSet::new();
            for item in list {
                let element = PathElement::value(item);
                if !seen.insert(element.clone()) {
                    report(errors, format_args!("duplicate entries for key {element}"));
                }
            }
        }
        _ => {}
    }
}
