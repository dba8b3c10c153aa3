//! Merges an apply configuration into a live object. Pruning is done in `remove`.
//!
//! In associative lists and sets, applied items follow the configuration's order. Items only in the
//! live list stay before the items they preceded.

use std::collections::{BTreeMap, BTreeSet};

use piecework_json::{Map, Value};

use super::{
    owned,
    path::PathElement,
    shape::{self, MergeShape},
};

pub(super) fn merge(live: Option<&Value>, applied: &Value, shape: MergeShape<'_>) -> Value {
    match (shape, live, applied) {
        (_, Some(Value::Object(live)), Value::Object(applied)) if shape.has_members() => {
            merge_maps(live, applied, shape)
        }
        // A null does not clear fields or items that have owners of their own.
        (_, Some(live), Value::Null)
            if !owned::collect_all_paths(live, shape).children.is_empty() =>
        {
            live.clone()
        }
        (
            MergeShape::ListMap { .. } | MergeShape::Set,
            Some(Value::Array(live)),
            Value::Array(applied),
        ) => merge_lists(live, applied, shape),
        _ => applied.clone(),
    }
}

fn merge_maps(live: &Map, applied: &Map, shape: MergeShape<'_>) -> Value {
    let mut merged = live.clone();
    for (name, value) in applied {
        let inner = shape.member(name).unwrap_or(MergeShape::Leaf);
        let value = merge(live.get(name), value, inner);
        merged.insert(name.clone(), value);
    }
    Value::Object(merged)
}

fn merge_lists(live: &[Value], applied: &[Value], shape: MergeShape<'_>) -> Value {
    let identity = |item: &Value| match shape {
        MergeShape::ListMap { element, keys } => shape::item_key(element, keys, item),
        _ => PathElement::value(item),
    };
    let live: Vec<(PathElement, &Value)> = live.iter().map(|item| (identity(item), item)).collect();
    let applied: Vec<(PathElement, &Value)> =
        applied.iter().map(|item| (identity(item), item)).collect();
    // Live items with duplicate keys are replaced, since there is no single merge target.
    let mut in_live: BTreeMap<&PathElement, Option<&Value>> = BTreeMap::new();
    for (key, value) in &live {
        in_live.entry(key).and_modify(|only| *only = None).or_insert(Some(*value));
    }
    let in_applied: BTreeSet<&PathElement> = applied.iter().map(|(key, _)| key).collect();
    let mut shared =
        applied.iter().map(|(key, _)| key).filter(|key| in_live.contains_key(*key)).peekable();
    let mut rest = live.iter().peekable();
    let mut merged = Vec::with_capacity(live.len() + applied.len());
    for (key, item) in &applied {
        let is_shared = shared.peek() == Some(&key);
        // Copy live-only items up to the next item that is in both lists.
        while let Some((live_key, value)) = rest.peek() {
            if !in_applied.contains(live_key) {
                merged.push((*value).clone());
            } else if shared.peek() == Some(&live_key) {
                break;
            }
            rest.next();
        }
        merged.push(merge(in_live.get(key).copied().flatten(), item, shape.child(key)));
        if is_shared {
            shared.next();
            if rest.peek().is_some_and(|(live_key, _)| live_key == key) {
                rest.next();
            }
        }
    }
    merged.extend(
        rest.filter(|(key, _)| !in_applied.contains(key)).map(|(_, value)| (*value).clone()),
    );
    Value::Array(merged)
}
