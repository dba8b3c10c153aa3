//! JSON objects to `application/vnd.kubernetes.protobuf`, driven by the same field numbers as the decoder (spec/api.md 1.1).
//! In: an object, a list, a Status or metadata only, as the server answers with. Out: an envelope; None for what has no message (Tables,
//! documents of discovery). Never: a field under a number that the schema does not know: the newest fields have none yet and are left out
//! (docs/compat.md).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use piecework_json::{Map, Value};

use super::{MAGIC, find_definition};
use crate::{
    kinds,
    schema::{self, Definition, Field, Number, Type},
};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";

/// Returns the field numbers of a list's `metadata` and `items`. They are the same in all of
/// Kubernetes' `generated.proto` files except that of `meta.k8s.io/v1beta1`.
fn list_field_numbers(api_version: &str) -> (u32, u32) {
    if api_version == "meta.k8s.io/v1beta1" { (2, 1) } else { (1, 2) }
}

/// An object in its envelope (`k8s\0` and a message `Unknown`).
pub fn encode(object: &Value) -> Option<Vec<u8>> {
    list_head(object, 0)
}

/// The envelope of a list without its items, which follow it as `list_item` writes them. `following`: their bytes.
pub fn list_head(list: &Value, following: usize) -> Option<Vec<u8>> {
    let (api_version, kind) = (list["apiVersion"].as_str()?, list["kind"].as_str()?);
    let raw = without_envelope(list)?;
    let mut type_meta = Vec::with_capacity(api_version.len() + kind.len() + 4);
    delimited(&mut type_meta, 1, api_version.as_bytes());
    delimited(&mut type_meta, 2, kind.as_bytes());
    let mut envelope = Vec::with_capacity(raw.len() + type_meta.len() + 20);
    envelope.extend_from_slice(MAGIC);
    delimited(&mut envelope, 1, &type_meta);
    key(&mut envelope, 2, 2);
    number_bytes(&mut envelope, (raw.len() + following) as u64);
    envelope.extend_from_slice(&raw);
    Some(envelope)
}

/// Adds an object as one of a list's items.
pub fn list_item(out: &mut Vec<u8>, object: &Value) -> Option<()> {
    let (_, items) = list_field_numbers(object["apiVersion"].as_str()?);
    delimited(out, items, &without_envelope(object)?);
    Some(())
}

fn without_envelope(object: &Value) -> Option<Vec<u8>> {
    let api_version = object["apiVersion"].as_str()?;
    let mut raw = Vec::new();
    match (api_version.strip_prefix("meta.k8s.io/"), object["kind"].as_str()?) {
        (Some(_), "PartialObjectMetadata") => part(&mut raw, 1, OBJECT_META, object.get("metadata"))?,
        (Some(_), "PartialObjectMetadataList") => {
            let (metadata, _) = list_field_numbers(api_version);
            part(&mut raw, metadata, LIST_META, object.get("metadata"))?;
            object["items"].as_array().into_iter().flatten().try_for_each(|item| list_item(&mut raw, item))?;
        }
        (_, kind) => match find_definition(api_version, kind) {
            Some(definition) => message(definition, &definition.numbers, object.as_object()?, &mut raw),
            None => part(&mut raw, 1, empty_kind_metadata(api_version, kind)?, object.get("metadata"))?,
        },
    }
    Some(raw)
}

/// Returns the type of `metadata` in an always-empty kind or its list. The schema omits these
/// kinds: the server only sends their empty lists and bookmarks, which have no other field.
fn empty_kind_metadata(api_version: &str, kind: &str) -> Option<&'static str> {
    let (kind, metadata) = kind.strip_suffix("List").map_or((kind, OBJECT_META), |item| (item, LIST_META));
    kinds::is_always_empty(api_version, kind).then_some(metadata)
}

/// One event of a watch: a frame that begins with its length, and in it `WatchEvent {1: type, 2: RawExtension {1: envelope}}`.
pub fn watch_event(event: &str, envelope: &[u8]) -> Vec<u8> {
    let mut object = Vec::with_capacity(envelope.len() + 12);
    delimited(&mut object, 1, envelope);
    let mut frame = vec![0; 4];
    frame.reserve(object.len() + event.len() + 16);
    delimited(&mut frame, 1, event.as_bytes());
    delimited(&mut frame, 2, &object);
    let length = u32::try_from(frame.len() - 4).unwrap_or(u32::MAX);
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}

