//! ConfigMaps and Secrets. In: objects. Out: lines in kubectl's form. Never: a Secret's values.

use super::{
    generic::heading,
    text::{Text, pairs, scalar},
};
use crate::three_way_merge::LAST_APPLIED;
use serde_json::{Value, json};

pub fn config_map(object: &Value, out: &mut Text) {
    heading(object, out);
    section("Data", out);
    for (key, value) in pairs(&object["data"]) {
        out.raw(0, &format!("{key}:"));
        out.raw(0, "----");
        value.split('\n').for_each(|line| out.raw(0, line));
        out.raw(0, "");
    }
    section("BinaryData", out);
    for (key, value) in pairs(&object["binaryData"]) {
        out.raw(0, &format!("{key}: {}", size(&value)));
    }
    out.raw(0, "");
}

pub fn secret(object: &Value, out: &mut Text) {
    // What `apply` has noted is the whole manifest, with the values.
    let mut metadata = object["metadata"].clone();
    metadata.get_mut("annotations").and_then(Value::as_object_mut).map(|annotations| annotations.remove(LAST_APPLIED));
    heading(&json!({"metadata": metadata}), out);
    out.raw(0, "");
    out.line(0, "Type", scalar(&object["type"]));
    section("Data", out);
    for (key, value) in pairs(&object["data"]) {
        out.line(0, &key, size(&value));
    }
}

fn section(title: &str, out: &mut Text) {
    out.raw(0, "");
    out.raw(0, title);
    out.raw(0, "====");
}

/// Of what this Base64 text stands for: three bytes in four characters, without padding.
fn size(base64: &str) -> String {
    format!("{} bytes", base64.trim_end_matches('=').len() * 3 / 4)
}
