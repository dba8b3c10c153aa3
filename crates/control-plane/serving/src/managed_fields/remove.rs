//! Prunes fields that no manager owns any more.
//!
//! Optional maps and lists that become empty are removed too (see `decode`). In custom objects
//! they stay, or become null if they are nullable. Atomic values are never partially removed.

use piecework_json::Value;

use super::{
    path::PathElement,
    set::FieldSet,
    shape::{self, MergeShape},
};

pub(super) fn remove(value: &mut Value, unwanted: &FieldSet, shape: MergeShape<'_>) {
    match (shape, value) {
        (_, Value::Object(map)) if shape.has_members() => {
            map.retain(|name, member| {
                let element = PathElement::field(name);
                let Some(node) = unwanted.nodes.get(&element) else { return true };
                if node.member {
                    return false;
                }
                let was_empty = is_empty(member);
                remove(member, &node.children, shape.child(&element));
                if !was_empty && is_empty(member) && shape.allows_null(name) {
                    *member = Value::Null;
                }
                !(is_empty(member) && shape.drops_empty(name))
            });
        }
        (MergeShape::ListMap { element, keys }, Value::Array(list)) => list.retain_mut(|item| {
            let key = shape::item_key(element, keys, item);
            let Some(node) = unwanted.nodes.get(&key) else { return true };
            if !node.member {
                remove(item, &node.children, shape.child(&key));
            }
            !node.member
        }),
        (MergeShape::Set, Value::Array(list)) => {
            list.retain(|item| {
                !unwanted.nodes.get(&PathElement::value(item)).is_some_and(|node| node.member)
            });
        }
        _ => {}
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_object().is_some_and(|map| map.is_empty())
        || value.as_array().is_some_and(|list| list.is_empty())
}
