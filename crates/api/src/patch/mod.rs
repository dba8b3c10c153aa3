//! The patch types (spec/api.md 6.9): JSON patch, merge patch, strategic merge patch.
//! In: an object and a patch as values. Out: the patched object (unknown fields in it are for `decode` to report), or a finished Status.
//! Never: I/O, output that grows beyond a bound of the input (JSON patch copies are metered).

mod json;
mod merge;
mod negative_index;
mod order;
mod strategic;

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

use piecework_json::Value;

use crate::{decode::json_kind, schema, status::Status};

pub use json::{MAXIMUM_COPIED_BYTES, MAXIMUM_OPERATIONS};

/// Chosen by the request's Content-Type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchType {
    /// RFC 6902.
    Json,
    /// RFC 7396.
    Merge,
    /// Lists merge by the schema's keys; directives begin with `$`.
    StrategicMerge,
}

/// Applies `patch` to `object` of schema type `definition`. Errors are finished Statuses (400 malformed, 422 with cause
/// UnexpectedServerResponse for JSON-patch operations that fail, 413 for too many operations, 415 for a strategic merge patch of a type
/// without a schema).
pub fn apply(definition: &str, mut object: Value, kind: PatchType, patch: Value) -> Result<Value, Status> {
    match kind {
        PatchType::Json => json::apply(&object, patch),
        PatchType::Merge => {
            require_object(&patch).map_err(|why| Status::bad_request(format!("error decoding patch: {why}")))?;
            merge::apply(&mut object, &patch);
            Ok(object)
        }
        PatchType::StrategicMerge => {
            require_object(&patch).map_err(Status::bad_request)?;
            let Some(definition) = schema::definition(definition) else {
                let message = "the body of the request was in an unknown format - accepted media types include: application/json-patch+json, application/merge-patch+json";
                return Err(Status::failure(415, "UnsupportedMediaType", message));
            };
            strategic::apply(definition, object, patch).map_err(|error| Status::bad_request(error.to_string()))
        }
    }
}

fn require_object(patch: &Value) -> Result<(), String> {
    if patch.is_object() { Ok(()) } else { Err(wrong_type(patch, "map[string]interface {}")) }
}

/// What upstream's clients hear when JSON is of another type than it has to be.
fn wrong_type(value: &Value, expected: &str) -> String {
    format!("json: cannot unmarshal {} into Go value of type {expected}", json_kind(value))
}
