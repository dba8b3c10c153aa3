//! Finds the values of a wrong type. The API names only the first, and not its place in a list.

use piecework_api::schema::{self, Definition, Type};
use piecework_explain::{Blocker, Cause};
use serde_json::Value;

/// Returns a blocker for each such value of a built-in kind. It quotes none, as they may be secret.
pub fn find_mistyped(object: &Value) -> Vec<Blocker> {
    let [version, kind] =
        ["apiVersion", "kind"].map(|key| object[key].as_str().unwrap_or_default());
    schema::by_kind(version, kind).map_or_default(|root| check_fields(object, "", root))
}

fn check_fields(object: &Value, prefix: &str, definition: &Definition) -> Vec<Blocker> {
    let fields = object.as_object().into_iter().flatten().filter_map(|(name, value)| {
        Some(check(value, &format!("{prefix}{name}"), &definition.field(name)?.field_type))
    });
    fields.flatten().collect()
}

fn check(value: &Value, path: &str, expected: &Type) -> Vec<Blocker> {
    let (name, help) = match (expected, value) {
        (Type::Object(id), Value::Object(_)) => {
            return check_fields(value, &format!("{path}."), id.get());
        }
        (Type::List(element), Value::Array(items)) => {
            let items = items.iter().enumerate();
            return items
                .flat_map(|(at, item)| check(item, &format!("{path}[{at}]"), element))
                .collect();
        }
        (Type::Map(element), Value::Object(map)) => {
            return map
                .iter()
                .flat_map(|(at, item)| check(item, &format!("{path}[{at}]"), element))
                .collect();
        }
        (_, Value::Null) => return Vec::new(),
        (Type::String | Type::Bytes, _) if !value.is_string() => ("a string", "put it in quotes"),
        (Type::Int32 | Type::Int64, _) if !value.is_i64() => {
            ("a whole number", "write one without quotes")
        }
        (Type::Bool, _) if !value.is_boolean() => ("true or false", "write one without quotes"),
        (Type::List(_), _) => ("a list", "start each item with `- `"),
        (Type::Object(_) | Type::Map(_), _) => ("a map", "write its entries as `KEY: VALUE`"),
        _ => return Vec::new(),
    };
    vec![
        Blocker::new(Cause::Rejected, path, format!("{path} must be {name}")).with_remedy(help, []),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::parse_for_test;

    #[test]
    fn names_the_line_and_remedy_of_each_value() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: a\n  labels:\n    a.b/c: yes\n\
            spec:\n  containers:\n  - command: echo\n    env:\n    - {name: A, value: '1'}\n    \
            - name: B\n      value: 30\n    - {name: C, value: null}\n  priority: '1'\n";
        let document = &parse_for_test(text)[0];
        let mut found = Vec::from_iter(find_mistyped(&document.object).iter().map(|blocker| {
            let line = document.origin.locate(&blocker.field).unwrap().line;
            format!("{line:02}: {}; {}", blocker.message, blocker.suggest_remedy())
        }));
        found.sort();
        let expected = [
            "06: metadata.labels[a.b/c] must be a string; put it in quotes",
            "09: spec.containers[0].command must be a list; start each item with `- `",
            "13: spec.containers[0].env[1].value must be a string; put it in quotes",
            "15: spec.priority must be a whole number; write one without quotes",
        ];
        assert_eq!(found, expected);
    }
}
