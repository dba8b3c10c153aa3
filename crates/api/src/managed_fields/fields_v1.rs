//! FieldsV1: how a set of paths is written. In: JSON such as `{"f:spec":{"f:parallelism":{}}}`. Out: the set, and back; and answers about a
//! set in its written form, because most writes touch nothing of most entries. Never: a text for a set that differs from another text for
//! it.

use piecework_json::{Map, Value};

use super::path::PathElement;
use super::set::{FieldSet, Node};

/// The key that says that the path itself is a member, where there are others below it.
pub(super) const ITSELF: &str = ".";

/// None when it is no FieldsV1.
pub(super) fn decode(written: &Value) -> Option<FieldSet> {
    let mut set = FieldSet::default();
    for (text, below) in written.as_object()? {
        if text == ITSELF {
            continue;
        }
        let below_set = decode(below)?;
        set.attach(PathElement::parse(text)?, Node { member: is_member(below), below: below_set });
    }
    Some(set)
}

pub(super) fn encode(set: &FieldSet) -> Value {
    let mut map = Map::new();
    for (element, node) in &set.nodes {
        let mut below = encode(&node.below);
        if node.member
            && !node.below.is_empty()
            && let Value::Object(fields) = &mut below
        {
            fields.insert(ITSELF, Value::Object(Map::new()));
        }
        map.insert(element.text(), below);
    }
    Value::Object(map)
}

fn is_member(written: &Value) -> bool {
    written.as_object().is_some_and(|map| map.is_empty() || map.contains_key(ITSELF))
}

/// Whether the written set has a member of `set`.
pub(super) fn touches(written: &Value, set: &FieldSet) -> bool {
    set.nodes.iter().any(|(element, node)| {
        written.get(element.text()).is_some_and(|below| (node.member && is_member(below)) || touches(below, &node.below))
    })
}

/// Whether the written set has all members of `set`.
pub(super) fn covers(written: &Value, set: &FieldSet) -> bool {
    set.nodes.iter().all(|(element, node)| {
        written.get(element.text()).is_some_and(|below| (!node.member || is_member(below)) && covers(below, &node.below))
    })
}
