//! Encodes the Swagger document as an `openapi.v2.Document` protobuf for older kubectl versions
//! (spec/api.md 3.4).
//!
//! Field numbers come from `OpenAPIv2.proto` in google/gnostic.

use piecework_json::{Map, Text, Value};

/// A message under construction.
#[derive(Default)]
struct MessageWriter(Vec<u8>);

impl MessageWriter {
    fn write_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push((value as u8 & 0x7f) | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    fn write_bytes(&mut self, number: u64, bytes: &[u8]) {
        self.write_varint((number << 3) | 2);
        self.write_varint(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn write_string(&mut self, number: u64, value: &Value) {
        if let Some(text) = value.as_str().filter(|text| !text.is_empty()) {
            self.write_bytes(number, text.as_bytes());
        }
    }

    fn write_strings(&mut self, number: u64, value: &Value) {
        for text in value.as_array().into_iter().flatten() {
            self.write_bytes(number, text.as_str().unwrap_or_default().as_bytes());
        }
    }

    fn write_bool(&mut self, number: u64, value: &Value) {
        if value == &Value::Bool(true) {
            self.write_varint(number << 3);
            self.write_varint(1);
        }
    }

    fn write_message(&mut self, number: u64, inner: &MessageWriter) {
        self.write_bytes(number, &inner.0);
    }

    /// Writes a map entry as `{1: name, 2: value}`.
    fn write_map_entry(&mut self, number: u64, name: &str, value: &MessageWriter) {
        let mut pair = MessageWriter::default();
        pair.write_bytes(1, name.as_bytes());
        pair.write_message(2, value);
        self.write_message(number, &pair);
    }

    /// Writes every `x-` field as JSON, which is valid YAML.
    fn write_extensions(&mut self, number: u64, fields: &Map) {
        for (name, value) in fields.iter().filter(|(name, _)| name.starts_with("x-")) {
            let mut any = MessageWriter::default();
            any.write_bytes(2, value.to_string().as_bytes());
            self.write_map_entry(number, name, &any);
        }
    }
}

pub(super) fn encode(document: &Value) -> Vec<u8> {
    let mut message = MessageWriter::default();
    message.write_string(1, &document["swagger"]);
    let mut info = MessageWriter::default();
    info.write_string(1, &document["info"]["title"]);
    info.write_string(2, &document["info"]["version"]);
    message.write_message(2, &info);
    let mut paths = MessageWriter::default();
    for (path, item) in fields(&document["paths"]) {
        paths.write_map_entry(2, path, &encode_path_item(item));
    }
    message.write_message(8, &paths);
    let mut definitions = MessageWriter::default();
    for (name, definition) in fields(&document["definitions"]) {
        definitions.write_map_entry(1, name, &encode_schema(definition));
    }
    message.write_message(9, &definitions);
    message.0
}

fn fields(value: &Value) -> impl Iterator<Item = (&Text, &Value)> {
    value.as_object().into_iter().flatten()
}

fn encode_path_item(item: &Value) -> MessageWriter {
    let mut message = MessageWriter::default();
    for (number, method) in [(2, "get"), (3, "put"), (4, "post"), (5, "delete"), (8, "patch")] {
        if let Some(Value::Object(fields)) = item.get(method) {
            message.write_message(number, &encode_operation(fields));
        }
    }
    for parameter in item["parameters"].as_array().into_iter().flatten() {
        message.write_message(9, &encode_parameter(parameter));
    }
    message
}

fn encode_operation(fields: &Map) -> MessageWriter {
    let mut message = MessageWriter::default();
    let get = |name: &str| fields.get(name).unwrap_or(&Value::Null);
    message.write_strings(1, get("tags"));
    message.write_string(3, get("description"));
    message.write_string(5, get("operationId"));
    message.write_strings(6, get("produces"));
    message.write_strings(7, get("consumes"));
    for parameter in get("parameters").as_array().into_iter().flatten() {
        message.write_message(8, &encode_parameter(parameter));
    }
    let mut responses = MessageWriter::default();
    for (code, response) in self::fields(get("responses")) {
        let mut inner = MessageWriter::default();
        inner.write_string(1, &response["description"]);
        if response["schema"].is_object() {
            let mut item = MessageWriter::default();
            item.write_message(1, &encode_schema(&response["schema"]));
            inner.write_message(2, &item);
        }
        let mut value = MessageWriter::default();
        value.write_message(1, &inner);
        responses.write_map_entry(1, code, &value);
    }
    message.write_message(9, &responses);
    message.write_extensions(13, fields);
    message
}

/// Encodes `ParametersItem{1: Parameter{1: body | 2: NonBodyParameter{3: query | 4: path}}}`.
fn encode_parameter(fields: &Value) -> MessageWriter {
    let location = fields["in"].as_str().unwrap_or_default();
    let mut parameter = MessageWriter::default();
    if location == "body" {
        let mut body = MessageWriter::default();
        body.write_string(2, &fields["name"]);
        body.write_string(3, &fields["in"]);
        body.write_bool(4, &fields["required"]);
        body.write_message(5, &encode_schema(&fields["schema"]));
        parameter.write_message(1, &body);
    } else {
        // Both messages share their first fields, but a query parameter has one more before its
        // type.
        let (number, type_number) = if location == "path" { (4, 5) } else { (3, 6) };
        let mut inner = MessageWriter::default();
        inner.write_bool(1, &fields["required"]);
        inner.write_string(2, &fields["in"]);
        inner.write_string(3, &fields["description"]);
        inner.write_string(4, &fields["name"]);
        inner.write_string(type_number, &fields["type"]);
        inner.write_bool(type_number + 14, &fields["uniqueItems"]);
        let mut non_body = MessageWriter::default();
        non_body.write_message(number, &inner);
        parameter.write_message(2, &non_body);
    }
    let mut item = MessageWriter::default();
    item.write_message(1, &parameter);
    item
}

fn encode_schema(value: &Value) -> MessageWriter {
    let mut message = MessageWriter::default();
    let Some(map) = value.as_object() else { return message };
    message.write_string(1, &value["$ref"]);
    message.write_string(2, &value["format"]);
    message.write_string(4, &value["description"]);
    message.write_strings(19, &value["required"]);
    if value["additionalProperties"].is_object() {
        let mut item = MessageWriter::default();
        item.write_message(1, &encode_schema(&value["additionalProperties"]));
        message.write_message(21, &item);
    }
    if value["type"].is_string() {
        let mut item = MessageWriter::default();
        item.write_string(1, &value["type"]);
        message.write_message(22, &item);
    }
    if value["items"].is_object() {
        let mut item = MessageWriter::default();
        item.write_message(1, &encode_schema(&value["items"]));
        message.write_message(23, &item);
    }
    if value["properties"].is_object() {
        let mut properties = MessageWriter::default();
        for (name, property) in fields(&value["properties"]) {
            properties.write_map_entry(1, name, &encode_schema(property));
        }
        message.write_message(25, &properties);
    }
    message.write_extensions(31, map);
    message
}
