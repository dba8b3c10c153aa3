//! The paths of a value. In: a value and its shape. Out: what an applier of exactly this value owns, or every path there is in it.
//! Never: a path above the value.

use piecework_json::Value;

use super::path::PathElement;
use super::set::{FieldSet, Node};
use super::shape::{self, Shape};

/// The leaves, list items, map entries and empty maps: what is owned after an apply of this value. A list that is owned by its items is not
/// owned without any (structured-merge-diff, ToFieldSet).
pub(super) fn leaves(value: &Value, shape: Shape) -> FieldSet {
    collect(value, shape, false).below
}

/// The same and every object, map and list on the way: what appears or disappears together with the value.
pub(super) fn everything(value: &Value, shape: Shape) -> Node {
    collect(value, shape, true)
}

fn collect(value: &Value, shape: Shape, containers: bool) -> Node {
    let mut below = FieldSet::default();
    match (shape, value) {
        (Shape::Struct(_), Value::Object(map)) => {
            for (name, value) in map {
                if let Some(inner) = shape.member(name) {
                    below.attach(PathElement::field(name), collect(value, inner, containers));
                }
            }
            Node { member: containers || map.is_empty(), below }
        }
        (Shape::Map(element), Value::Object(map)) => {
            for (name, value) in map {
                let inner = collect(value, Shape::of_type(element), containers);
                below.attach(PathElement::field(name), Node { member: true, ..inner });
            }
            Node { member: containers || map.is_empty(), below }
        }
        (Shape::ListMap { element, keys }, Value::Array(list)) => {
            for item in list {
                let inner = collect(item, Shape::of_type(element), containers);
                below.attach(shape::item_key(element, keys, item), Node { member: true, ..inner });
            }
            Node { member: containers, below }
        }
        (Shape::Set, Value::Array(list)) => {
            for item in list {
                below.attach(PathElement::value(item), Node::member());
            }
            Node { member: containers, below }
        }
        _ => Node::member(),
    }
}
