//! JSON merge patch (RFC 7396), applied in place without copying untouched subtrees.

use piecework_json::{Map, Value};

pub(super) fn apply(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else { return target.clone_from(patch) };
    let mut fields = if let Value::Object(fields) = target.take() { fields } else { Map::new() };
    for (name, change) in changes {
        match change {
            Value::Null => drop(fields.remove(name)),
            change => apply(fields.get_or_insert_with(name.clone(), Value::default), change),
        }
    }
    *target = Value::Object(fields);
}
