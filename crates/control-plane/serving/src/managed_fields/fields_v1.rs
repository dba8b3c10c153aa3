//! Canonical FieldsV1 encoding of path sets, such as `{"f:spec":{"f:parallelism":{}}}`.
//!
//! `touches` and `covers` work on the encoded form, because most writes leave most entries
//! unchanged.

use piecework_json::{Map, Value};

use super::{
    path::PathElement,
    set::{FieldNode, FieldSet},
};

/// Key that marks a path as a member when it also has children.
const SELF_KEY: &str = ".";

/// Decodes a set. Returns `None` if the value is not valid FieldsV1.
pub(super) fn decode(encoded: &Value) -> Option<FieldSet> {
    let mut set = FieldSet::default();
    for (text, child) in encoded.as_object()? {
        if text == SELF_KEY {
            continue;
        }
        let child_set = decode(child)?;
        set.attach(
            PathElement::parse(text)?,
            FieldNode { member: is_member(child), children: child_set },
        );
    }
    Some(set)
}

pub(super) fn encode(set: &FieldSet) -> Value {
    let mut map = Map::new();
    for (element, node) in &set.nodes {
        let mut child = encode(&node.children);
        if node.member
            && !node.children.is_empty()
            && let Value::Object(fields) = &mut child
        {
            fields.insert(SELF_KEY, Value::Object(Map::new()));
        }
        map.insert(element.encode(), child);
    }
    Value::Object(map)
}

fn is_member(encoded: &Value) -> bool {
    encoded.as_object().is_some_and(|map| map.is_empty() || map.contains_key(SELF_KEY))
}

/// Returns true if the encoded set contains any member of `set`.
pub(super) fn touches(encoded: &Value, set: &FieldSet) -> bool {
    set.nodes.iter().any(|(element, node)| {
        encoded.get(element.encode()).is_some_and(|child| {
            (node.member && is_member(child)) || touches(child, &node.children)
        })
    })
}

/// Returns true if the encoded set contains every member of `set`.
pub(super) fn covers(encoded: &Value, set: &FieldSet) -> bool {
    set.nodes.iter().all(|(element, node)| {
        encoded.get(element.encode()).is_some_and(|child| {
            (!node.member || is_member(child)) && covers(child, &node.children)
        })
    })
}
