//! An applied configuration over a live object. In: both, and their shape. Out: the live object with everything that the configuration
//! says. Lists that are maps or sets keep items that only the live list has; those of the configuration have its order, and items that only
//! the live list has stay before the items that they preceded. Never: a removal (that is `remove`).

use std::collections::{BTreeMap, BTreeSet};

use piecework_json::{Map, Value};

use super::path::PathElement;
use super::shape::{self, Shape};

pub(super) fn merge(live: Option<&Value>, applied: &Value, shape: Shape) -> Value {
    match (shape, live, applied) {
        (Shape::Struct(_) | Shape::Map(_), Some(Value::Object(live)), Value::Object(applied)) => maps(live, applied, shape),
        (Shape::ListMap { .. } | Shape::Set, Some(Value::Array(live)), Value::Array(applied)) => lists(live, applied, shape),
        _ => applied.clone(),
    }
}

fn maps(live: &Map, applied: &Map, shape: Shape) -> Value {
    let mut merged = live.clone();
    for (name, value) in applied {
        let inner = shape.member(name).unwrap_or(Shape::Leaf);
        let value = merge(live.get(name), value, inner);
        merged.insert(name.clone(), value);
    }
    Value::Object(merged)
}

fn lists(live: &[Value], applied: &[Value], shape: Shape) -> Value {
    let identity = |item: &Value| match shape {
        Shape::ListMap { element, keys } => shape::item_key(element, keys, item),
        _ => PathElement::value(item),
    };
    let live: Vec<(PathElement, &Value)> = live.iter().map(|item| (identity(item), item)).collect();
    let applied: Vec<(PathElement, &Value)> = applied.iter().map(|item| (identity(item), item)).collect();
    // Several items with one key are replaced: none of them is the one to merge into.
    let mut in_live: BTreeMap<&PathElement, Option<&Value>> = BTreeMap::new();
    for (key, value) in &live {
        in_live.entry(key).and_modify(|only| *only = None).or_insert(Some(*value));
    }
    let in_applied: BTreeSet<&PathElement> = applied.iter().map(|(key, _)| key).collect();
    let mut shared = applied.iter().map(|(key, _)| key).filter(|key| in_live.contains_key(*key)).peekable();
    let mut rest = live.iter().peekable();
    let mut merged = Vec::with_capacity(live.len() + applied.len());
    for (key, item) in &applied {
        let is_shared = shared.peek() == Some(&key);
        // Up to the place of this item, or for a new one up to the next item that both lists have.
        while let Some((place, value)) = rest.peek() {
            if !in_applied.contains(place) {
                merged.push((*value).clone());
            } else if shared.peek() == Some(&place) {
                break;
            }
            rest.next();
        }
        merged.push(merge(in_live.get(key).copied().flatten(), item, shape.child(key)));
        if is_shared {
            shared.next();
            if rest.peek().is_some_and(|(place, _)| place == key) {
                rest.next();
            }
        }
    }
    merged.extend(rest.filter(|(key, _)| !in_applied.contains(key)).map(|(_, value)| (*value).clone()));
    Value::Array(merged)
}
