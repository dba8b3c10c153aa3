//! The fuzz target for the schemas of custom resources.
//!
//! An input is a JSON list of a field's schema and its new and old value. In addition to the common
//! invariants, defaulting is idempotent, and a valid object can be read again.

use piecework_api::custom::schema::Schema;
use piecework_json::json;

pub(crate) const TOKENS: &[&str] = &[
    r#""default":{},"#,
    r#""nullable":true,"#,
    r#""additionalProperties":true,"#,
    r#""not":{"enum":[1]},"#,
    r#""multipleOf":0,"#,
    r#""format":"duration","#,
    r#""x-kubernetes-list-type":"set","#,
    r#""x-kubernetes-preserve-unknown-fields":true,"#,
    "null,",
    "9223372036854775808",
    "(?i)",
    "{2,9}",
    "[[:^alpha:]é-]",
    r"\\Q",
    r"\\x{",
    r"\\pN",
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let list = json!({
        "type": "array",
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["k"],
        "items": {"type": "object", "default": {}, "properties": {
            "k": {"type": "string", "default": "x", "maxLength": 3},
            "v": {"x-kubernetes-int-or-string": true},
        }},
    });
    let resource = json!({
        "type": "object",
        "x-kubernetes-embedded-resource": true,
        "x-kubernetes-preserve-unknown-fields": true,
    });
    let seeds = [
        json!([list, [null, {"k": "y", "v": 1.0, "unknown": 1}], [{"k": "y"}]]),
        json!([resource, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}}, {}]),
        json!([{"type": "string", "pattern": r"^(?P<n>[\w-.]{1,3}|\101)\b"}, "a.b", ""]),
        json!([{"type": "string", "format": "duration"}, "1.5 days 2h", "1s"]),
        json!([{"type": "number", "oneOf": [{"minimum": 1.5}, {"multipleOf": 2}]}, 3, 0.5]),
    ];
    seeds.iter().map(|seed| seed.to_string().into_bytes()).collect()
}

pub(crate) fn fuzz_schemas(bytes: &[u8]) {
    let Ok(input) = piecework_json::from_slice(bytes) else { return };
    let [properties, mut new, mut old] = [0_usize, 1, 2].map(|index| json!({"a": input[index]}));
    let source = json!({"type": "object", "properties": properties});
    let Ok(schema) = Schema::parse(&source, "schema") else { return };
    for object in [&mut new, &mut old] {
        if schema.prune(object).is_err() {
            return;
        }
        schema.apply_defaults(object);
    }
    schema.validate(&new, Some(&old));
    let mut stored = new.clone();
    schema.apply_defaults(&mut stored);
    assert_eq!(stored, new, "defaulting is not idempotent");
    if schema.validate(&new, None).errors.is_empty() {
        schema.prune(&mut stored).expect("a valid object cannot be read");
    }
}
