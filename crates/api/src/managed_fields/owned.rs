//! Collects the field paths within a value.

use piecework_json::Value;

use super::{
    path::PathElement,
    set::{FieldSet, Node},
    shape::{self, Shape},
};

/// Returns the paths that applying this value owns: leaves, list items, map entries and empty maps.
/// An empty associative list is not owned (structured-merge-diff, `ToFieldSet`).
pub(super) fn leaves(value: &Value, shape: Shape) -> FieldSet {
    collect(value, shape, false).children
}

/// Like `leaves`, but also includes every enclosing object, map and list.
pub(super) fn all_paths(value: &Value, shape: Shape) -> Node {
    collect(value, shape, true)
}

fn collect(value: &Value, shape: Shape, containers: bool) -> Node {
    let mut children = FieldSet::default();
    match (shape, value) {
        (Shape::Struct(_), Value::Object(map)) => {
            for (name, value) in map {
                if let Some(inner) = shape.member(name) {
                    children.attach(PathElement::field(name), collect(value, inner, containers));
                }
            }
            Node { member: containers || map.is_empty(), children }
        }
        (Shape::Map(element), Value::Object(map)) => {
            for (name, value) in map {
                let inner = collect(value, Shape::from_type(element), containers);
                children.attach(PathElement::field(name), Node { member: true, ..inner });
            }
            Node { member: containers || map.is_empty(), children }
        }
        (Shape::ListMap { element, keys }, Value::Array(list)) => {
            for item in list {
                let inner = collect(item, Shape::from_type(element), containers);
                children
                    .attach(shape::item_key(element, keys, item), Node { member: true, ..inner });
            }
            Node { member: containers, children }
        }
        (Shape::Set, Value::Array(list)) => {
            for item in list {
                children.attach(PathElement::value(item), Node::member());
            }
            Node { member: containers, children }
        }
        _ => Node::member(),
    }
}
