//! Encodes JSON objects as `application/vnd.kubernetes.protobuf` (spec/api.md 1.1).
//!
//! Tables and discovery documents have no protobuf form. The newest fields have no field number in
//! the schema and are omitted (docs/reference/compat.md).

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use piecework_api::{
    kinds,
    schema::{self, Definition, Field, NumberTarget, Type},
};
use piecework_json::{Map, Value, json};

use super::{MAGIC, find_definition};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";

/// Returns the field numbers of a list's `metadata` and `items`. They are the same in all of
/// Kubernetes' `generated.proto` files except that of `meta.k8s.io/v1beta1`.
fn list_field_numbers(api_version: &str) -> (u32, u32) {
    if api_version == "meta.k8s.io/v1beta1" { (2, 1) } else { (1, 2) }
}

/// Encodes an object in its envelope (`k8s\0` and an `Unknown` message). Returns `None` if its kind
/// has no protobuf message.
pub fn encode(object: &Value) -> Option<Vec<u8>> {
    encode_list_head(object, 0)
}

/// Encodes the start of a list. It must be followed by `items_len` bytes written with
/// [`write_list_item`].
pub fn encode_list_head(list: &Value, items_len: usize) -> Option<Vec<u8>> {
    let api_version = list["apiVersion"].as_str()?;
    let kind = list["kind"].as_str()?;
    let raw = encode_body(list)?;
    let mut type_meta = Vec::with_capacity(api_version.len() + kind.len() + 4);
    write_delimited(&mut type_meta, 1, api_version.as_bytes());
    write_delimited(&mut type_meta, 2, kind.as_bytes());
    let mut envelope = Vec::with_capacity(raw.len() + type_meta.len() + 20);
    envelope.extend_from_slice(MAGIC);
    write_delimited(&mut envelope, 1, &type_meta);
    write_tag(&mut envelope, 2, 2);
    write_raw_varint(&mut envelope, (raw.len() + items_len) as u64);
    envelope.extend_from_slice(&raw);
    Some(envelope)
}

/// Appends an object as a list item. Returns `None` if its kind has no protobuf message.
pub fn write_list_item(out: &mut Vec<u8>, object: &Value) -> Option<()> {
    let (_, items) = list_field_numbers(object["apiVersion"].as_str()?);
    write_delimited(out, items, &encode_body(object)?);
    Some(())
}

fn encode_body(object: &Value) -> Option<Vec<u8>> {
    let api_version = object["apiVersion"].as_str()?;
    let mut raw = Vec::new();
    match (api_version.strip_prefix("meta.k8s.io/"), object["kind"].as_str()?) {
        (Some(_), "PartialObjectMetadata") => {
            write_message_field(&mut raw, 1, OBJECT_META, object.get("metadata"))?
        }
        (Some(_), "PartialObjectMetadataList") => {
            let (metadata, _) = list_field_numbers(api_version);
            write_message_field(&mut raw, metadata, LIST_META, object.get("metadata"))?;
            object["items"]
                .as_array()
                .into_iter()
                .flatten()
                .try_for_each(|item| write_list_item(&mut raw, item))?;
        }
        (_, kind) => match find_definition(api_version, kind) {
            Some(definition) => {
                write_message(definition, &definition.numbers, object.as_object()?, &mut raw)
            }
            None => write_message_field(
                &mut raw,
                1,
                empty_kind_metadata(api_version, kind)?,
                object.get("metadata"),
            )?,
        },
    }
    Some(raw)
}

/// Returns the type of `metadata` in an always-empty kind or its list. The schema omits these
/// kinds: the server only sends their empty lists and bookmarks, which have no other field.
fn empty_kind_metadata(api_version: &str, kind: &str) -> Option<&'static str> {
    let (kind, metadata) =
        kind.strip_suffix("List").map_or((kind, OBJECT_META), |item| (item, LIST_META));
    kinds::is_always_empty(api_version, kind).then_some(metadata)
}

/// Encodes a length-prefixed watch frame: `WatchEvent {1: type, 2: RawExtension {1: envelope}}`.
pub fn encode_watch_event(event: &str, envelope: &[u8]) -> Vec<u8> {
    let mut object = Vec::with_capacity(envelope.len() + 12);
    write_delimited(&mut object, 1, envelope);
    let mut frame = vec![0; 4];
    frame.reserve(object.len() + event.len() + 16);
    write_delimited(&mut frame, 1, event.as_bytes());
    write_delimited(&mut frame, 2, &object);
    let length = u32::try_from(frame.len() - 4).unwrap_or(u32::MAX);
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}

/// Writes a message field of the named definition.
fn write_message_field(
    out: &mut Vec<u8>,
    number: u32,
    definition: &str,
    value: Option<&Value>,
) -> Option<()> {
    let definition = schema::definition(definition)?;
    let mut inner = Vec::new();
    write_message(definition, &definition.numbers, value?.as_object()?, &mut inner);
    write_delimited(out, number, &inner);
    Some(())
}

