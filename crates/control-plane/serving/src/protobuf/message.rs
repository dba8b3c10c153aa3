//! Decodes a protobuf message into a JSON object, skipping unknown field numbers.
//!
//! Recursion is bounded by a depth limit on messages.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use piecework_api::schema::{Definition, Field, NumberTarget, Type};
use piecework_json::{Map, Value};

use super::{
    DecodeError, MAGIC, decode_envelope,
    wire::{WireReader, WireValue},
};

pub(super) fn decode_fields(
    definition: &'static Definition,
    numbers: &'static BTreeMap<u32, NumberTarget>,
    bytes: &[u8],
    depth: usize,
    object: &mut Map,
) -> Result<(), DecodeError> {
    let depth = depth.checked_sub(1).ok_or(DecodeError::Depth)?;
    let mut reader = WireReader::new(bytes);
    while let Some((number, value)) = reader.read_field()? {
        match numbers.get(&number) {
            Some(NumberTarget::Field(index)) => {
                decode_field(&definition.fields[*index], number, value, depth, object)?
            }
            Some(NumberTarget::Flattened(inner)) => {
                decode_fields(definition, inner, value.into_bytes(number)?, depth, object)?
            }
            None => {}
        }
    }
    Ok(())
}

/// Moves non-UTF-8 `stringData` entries of a Secret into `data`. Go clients can send them, but JSON
/// strings cannot hold them.
///
/// Call this after `decode_fields`, because `stringData` wins regardless of wire order.
pub(super) fn move_binary_string_data(
    secret: &Definition,
    bytes: &[u8],
    object: &mut Map,
) -> Result<(), DecodeError> {
    let mut entries = BTreeMap::new();
    let mut reader = WireReader::new(bytes);
    while let Some((number, value)) = reader.read_field()? {
        if matches!(
            secret.numbers.get(&number),
            Some(NumberTarget::Field(index)) if secret.fields[*index].name == "stringData"
        ) {
            let pair = value.into_bytes(number)?;
            entries.insert(find_string(pair, 1)?, find_bytes(pair, 2)?);
        }
    }
    for (key, content) in
        entries.into_iter().filter(|(_, content)| std::str::from_utf8(content).is_err())
    {
        if let Some(string_data) = object.get_mut("stringData").and_then(Value::as_object_mut) {
            string_data.remove(&key);
        }
        if let Value::Object(data) = object.get_or_insert_with("data", || Value::Object(Map::new()))
        {
            data.insert(key, Value::from(STANDARD.encode(content)));
        }
    }
    Ok(())
}

fn decode_field(
    field: &'static Field,
    number: u32,
    value: WireValue,
    depth: usize,
    object: &mut Map,
) -> Result<(), DecodeError> {
    match &field.field_type {
        Type::List(element) => {
            let list = object.get_or_insert_with(field.name.as_str(), || Value::Array(Vec::new()));
            if let Value::Array(list) = list {
                decode_elements(element, number, value, depth, list)?;
            }
        }
        Type::Map(element) => {
            let map = object.get_or_insert_with(field.name.as_str(), || Value::Object(Map::new()));
            if let Value::Object(map) = map {
                let (key, value) =
                    decode_map_entry(field, element, number, value.into_bytes(number)?, depth)?;
                map.insert(key, value);
            }
        }
        Type::Object(id) => {
            // Protobuf merges repeated occurrences of a message field.
            let mut inner = match object.get_mut(&field.name).map(Value::take) {
                Some(Value::Object(map)) => map,
                _ => Map::new(),
            };
            decode_fields(
                id.get(),
                &id.get().numbers,
                value.into_bytes(number)?,
                depth,
                &mut inner,
            )?;
            object.insert(field.name.clone(), Value::Object(inner));
        }
        other => {
            if let Some(decoded) = decode_scalar(other, number, value, depth)?
                && !field.omits(&decoded)
            {
                object.insert(field.name.clone(), decoded);
            }
        }
    }
    Ok(())
}