/// One field that is a message of the named definition.
fn part(out: &mut Vec<u8>, number: u32, definition: &str, value: Option<&Value>) -> Option<()> {
    let definition = schema::definition(definition)?;
    let mut inner = Vec::new();
    message(definition, &definition.numbers, value?.as_object()?, &mut inner);
    delimited(out, number, &inner);
    Some(())
}

fn message(definition: &Definition, numbers: &BTreeMap<u32, Number>, object: &Map, out: &mut Vec<u8>) {
    for (number, what) in numbers {
        match what {
            Number::Field(index) => {
                let field = &definition.fields[*index];
                if let Some(value) = object.get(&field.name) {
                    write_field(field, *number, value, out);
                }
            }
            Number::Flattened(inner_numbers) => {
                let mut inner = Vec::new();
                message(definition, inner_numbers, object, &mut inner);
                if !inner.is_empty() {
                    delimited(out, *number, &inner);
                }
            }
        }
    }
}

fn write_field(field: &Field, number: u32, value: &Value, out: &mut Vec<u8>) {
    match (&field.field_type, value) {
        (Type::List(element), Value::Array(list)) => list.iter().for_each(|value| single(element, number, value, out)),
        (Type::Map(element), Value::Object(map)) => {
            for (key, value) in map {
                let mut entry = Vec::new();
                delimited(&mut entry, 1, key.as_bytes());
                match (&**element, value) {
                    (Type::List(element), Value::Array(list)) if field.wrapped => {
                        let mut wrapped = Vec::new();
                        list.iter().for_each(|value| single(element, 1, value, &mut wrapped));
                        delimited(&mut entry, 2, &wrapped);
                    }
                    _ => single(element, 2, value, &mut entry),
                }
                delimited(out, number, &entry);
            }
        }
        (other, value) => single(other, number, value, out),
    }
}

/// A value that stands on its own. What does not have its type is left out: stored objects were checked against the same schema.
fn single(value_type: &Type, number: u32, value: &Value, out: &mut Vec<u8>) {
    match (value_type, value) {
        (_, Value::Null) => {}
        (Type::Object(id), Value::Object(object)) => {
            let mut inner = Vec::new();
            message(id.get(), &id.get().numbers, object, &mut inner);
            delimited(out, number, &inner);
        }
        (Type::String, Value::String(text)) => delimited(out, number, text.as_bytes()),
        (Type::Int32 | Type::Int64, Value::Number(value)) => {
            if let Some(value) = value.as_i64() {
                varint(out, number, value.cast_unsigned());
            }
        }
        (Type::Bool, Value::Bool(flag)) => varint(out, number, u64::from(*flag)),
        (Type::Double, Value::Number(value)) => {
            key(out, number, 1);
            out.extend_from_slice(&value.as_f64().unwrap_or_default().to_le_bytes());
        }
        (Type::Bytes, Value::String(text)) => {
            if let Ok(bytes) = STANDARD.decode(text) {
                delimited(out, number, &bytes);
            }
        }
        (Type::Time | Type::MicroTime, Value::String(text)) => {
            if let Ok(time) = text.parse::<Timestamp>() {
                let mut inner = Vec::new();
                varint(&mut inner, 1, time.as_second().cast_unsigned());
                varint(&mut inner, 2, i64::from(time.subsec_nanosecond()).cast_unsigned());
                delimited(out, number, &inner);
            }
        }
        (Type::Quantity, value) => {
            let mut inner = Vec::new();
            delimited(&mut inner, 1, scalar_text(value).as_bytes());
            delimited(out, number, &inner);
        }
        (Type::IntOrString, value) => {
            let mut inner = Vec::new();
            match value {
                Value::String(text) => {
                    varint(&mut inner, 1, 1);
                    delimited(&mut inner, 3, text.as_bytes());
                }
                value => {
                    varint(&mut inner, 1, 0);
                    varint(&mut inner, 2, value.as_i64().unwrap_or_default().cast_unsigned());
                }
            }
            delimited(out, number, &inner);
        }
        (Type::Any, value) => {
            let mut inner = Vec::new();
            delimited(&mut inner, 1, value.to_string().as_bytes());
            delimited(out, number, &inner);
        }
        _ => {}
    }
}

fn scalar_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn key(out: &mut Vec<u8>, number: u32, wire_type: u64) {
    number_bytes(out, u64::from(number) << 3 | wire_type);
}

fn varint(out: &mut Vec<u8>, number: u32, value: u64) {
    key(out, number, 0);
    number_bytes(out, value);
}

fn delimited(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    key(out, number, 2);
    number_bytes(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Seven bits a byte, the lowest first.
fn number_bytes(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