fn write_message(
    definition: &Definition,
    numbers: &BTreeMap<u32, NumberTarget>,
    object: &Map,
    out: &mut Vec<u8>,
) {
    for (number, mapping) in numbers {
        match mapping {
            NumberTarget::Field(index) => {
                let field = &definition.fields[*index];
                if let Some(value) = object.get(&field.name) {
                    write_field(field, *number, value, out);
                }
            }
            NumberTarget::Flattened(inner_numbers) => {
                let mut inner = Vec::new();
                write_message(definition, inner_numbers, object, &mut inner);
                if !inner.is_empty() {
                    write_delimited(out, *number, &inner);
                }
            }
        }
    }
}

fn write_field(field: &Field, number: u32, value: &Value, out: &mut Vec<u8>) {
    match (&field.field_type, value) {
        (Type::List(element), Value::Array(list)) => {
            list.iter().for_each(|value| write_value(element, number, value, out))
        }
        (Type::Map(element), Value::Object(map)) => {
            for (key, value) in map {
                let mut entry = Vec::new();
                write_delimited(&mut entry, 1, key.as_bytes());
                match (&**element, value) {
                    (Type::List(element), Value::Array(list)) if field.wrapped => {
                        let mut wrapped = Vec::new();
                        list.iter().for_each(|value| write_value(element, 1, value, &mut wrapped));
                        write_delimited(&mut entry, 2, &wrapped);
                    }
                    _ => write_value(element, 2, value, &mut entry),
                }
                write_delimited(out, number, &entry);
            }
        }
        (other, value) => write_value(other, number, value, out),
    }
}

/// Writes a single value. Mismatched types are skipped, since stored objects were checked against
/// the same schema.
fn write_value(value_type: &Type, number: u32, value: &Value, out: &mut Vec<u8>) {
    match (value_type, value) {
        (Type::Json, Value::Null) => write_delimited(out, number, &[]),
        (_, Value::Null) => {}
        (Type::Union(id), value) => {
            if let Some(field) = id.get().select_alternative(value) {
                // Go clients expect `allows` to be true beside a schema.
                let mut message = json!({"allows": true});
                message[field.name.as_str()] = value.clone();
                write_value(&Type::Object(*id), number, &message, out);
            }
        }
        (Type::Object(id), Value::Object(object)) => {
            let mut inner = Vec::new();
            write_message(id.get(), &id.get().numbers, object, &mut inner);
            write_delimited(out, number, &inner);
        }
        (Type::String, Value::String(text)) => write_delimited(out, number, text.as_bytes()),
        (Type::Int32 | Type::Int64, Value::Number(value)) => {
            if let Some(value) = value.as_i64() {
                write_varint(out, number, value.cast_unsigned());
            }
        }
        (Type::Bool, Value::Bool(flag)) => write_varint(out, number, u64::from(*flag)),
        (Type::Double, Value::Number(value)) => {
            write_tag(out, number, 1);
            out.extend_from_slice(&value.as_f64().unwrap_or_default().to_le_bytes());
        }
        (Type::Bytes, Value::String(text)) => {
            if let Ok(bytes) = STANDARD.decode(text) {
                write_delimited(out, number, &bytes);
            }
        }
        (Type::Time | Type::MicroTime, Value::String(text)) => {
            if let Ok(time) = text.parse::<Timestamp>() {
                let mut inner = Vec::new();
                write_varint(&mut inner, 1, time.as_second().cast_unsigned());
                write_varint(&mut inner, 2, i64::from(time.subsec_nanosecond()).cast_unsigned());
                write_delimited(out, number, &inner);
            }
        }
        (Type::Quantity, value) => {
            let mut inner = Vec::new();
            write_delimited(&mut inner, 1, format_scalar(value).as_bytes());
            write_delimited(out, number, &inner);
        }
        (Type::IntOrString, value) => {
            let mut inner = Vec::new();
            match value {
                Value::String(text) => {
                    write_varint(&mut inner, 1, 1);
                    write_delimited(&mut inner, 3, text.as_bytes());
                }
                value => {
                    write_varint(&mut inner, 1, 0);
                    write_varint(&mut inner, 2, value.as_i64().unwrap_or_default().cast_unsigned());
                }
            }
            write_delimited(out, number, &inner);
        }
        (Type::Any | Type::Json, value) => {
            let mut inner = Vec::new();
            write_delimited(&mut inner, 1, value.to_string().as_bytes());
            write_delimited(out, number, &inner);
        }
        _ => {}
    }
}

fn format_scalar(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn write_tag(out: &mut Vec<u8>, number: u32, wire_type: u64) {
    write_raw_varint(out, u64::from(number) << 3 | wire_type);
}

fn write_varint(out: &mut Vec<u8>, number: u32, value: u64) {
    write_tag(out, number, 0);
    write_raw_varint(out, value);
}

fn write_delimited(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    write_tag(out, number, 2);
    write_raw_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Writes a base-128 varint without a tag.
fn write_raw_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
