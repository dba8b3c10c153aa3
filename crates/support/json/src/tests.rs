//! Tests that values behave like `serde_json`'s and that clones are isolated.
#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use serde_json::Value as Model;

use crate::{
    Map, Projection, Value, from_slice_strict, from_value, iter_raw_fields, json, to_value,
};

/// Generates inline and heap-allocated keys: few enough to collide, but more than the list
/// representation holds.
fn name() -> impl Strategy<Value = String> {
    (0..70_usize)
        .prop_map(|number| format!("{}{}{number}", "a".repeat(number % 2), "é".repeat(number % 16)))
}

fn model() -> impl Strategy<Value = Model> {
    let scalar = prop_oneof![
        Just(Model::Null),
        any::<bool>().prop_map(Model::from),
        any::<i64>().prop_map(Model::from),
        any::<u64>().prop_map(Model::from),
        any::<i16>().prop_map(|quarters| Model::from(f64::from(quarters) / 4.0)),
        any::<String>().prop_map(Model::from),
        r#"[ -#\x00\n\x1f\x7f\[\]\\{},:é]{0,20}"#.prop_map(Model::from),
    ];
    scalar.prop_recursive(3, 100, 20, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Model::from),
            prop::collection::vec((name(), inner), 0..50).prop_map(Model::from_iter),
        ]
    })
}

/// Generates slightly corrupted, usually invalid JSON.
fn damaged() -> impl Strategy<Value = String> {
    let edit = (any::<prop::sample::Index>(), 0..3_usize, r#"[ \n\t"\[\]\\{},:01.eu+é-]{0,2}"#);
    (model(), prop::collection::vec(edit, 1..3)).prop_map(|(model, edits)| {
        let mut text = Vec::from_iter(model.to_string().chars());
        for (position, removed, added) in edits {
            let index = position.index(text.len() + 1);
            text.splice(index..text.len().min(index + removed), added.chars());
        }
        text.into_iter().collect()
    })
}

proptest! {
    #[test]
    fn compact_text_round_trips(model in model()) {
        let text = model.to_string();
        let mut written = Vec::new();
        from_slice_strict(text.as_bytes()).unwrap().write(&mut written);
        prop_assert_eq!(written, text.as_bytes());
        let fields = model
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, value)| (name.as_str(), value.to_string()));
        prop_assert!(
            iter_raw_fields(&text).map(|(name, value)| (name, value.to_owned())).eq(fields)
        );
        prop_assert_eq!(Projection::AllBut(&[]).apply(&text), Some(text));
    }

    #[test]
    fn damaged_text_parses_like_serde_json(text in damaged()) {
        let model = serde_json::from_str::<Model>(&text).ok().map(Value::from);
        prop_assert!(from_slice_strict(text.as_bytes()).is_none_or(|value| Some(value) == model));
        let document = format!(r#"{{"field":{text}}}"#);
        let projected =
            Projection::AllBut(&[]).apply(&document).and_then(|text| text.parse::<Model>().ok());
        prop_assert_eq!(projected, document.parse::<Model>().ok());
    }

    #[test]
    fn conversions_match_serde_json(model in model()) {
        let value = Value::from(model.clone());
        prop_assert_eq!(value.to_string(), model.to_string());
        prop_assert_eq!(format!("{value:#}"), format!("{model:#}"));
        prop_assert_eq!(&to_value(&model).unwrap(), &value);
        prop_assert_eq!(from_value::<Model>(&value).unwrap(), model);
    }

    #[test]
    fn mutations_match_serde_json_and_preserve_clones(
        changes in prop::collection::vec((0..8, name(), 0..3_i32), 0..150)
    ) {
        let mut map = Map::new();
        let mut model = serde_json::Map::new();
        let mut copies = Vec::new();
        for (change, name, number) in changes {
            let before = map.clone();
            let model_before = model.clone();
            match change {
                0 => prop_assert_eq!(map.remove(&name), model.remove(&name).map(Value::from)),
                1 => {
                    map.retain(|key, _| *key != name);
                    model.remove(&name);
                }
                2 => prop_assert_eq!(
                    map.get_mut(&name).map(Value::take),
                    model.get_mut(&name).map(|value| value.take().into())
                ),
                3 => {
                    map.values_mut().take(2).for_each(|value| value["all"] = number.into());
                    model.values_mut().take(2).for_each(|value| value["all"] = number.into());
                }
                4 | 5 => {
                    map.get_or_insert_with(&name, || json!({"new": true}))["a"]["b"] =
                        number.into();
                    model.entry(&name).or_insert(serde_json::json!({"new": true}))["a"]["b"] =
                        number.into();
                }
                _ => prop_assert_eq!(
                    map.insert(&name, json!({})),
                    model.insert(name, serde_json::json!({})).map(Value::from)
                ),
            }
            prop_assert_eq!((map.len(), map == before), (model.len(), model == model_before));
            copies.push((before, model_before));
        }
        for (copy, model) in copies.into_iter().rev().step_by(5) {
            prop_assert_eq!(Value::Object(copy).to_string(), Model::Object(model).to_string());
        }
    }
}