/// Decodes one list element or a packed run of numbers.
fn decode_elements(
    element: &'static Type,
    number: u32,
    value: WireValue,
    depth: usize,
    list: &mut Vec<Value>,
) -> Result<(), DecodeError> {
    if let (Type::Int32 | Type::Int64 | Type::Bool, WireValue::Bytes(packed)) = (element, value) {
        let mut reader = WireReader::new(packed);
        while !reader.is_empty() {
            let value = WireValue::Varint(reader.read_varint()?);
            list.extend(decode_scalar(element, number, value, depth)?);
        }
        return Ok(());
    }
    list.push(decode_value(element, number, value, depth)?);
    Ok(())
}

/// Decodes a map entry `{1: key, 2: value}`.
fn decode_map_entry(
    field: &'static Field,
    element: &'static Type,
    number: u32,
    bytes: &[u8],
    depth: usize,
) -> Result<(String, Value), DecodeError> {
    let mut reader = WireReader::new(bytes);
    let mut key = String::new();
    let mut decoded = None;
    while let Some((inner, value)) = reader.read_field()? {
        match inner {
            1 => key = value.into_str(number)?.to_owned(),
            2 if field.wrapped => {
                decoded = Some(decode_wrapped_list(element, value.into_bytes(number)?, depth)?)
            }
            2 => decoded = Some(decode_value(element, number, value, depth)?),
            _ => {}
        }
    }
    let value = match decoded {
        Some(value) => value,
        None if field.wrapped => Value::Array(Vec::new()),
        // An omitted value is the zero value.
        None => match element {
            Type::Int32 | Type::Int64 | Type::Bool => {
                decode_value(element, number, WireValue::Varint(0), depth)?
            }
            _ => decode_value(element, number, WireValue::Bytes(&[]), depth)?,
        },
    };
    Ok((key, value))
}

/// Decodes a list wrapped in a message `{1: elements}`.
fn decode_wrapped_list(
    list_type: &'static Type,
    bytes: &[u8],
    depth: usize,
) -> Result<Value, DecodeError> {
    let mut list = Vec::new();
    if let Type::List(element) = list_type {
        let mut reader = WireReader::new(bytes);
        while let Some((number, value)) = reader.read_field()? {
            if number == 1 {
                decode_elements(element, number, value, depth, &mut list)?;
            }
        }
    }
    Ok(Value::Array(list))
}

/// Decodes a single list element or map value.
fn decode_value(
    element: &'static Type,
    number: u32,
    value: WireValue,
    depth: usize,
) -> Result<Value, DecodeError> {
    match element {
        Type::Object(id) => {
            let mut inner = Map::new();
            decode_fields(
                id.get(),
                &id.get().numbers,
                value.into_bytes(number)?,
                depth,
                &mut inner,
            )?;
            Ok(Value::Object(inner))
        }
        other => Ok(decode_scalar(other, number, value, depth)?.unwrap_or(Value::Null)),
    }
}

/// Decodes a scalar. Returns `None` if its JSON form is null.
fn decode_scalar(
    scalar_type: &Type,
    number: u32,
    value: WireValue,
    depth: usize,
) -> Result<Option<Value>, DecodeError> {
    Ok(Some(match scalar_type {
        // Go clients may truncate a string mid-character. Replace invalid bytes as the JSON decoder
        // does.
        Type::String => Value::from(&*String::from_utf8_lossy(value.into_bytes(number)?)),
        // Protobuf truncates values of 32-bit fields.
        Type::Int32 => (value.into_signed(number)? as i32).into(),
        Type::Int64 => value.into_signed(number)?.into(),
        Type::Bool => Value::Bool(value.into_varint(number)? != 0),
        Type::Double => value.into_double(number)?.into(),
        Type::Bytes => Value::from(STANDARD.encode(value.into_bytes(number)?)),
        Type::Time | Type::MicroTime => {
            return decode_time(scalar_type, number, value.into_bytes(number)?);
        }
        Type::Quantity => {
            let text = find_string(value.into_bytes(number)?, 1)?;
            Value::from(if text.is_empty() { "0".to_owned() } else { text })
        }
        Type::IntOrString => decode_int_or_string(value.into_bytes(number)?)?,
        Type::Any | Type::Json => return decode_any(number, value.into_bytes(number)?, depth),
        Type::Union(id) => return decode_union(id.get(), value.into_bytes(number)?, depth),
        Type::Object(_) | Type::List(_) | Type::Map(_) => return Ok(None),
    }))
}

