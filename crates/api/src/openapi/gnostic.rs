//! Encodes the Swagger document as an `openapi.v2.Document` protobuf for older kubectl versions
//! (spec/api.md 3.4).
//!
//! Field numbers come from `OpenAPIv2.proto` in google/gnostic.

use piecework_json::{Map, Text, Value};

/// A message under construction.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push((value as u8 & 0x7f) | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    fn bytes(&mut self, number: u64, bytes: &[u8]) {
        self.varint((number << 3) | 2);
        self.varint(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn string(&mut self, number: u64, value: &Value) {
        if let Some(text) = value.as_str().filter(|text| !text.is_empty()) {
            self.bytes(number, text.as_bytes());
        }
    }

    fn strings(&mut self, number: u64, value: &Value) {
        for text in value.as_array().into_iter().flatten() {
            self.bytes(number, text.as_str().unwrap_or_default().as_bytes());
        }
    }

    fn flag(&mut self, number: u64, value: &Value) {
        if value == &Value::Bool(true) {
            self.varint(number << 3);
            self.varint(1);
        }
    }

    fn message(&mut self, number: u64, inner: &Message) {
        self.bytes(number, &inner.0);
    }

    /// Writes a map entry as `{1: name, 2: value}`.
    fn map_entry(&mut self, number: u64, name: &str, value: &Message) {
        let mut pair = Message::default();
        pair.bytes(1, name.as_bytes());
        pair.message(2, value);
        self.message(number, &pair);
    }

    /// Writes every `x-` field as JSON, which is valid YAML.
    fn extensions(&mut self, number: u64, fields: &Map) {
        for (name, value) in fields.iter().filter(|(name, _)| name.starts_with("x-")) {
            let mut any = Message::default();
            any.bytes(2, value.to_string().as_bytes());
            self.map_entry(number, name, &any);
        }
    }
}

pub(super) fn encode(document: &Value) -> Vec<u8> {
    let mut message = Message::default();
    message.string(1, &document["swagger"]);
    let mut info = Message::default();
    info.string(1, &document["info"]["title"]);
    info.string(2, &document["info"]["version"]);
    message.message(2, &info);
    let mut paths = Message::default();
    for (path, item) in fields(&document["paths"]) {
        paths.map_entry(2, path, &path_item(item));
    }
    message.message(8, &paths);
    let mut definitions = Message::default();
    for (name, definition) in fields(&document["definitions"]) {
        definitions.map_entry(1, name, &schema(definition));
    }
    message.message(9, &definitions);
    message.0
}

fn fields(value: &Value) -> impl Iterator<Item = (&Text, &Value)> {
    value.as_object().into_iter().flatten()
}

fn path_item(item: &Value) -> Message {
    let mut message = Message::default();
    for (number, method) in [(2, "get"), (3, "put"), (4, "post"), (5, "delete"), (8, "patch")] {
        if let Some(Value::Object(fields)) = item.get(method) {
            message.message(number, &operation(fields));
        }
    }
    for parameter in item["parameters"].as_array().into_iter().flatten() {
        message.message(9, &parameters_item(parameter));
    }
    message
}

fn operation(fields: &Map) -> Message {
    let mut message = Message::default();
    let get = |name: &str| fields.get(name).unwrap_or(&Value::Null);
    message.strings(1, get("tags"));
    message.string(3, get("description"));
    message.string(5, get("operationId"));
    message.strings(6, get("produces"));
    message.strings(7, get("consumes"));
    for parameter in get("parameters").as_array().into_iter().flatten() {
        message.message(8, &parameters_item(parameter));
    }
    let mut responses = Message::default();
    for (code, response) in self::fields(get("responses")) {
        let mut inner = Message::default();
        inner.string(1, &response["description"]);
        if response["schema"].is_object() {
            let mut item = Message::default();
            item.message(1, &schema(&response["schema"]));
            inner.message(2, &item);
        }
        let mut value = Message::default();
        value.message(1, &inner);
        responses.map_entry(1, code, &value);
    }
    message.message(9, &responses);
    message.extensions(13, fields);
    message
}

/// `ParametersItem{1: Parameter{1: body | 2: NonBodyParameter{3: query | 4: path}}}`
fn parameters_item(fields: &Value) -> Message {
    let location = fields["in"].as_str().unwrap_or_default();
    let mut parameter = Message::default();
    if location == "body" {
        let mut body = Message::default();
        body.string(2, &fields["name"]);
        body.string(3, &fields["in"]);
        body.flag(4, &fields["required"]);
        body.message(5, &schema(&fields["schema"]));
        parameter.message(1, &body);
    } else {
        // Both messages share their first fields, but a query parameter has one more before its
        // type.
        let (number, type_number) = if location == "path" { (4, 5) } else { (3, 6) };
        let mut inner = Message::default();
        inner.flag(1, &fields["required"]);
        inner.string(2, &fields["in"]);
        inner.string(3, &fields["description"]);
        inner.string(4, &fields["name"]);
        inner.string(type_number, &fields["type"]);
        inner.flag(type_number + 14, &fields["uniqueItems"]);
        let mut non_body = Message::default();
        non_body.message(number, &inner);
        parameter.message(2, &non_body);
    }
    let mut item = Message::default();
    item.message(1, &parameter);
    item
}

fn schema(value: &Value) -> Message {
    let mut message = Message::default();
    let Some(map) = value.as_object() else { return message };
    message.string(1, &value["$ref"]);
    message.string(2, &value["format"]);
    message.string(4, &value["description"]);
    message.strings(19, &value["required"]);
    if value["additionalProperties"].is_object() {
        let mut item = Message::default();
        item.message(1, &schema(&value["additionalProperties"]));
        message.message(21, &item);
    }
    if value["type"].is_string() {
        let mut item = Message::default();
        item.string(1, &value["type"]);
        message.message(22, &item);
    }
    if value["items"].is_object() {
        let mut item = Message::default();
        item.message(1, &schema(&value["items"]));
        message.message(23, &item);
    }
    if value["properties"].is_object() {
        let mut properties = Message::default();
        for (name, property) in fields(&value["properties"]) {
            properties.map_entry(1, name, &schema(property));
        }
        message.message(25, &properties);
    }
    message.extensions(31, map);
    message
}
