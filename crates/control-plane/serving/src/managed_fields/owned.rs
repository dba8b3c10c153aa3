//! Collects the field paths within a value.

use piecework_json::Value;

use super::{
    path::PathElement,
    set::{FieldNode, FieldSet},
    shape::{self, MergeShape},
};

/// Returns the paths that applying this value owns: leaves, list items, map entries and empty maps.
/// An empty associative list is not owned (structured-merge-diff, `ToFieldSet`).
pub(super) fn collect_leaves(value: &Value, shape: MergeShape<'_>) -> FieldSet {
    collect(value, shape, false).children
}

/// Like `collect_leaves`, but also includes every enclosing object, map and list.
pub(super) fn collect_all_paths(value: &Value, shape: MergeShape<'_>) -> FieldNode {
    collect(value, shape, true)
}

fn collect(value: &Value, shape: MergeShape<'_>, include_parents: bool) -> FieldNode {
    let mut children = FieldSet::default();
    match (shape, value) {
        (_, Value::Object(map)) if shape.has_members() => {
            for (name, value) in map {
                let Some(inner) = shape.member(name) else { continue };
                let mut node = collect(value, inner, include_parents);
                node.member = node.member || !shape.declares(name);
                children.attach(PathElement::field(name), node);
            }
            FieldNode { member: include_parents || map.is_empty(), children }
        }
        (MergeShape::ListMap { element, keys }, Value::Array(list)) => {
            for item in list {
                let inner = collect(item, element.shape(), include_parents);
                children.attach(
                    shape::item_key(element, keys, item),
                    FieldNode { member: true, ..inner },
                );
            }
            FieldNode { member: include_parents, children }
        }
        (MergeShape::Set, Value::Array(list)) => {
            for item in list {
                children.attach(PathElement::value(item), FieldNode::member());
            }
            FieldNode { member: include_parents, children }
        }
        _ => FieldNode::member(),
    }
}
