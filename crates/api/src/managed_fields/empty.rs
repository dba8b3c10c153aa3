//! Values that say nothing (`Field::says_nothing`). An applied configuration may hold them, and its applier owns them; objects never do
//! (see `decode`).
//! In: an object, and another one. Out: the object without those that the other one lacks. Never: a change of what is not empty.

use std::collections::BTreeMap;

use piecework_json::Value;

use super::shape;
use crate::kind::Kind;
use crate::schema::{self, Definition, ListType, Type};

/// Drops every value that says nothing.
pub fn drop_empty(object: &mut Value, kind: &Kind) {
    drop_unless_in(None, object, kind);
}

/// The same, unless `other` has the same field.
pub(super) fn drop_unless_in(other: Option<&Value>, object: &mut Value, kind: &Kind) {
    if let Some(definition) = schema::definition(kind.definition) {
        fields(definition, object, other);
    }
}

fn fields(definition: &'static Definition, object: &mut Value, other: Option<&Value>) {
    let Some(map) = object.as_object_mut() else { return };
    map.retain(|name, value| {
        let Some(field) = definition.field(name) else { return true };
        let same = other.and_then(|other| other.get(name));
        if field.says_nothing(value) {
            return same.is_some();
        }
        let keys = match &field.list_type {
            ListType::Map(keys) => Some(keys.as_slice()),
            _ => None,
        };
        within(&field.field_type, keys, value, same);
        true
    });
}

fn within(expected: &'static Type, keys: Option<&'static [String]>, value: &mut Value, other: Option<&Value>) {
    match (expected, value) {
        (Type::Object(id), value) => fields(id.get(), value, other),
        (Type::List(element), Value::Array(list)) => {
            let Some((keys, items)) = keys.zip(other.and_then(Value::as_array)) else {
                return list.iter_mut().for_each(|item| within(element, None, item, None));
            };
            // The first of several with one key; the later ones are overwritten.
            let known: BTreeMap<_, _> = items.iter().rev().map(|item| (shape::item_key(element, keys, item), item)).collect();
            for item in list {
                let same = known.get(&shape::item_key(element, keys, item)).copied();
                within(element, None, item, same);
            }
        }
        (Type::Map(element), Value::Object(map)) => {
            for (name, value) in map.iter_mut() {
                within(element, None, value, other.and_then(|other| other.get(name)));
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use piecework_json::json;

    use super::super::{Applied, Author, apply, entries};
    use super::*;
    use crate::{decode, kinds, status::Status};

    /// An apply to `live`, and the object and owners that it leaves.
    fn applied(live: Option<&Value>, manager: &str, spec: &Value, force: bool) -> Result<Value, Status> {
        let pod = kinds::by_kind("v1", "Pod").unwrap();
        let config = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": spec});
        let decoded = decode::configuration(pod, config, Vec::new(), decode::FieldValidation::Strict)?;
        let author = Author { manager, subresource: "", time: "2026-11-25T09:00:00Z" };
        let applied: Applied = apply(pod, live, &decoded.object, &author, force)?;
        let mut object = applied.object.clone();
        applied.settle(&mut object, live, &author);
        Ok(object)
    }

    /// Configuration, what its applier owns, and the merged `spec` (structured-merge-diff: an empty map or atomic list is owned, a list
    /// that is owned by its items is not).
    #[test]
    fn empty_lists_and_maps_are_owned_and_not_kept() {
        let live = json!({"nodeSelector": {"a": "b"}, "tolerations": [{"key": "k"}], "hostAliases": [{"ip": "1.1.1.1"}]});
        let without = |field: &str| {
            let mut spec = live.clone();
            spec.as_object_mut().unwrap().remove(field);
            spec
        };
        let mut secured = live.clone();
        secured["securityContext"] = json!({});
        let rows = [
            (json!({"nodeSelector": {}}), vec![".spec.nodeSelector"], without("nodeSelector")),
            (json!({"tolerations": []}), vec![".spec.tolerations"], without("tolerations")),
            (json!({"hostAliases": []}), vec![], live.clone()),
            (json!({"hostNetwork": false}), vec![".spec.hostNetwork"], live.clone()),
            (json!({"overhead": {}, "securityContext": {"sysctls": []}}), vec![".spec.overhead", ".spec.securityContext.sysctls"], secured),
        ];
        let first = applied(None, "first", &live, false).unwrap();
        for (spec, owned, wanted) in rows {
            let second = applied(Some(&first), "second", &spec, true).unwrap();
            assert_eq!(second["spec"], wanted, "{spec}");
            let entry = entries::stored(&second).into_iter().find(|entry| entry.manager == "second");
            assert_eq!(entry.map(|entry| entry.set().paths()).unwrap_or_default(), owned, "{spec}");
            assert_eq!(applied(Some(&second), "second", &spec, false).unwrap(), second, "{spec}: the same again is no change");
        }
        let refused = applied(Some(&first), "second", &json!({"tolerations": []}), false).unwrap_err();
        assert!(refused.message.contains("conflict with \"first\": .spec.tolerations"), "{}", refused.message);
    }
}