#[test]
fn clone_shares_unchanged_subtrees() {
    let old = json!({"spec": {"a": 1}, "status": {"b": 2}});
    let mut new = old.clone();
    new["status"]["b"] = 3.into();
    assert_eq!(
        (
            new["spec"].get_mut("missing").cloned(),
            new["spec"].as_object_mut().unwrap().remove("missing")
        ),
        (None, None)
    );
    let shared =
        |name: &str| old[name].as_object().unwrap().is_shared_with(new[name].as_object().unwrap());
    assert_eq!((shared("spec"), shared("status")), (true, false));
}

#[test]
fn literals_and_pointers() {
    let name = "a/~";
    let none = None::<i32>;
    let value = json!({
        name: [null, -1, 1 + 1, {"b": none}, [],],
        (name.repeat(2)): name.len() > 1,
        "c": {},
    });
    assert_eq!(value.to_string(), r#"{"a/~":[null,-1,2,{"b":null},[]],"a/~a/~":true,"c":{}}"#);
    for pointer in ["", "/a~1~0/1", "/a~1~0/3/b", "/a~1~0/9", "/c/", "c", "/missing/0"] {
        assert_eq!(
            value.pointer(pointer).map(Model::from).as_ref(),
            Model::from(&value).pointer(pointer),
            "{pointer}"
        );
    }
}

#[test]
fn strict_parsing_rejects_duplicates_and_invalid_json() {
    let deep = "[".repeat(100_000);
    for text in [
        r#"{"a":1,"b":2,"\u0061":3}"#,
        r#"{"a":1,}"#,
        "[1,]",
        "01",
        "1e999",
        "\"\t\"",
        r#""\ud800""#,
        r#""\é""#,
        r#""\"#,
        "{}{}",
        "",
        &deep,
    ] {
        assert_eq!(from_slice_strict(text.as_bytes()), None, "{text}");
    }
    assert_eq!(from_slice_strict(b"{\"b\":1,\"a\":2}\n"), Some(json!({"a": 0, "b": 1, "a": 2})));
}

#[test]
fn projections() {
    use Projection::{All, AllBut, Nothing, Only};
    const PROJECTION: Projection = AllBut(&[("a", Nothing), ("b", Only(&[("c", All)]))]);
    let rows = [
        (r#"{"a":{"x":["}\"]"]},"z":{"a":1}}"#, Some(r#"{"z":{"a":1}}"#)),
        (
            r#"{"b":[{"c":[1],"d":2},{"d":3},null,[{"d":4}]],"a":1}"#,
            Some(r#"{"b":[{"c":[1]},{},null,[{}]]}"#),
        ),
        (r#"{"b":[],"z":","}"#, Some(r#"{"b":[],"z":","}"#)),
        (r#"{"a":[{"x":1}],"y":{"a":[1]},"z":2}"#, Some(r#"{"y":{"a":[1]},"z":2}"#)),
        (r#"{"a":["],","x","]},\"x"],"z":2}"#, Some(r#"{"z":2}"#)),
        (r#"{"a":["],\"x",[1],"x"],"z":2}"#, Some(r#"{"z":2}"#)),
        (r#"{"a":[[1],"x"],"z":2}"#, Some(r#"{"z":2}"#)),
        (r#"{"b": {"d":1}}"#, Some(r#"{"b":{}}"#)),
        (r#"{"b":{"\u0063":1}}"#, Some(r#"{"b":{"c":1}}"#)),
        (r#"{"a":{"#, None),
        (r#"{"a":1},"more":{}"#, None),
    ];
    for (text, projection) in rows {
        assert_eq!(PROJECTION.apply(text).as_deref(), projection, "{text}");
    }
}
