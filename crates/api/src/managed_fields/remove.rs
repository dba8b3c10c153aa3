//! What an object loses when its owners let go of it. In: the object and the paths that nobody wants any more. Out: the object without
//! them. An optional map or list that becomes empty by this goes as well: servers do not keep those (see `decode`). Never: a part of
//! something that is owned as a whole.

use piecework_json::Value;

use super::path::PathElement;
use super::set::FieldSet;
use super::shape::{self, Shape};

pub(super) fn remove(value: &mut Value, unwanted: &FieldSet, shape: Shape) {
    match (shape, value) {
        (Shape::Struct(_) | Shape::Map(_), Value::Object(map)) => {
            map.retain(|name, member| {
                let element = PathElement::field(name);
                let Some(node) = unwanted.nodes.get(&element) else { return true };
                if node.member {
                    return false;
                }
                remove(member, &node.below, shape.child(&element));
                !(is_empty(member) && shape.drops_empty(name))
            });
        }
        (Shape::ListMap { element, keys }, Value::Array(list)) => list.retain_mut(|item| {
            let key = shape::item_key(element, keys, item);
            let Some(node) = unwanted.nodes.get(&key) else { return true };
            if !node.member {
                remove(item, &node.below, shape.child(&key));
            }
            !node.member
        }),
        (Shape::Set, Value::Array(list)) => {
            list.retain(|item| !unwanted.nodes.get(&PathElement::value(item)).is_some_and(|node| node.member));
        }
        _ => {}
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_object().is_some_and(|map| map.is_empty()) || value.as_array().is_some_and(|list| list.is_empty())
}
