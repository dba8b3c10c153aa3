//! Drops empty optional values after an apply.
//!
//! A configuration may contain and own them, but stored objects never have them (see `decode`).

use std::collections::BTreeMap;

use piecework_api::{
    kinds::Kind,
    schema::{self, Definition, ListType, Type},
};
use piecework_json::Value;

use super::shape::{self, ItemType};

/// Drops all empty optional values.
pub(super) fn drop_empty(object: &mut Value, kind: &Kind) {
    drop_unless_in(None, object, kind);
}

/// Drops empty optional values unless `other` has the same field.
pub(super) fn drop_unless_in(other: Option<&Value>, object: &mut Value, kind: &Kind) {
    if let Some(definition) = schema::definition(kind.definition) {
        prune_fields(definition, object, other);
    } else if let Some(metadata) = object.get_mut("metadata") {
        // Custom objects keep empty values everywhere else.
        prune_fields(schema::object_meta(), metadata, other.map(|other| &other["metadata"]));
    }
}

fn prune_fields(definition: &'static Definition, object: &mut Value, other: Option<&Value>) {
    let Some(map) = object.as_object_mut() else { return };
    map.retain(|name, value| {
        let Some(field) = definition.field(name) else { return true };
        let counterpart = other.and_then(|other| other.get(name));
        if field.omits(value) {
            return counterpart.is_some();
        }
        let keys = match &field.list_type {
            ListType::Map(keys) => Some(keys.as_slice()),
            _ => None,
        };
        prune_value(&field.field_type, keys, value, counterpart);
        true
    });
}

fn prune_value(
    expected: &'static Type,
    keys: Option<&'static [String]>,
    value: &mut Value,
    other: Option<&Value>,
) {
    match (expected, value) {
        (Type::Object(id), value) => prune_fields(id.get(), value, other),
        (Type::Union(id), value) => {
            if let Some(field) = id.get().select_alternative(value) {
                prune_value(&field.field_type, None, value, other);
            }
        }
        (Type::List(element), Value::Array(list)) => {
            let Some((keys, items)) = keys.zip(other.and_then(Value::as_array)) else {
                return list.iter_mut().for_each(|item| prune_value(element, None, item, None));
            };
            let key = |item: &Value| shape::item_key(ItemType::BuiltIn(element), keys, item);
            // Iterate in reverse so that the first of several items with one key wins.
            let by_key: BTreeMap<_, _> = items.iter().rev().map(|item| (key(item), item)).collect();
            for item in list {
                let counterpart = by_key.get(&key(item)).copied();
                prune_value(element, None, item, counterpart);
            }
        }
        (Type::Map(element), Value::Object(map)) => {
            for (name, value) in map.iter_mut() {
                prune_value(element, None, value, other.and_then(|other| other.get(name)));
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use piecework_api::{decode, kinds, status::Status};
    use piecework_json::json;

    use super::{
        super::{ApplyResult, Author, apply, entries},
        *,
    };

    /// Applies `spec` to `live` and returns the object with its managed fields.
    fn apply_spec(
        live: Option<&Value>,
        manager: &str,
        spec: &Value,
        force: bool,
    ) -> Result<Value, Status> {
        let pod = kinds::by_kind("v1", "Pod").unwrap();
        let config =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": spec});
        let decoded = decode::decode_apply_configuration(
            pod,
            config,
            Vec::new(),
            decode::FieldValidation::Strict,
        )?;
        let author = Author { manager, subresource: "", time: "2026-11-25T09:00:00Z" };
        let applied: ApplyResult = apply(pod, live, &decoded.object, &author, force)?;
        let mut object = applied.object.clone();
        applied.write_managed_fields(&mut object, live, &author);
        Ok(object)
    }

    /// As in structured-merge-diff, an empty map or atomic list is owned, but an empty associative
    /// list is not. Rows are (configuration, owned paths, merged `spec`).
    #[test]
    fn empty_lists_and_maps_are_owned_and_not_kept() {
        let live = json!({
            "nodeSelector": {"a": "b"},
            "tolerations": [{"key": "k"}],
            "hostAliases": [{"ip": "1.1.1.1"}],
        });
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
            (
                json!({"overhead": {}, "securityContext": {"sysctls": []}}),
                vec![".spec.overhead", ".spec.securityContext.sysctls"],
                secured,
            ),
        ];
        let first = apply_spec(None, "first", &live, false).unwrap();
        for (spec, owned, expected_spec) in rows {
            let second = apply_spec(Some(&first), "second", &spec, true).unwrap();
            assert_eq!(second["spec"], expected_spec, "{spec}");
            let entry =
                entries::from_object(&second).into_iter().find(|entry| entry.manager == "second");
            assert_eq!(
                entry.map(|entry| entry.decode_fields().format_paths()).unwrap_or_default(),
                owned,
                "{spec}"
            );
            assert_eq!(
                apply_spec(Some(&second), "second", &spec, false).unwrap(),
                second,
                "{spec}: reapplying must be a no-op"
            );
        }
        let conflict =
            apply_spec(Some(&first), "second", &json!({"tolerations": []}), false).unwrap_err();
        assert!(
            conflict.message.contains("conflict with \"first\": .spec.tolerations"),
            "{}",
            conflict.message
        );
    }
}
