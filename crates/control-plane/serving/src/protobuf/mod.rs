//! Converts between `application/vnd.kubernetes.protobuf` and JSON using the schema's field numbers
//! (spec/api.md 1.1).
//!
//! Decoding is safe on untrusted input and uses memory proportional to its size. The result must
//! still be checked with `decode::decode_object`.

mod encode;
mod message;
mod wire;

#[cfg(test)]
mod tests;

pub use encode::{encode, encode_list_head, encode_watch_event, write_list_item};
use piecework_api::{schema, status::Status};
use piecework_json::Value;

/// The first bytes of every envelope.
pub const MAGIC: &[u8; 4] = b"k8s\0";
/// Maximum nesting depth of messages, including those of embedded objects.
pub const MAX_MESSAGE_DEPTH: usize = 100;

/// An error from decoding a protobuf body.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("missing protobuf envelope prefix")]
    NoMagic,
    #[error("unexpected end of message")]
    Truncated,
    #[error("varint is longer than 64 bits")]
    VarintOverflow,
    #[error("field {0} has wire type {1}")]
    WireType(u32, u8),
    #[error("field {0} is not valid UTF-8")]
    InvalidUtf8(u32),
    #[error("field {0} holds a time out of range")]
    Time(u32),
    #[error("field {0} holds invalid JSON")]
    Json(u32),
    #[error("the content encoding {0:?} is not supported")]
    ContentEncoding(String),
    #[error("the content type {0:?} is not supported")]
    ContentType(String),
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownKind { api_version: String, kind: String },
    #[error("messages are nested more than {MAX_MESSAGE_DEPTH} deep")]
    Depth,
}

/// Decodes an envelope into JSON, taking `apiVersion` and `kind` from its `TypeMeta` and dropping
/// empty scalars that JSON omits.
///
/// # Errors
///
/// Returns a 400 status if the body is malformed or its kind or encoding is unsupported.
pub fn decode(bytes: &[u8]) -> Result<Value, Status> {
    decode_envelope(bytes, MAX_MESSAGE_DEPTH).map_err(|error| {
        Status::bad_request(format!("unable to decode the protobuf body: {error}"))
    })
}

/// Finds the message of a kind, including older versions that share the message of the current one.
fn find_definition(api_version: &str, kind: &str) -> Option<&'static schema::Definition> {
    let schema_version = match (api_version, kind) {
        // Clients send options under any group version.
        (_, "DeleteOptions") => "v1",
        ("policy/v1beta1", "Eviction") => "policy/v1",
        ("authentication.k8s.io/v1beta1", "SelfSubjectReview") => "authentication.k8s.io/v1",
        (other, _) => other,
    };
    schema::by_kind(schema_version, kind)
}

fn decode_envelope(bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
    let mut reader = wire::WireReader::new(bytes.strip_prefix(MAGIC).ok_or(DecodeError::NoMagic)?);
    let mut api_version = String::new();
    let mut kind = String::new();
    let mut raw = &[][..];
    while let Some((number, value)) = reader.read_field()? {
        match number {
            1 => {
                let mut type_meta = wire::WireReader::new(value.into_bytes(number)?);
                while let Some((inner, value)) = type_meta.read_field()? {
                    match inner {
                        1 => api_version = value.into_str(inner)?.to_owned(),
                        2 => kind = value.into_str(inner)?.to_owned(),
                        _ => {}
                    }
                }
            }
            2 => raw = value.into_bytes(number)?,
            3 => match value.into_str(number)? {
                "" => {}
                other => return Err(DecodeError::ContentEncoding(other.to_owned())),
            },
            4 => match value.into_str(number)? {
                "" | "application/vnd.kubernetes.protobuf" => {}
                other => return Err(DecodeError::ContentType(other.to_owned())),
            },
            _ => {}
        }
    }
    let Some(definition) = find_definition(&api_version, &kind) else {
        return Err(DecodeError::UnknownKind { api_version, kind });
    };
    let mut object = piecework_json::Map::new();
    object.insert("kind", Value::from(kind));
    object.insert("apiVersion", Value::from(api_version));
    message::decode_fields(definition, &definition.numbers, raw, depth, &mut object)?;
    if definition.name == "io.k8s.api.core.v1.Secret" {
        message::move_binary_string_data(definition, raw, &mut object)?;
    }
    Ok(Value::Object(object))
}