/// Decodes the alternative that is set. An object wins, because Go sends a boolean beside it.
fn decode_union(
    definition: &'static Definition,
    bytes: &[u8],
    depth: usize,
) -> Result<Option<Value>, DecodeError> {
    let mut fields = Map::new();
    // The union itself adds no level in JSON.
    decode_fields(definition, &definition.numbers, bytes, depth + 1, &mut fields)?;
    Ok(fields.into_iter().map(|(_, value)| value).max_by_key(Value::is_object))
}

/// Decodes `Time {1: seconds, 2: nanoseconds}`. An empty message is null.
fn decode_time(time_type: &Type, number: u32, bytes: &[u8]) -> Result<Option<Value>, DecodeError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let mut seconds = 0;
    let mut nanoseconds = 0;
    let mut reader = WireReader::new(bytes);
    while let Some((inner, value)) = reader.read_field()? {
        match inner {
            1 => seconds = value.into_signed(number)?,
            2 => nanoseconds = value.into_signed(number)? as i32,
            _ => {}
        }
    }
    let whole_seconds = *time_type == Type::Time;
    let timestamp = Timestamp::new(seconds, if whole_seconds { 0 } else { nanoseconds })
        .map_err(|_| DecodeError::Time(number))?;
    let format = if whole_seconds { "%Y-%m-%dT%H:%M:%SZ" } else { "%Y-%m-%dT%H:%M:%S.%6fZ" };
    Ok(Some(Value::from(timestamp.strftime(format).to_string())))
}

fn find_string(bytes: &[u8], field_number: u32) -> Result<String, DecodeError> {
    let mut text = String::new();
    let mut reader = WireReader::new(bytes);
    while let Some((number, value)) = reader.read_field()? {
        if number == field_number {
            value.into_str(number)?.clone_into(&mut text);
        }
    }
    Ok(text)
}

fn find_bytes(bytes: &[u8], field_number: u32) -> Result<&[u8], DecodeError> {
    let mut decoded: &[u8] = &[];
    let mut reader = WireReader::new(bytes);
    while let Some((number, value)) = reader.read_field()? {
        if number == field_number {
            decoded = value.into_bytes(number)?;
        }
    }
    Ok(decoded)
}

/// Decodes `IntOrString {1: type, 2: int, 3: string}`, where type 1 means string.
fn decode_int_or_string(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut kind = 0;
    let mut int = 0;
    let mut reader = WireReader::new(bytes);
    while let Some((number, value)) = reader.read_field()? {
        match number {
            1 => kind = value.into_varint(number)?,
            2 => int = value.into_signed(number)? as i32,
            _ => {}
        }
    }
    Ok(if kind == 1 { Value::from(find_string(bytes, 3)?) } else { int.into() })
}

/// Decodes `FieldsV1`, `JSON` or `RawExtension`, whose field 1 holds JSON or another envelope.
fn decode_any(number: u32, bytes: &[u8], depth: usize) -> Result<Option<Value>, DecodeError> {
    let raw = find_bytes(bytes, 1)?;
    if raw.is_empty() {
        return Ok(None);
    }
    if raw.starts_with(MAGIC) {
        return decode_envelope(raw, depth).map(Some);
    }
    serde_json::from_slice(raw).map(Some).map_err(|_| DecodeError::Json(number))
}
