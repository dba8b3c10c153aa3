//! The identity of list items: finds duplicates, and pairs new items with old ones.

use std::collections::BTreeMap;

use piecework_json::Value;

use super::{Schema, path::FieldPath, report::Report};
use crate::{schema::ListType, status::FieldError};

/// Returns the key fields of an item of a map list, or else the whole item.
fn identify(list_type: &ListType, item: &Value) -> Value {
    match list_type {
        ListType::Map(keys) if item.is_object() => Value::Object(
            keys.iter().filter_map(|key| Some((key.as_str(), item.get(key)?.clone()))).collect(),
        ),
        _ => item.clone(),
    }
}

/// Iterates over the items of a list with their old values, which only map lists have.
pub(super) fn pair_items<'a>(
    list_type: &'a ListType,
    list: &'a [Value],
    old: Option<&'a Value>,
) -> impl Iterator<Item = (&'a Value, Option<&'a Value>)> {
    let key = move |item: &Value| identify(list_type, item).to_string();
    let old = old.and_then(Value::as_array).filter(|_| matches!(list_type, ListType::Map(_)));
    // Iterate in reverse so that the first of several items with one key wins.
    let by_key: Option<BTreeMap<String, &Value>> =
        old.map(|old| old.iter().rev().map(|item| (key(item), item)).collect());
    list.iter()
        .map(move |item| (item, by_key.as_ref().and_then(|old| old.get(&key(item)).copied())))
}

/// Reports the second occurrence of each item in all sets and map lists within a value.
pub(super) fn check_duplicates(
    schema: &Schema,
    value: &Value,
    path: FieldPath<'_>,
    report: &mut Report,
) {
    if let Some(list) = value.as_array().filter(|_| schema.list_type != ListType::Atomic) {
        let mut counts = BTreeMap::<String, usize>::new();
        for (index, item) in list.iter().enumerate() {
            if report.is_full() {
                return;
            }
            if schema.list_type != ListType::Set && !item.is_object() && !item.is_null() {
                let detail = "must be an object for an array of list-type map";
                return report.push(FieldError::invalid(path.item(index), item.clone(), detail));
            }
            let identity = identify(&schema.list_type, item);
            let count = counts.entry(identity.to_string()).or_default();
            *count += 1;
            if *count == 2 {
                report.push(FieldError::duplicate(path.item(index), identity));
            }
        }
    }
    schema.visit_children(value, None, path, &mut |child, value, _, path| {
        check_duplicates(child, value, path, report);
    });
}
