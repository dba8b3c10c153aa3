//! JSON patch, merge patch and strategic merge patch (spec/api.md 6.9).
//!
//! Unknown fields stay in the result so that `decode` can report them.

mod json;
mod merge;
mod negative_index;
mod order;
mod strategic;

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

pub use json::{MAX_COPIED_BYTES, MAX_OPERATIONS};
use piecework_api::{decode::json_kind, schema, status::Status};
use piecework_json::Value;

/// The patch format, selected by the request's `Content-Type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchType {
    /// RFC 6902.
    Json,
    /// RFC 7396.
    Merge,
    /// Lists merge by the schema's keys; directives begin with `$`.
    StrategicMerge,
}

/// Applies `patch` to `object`, whose schema type is `definition`.
///
/// # Errors
///
/// Returns a 400 status for a malformed patch, 413 if it exceeds a size limit, 415 for a strategic
/// merge without a schema, and 422 if a JSON patch operation fails.
pub fn apply(
    definition: &str,
    mut object: Value,
    kind: PatchType,
    patch: Value,
) -> Result<Value, Status> {
    match kind {
        PatchType::Json => json::apply(&object, patch),
        PatchType::Merge => {
            require_object(&patch)
                .map_err(|error| Status::bad_request(format!("error decoding patch: {error}")))?;
            merge::apply(&mut object, &patch);
            Ok(object)
        }
        PatchType::StrategicMerge => {
            require_object(&patch).map_err(Status::bad_request)?;
            let Some(definition) = schema::definition(definition) else {
                let message = "the body of the request was in an unknown format - accepted media \
                     types include: application/json-patch+json, application/merge-patch+json";
                return Err(Status::failure(415, "UnsupportedMediaType", message));
            };
            strategic::apply(definition, object, patch)
                .map_err(|error| Status::bad_request(error.to_string()))
        }
    }
}

fn require_object(patch: &Value) -> Result<(), String> {
    if patch.is_object() {
        Ok(())
    } else {
        Err(format_type_mismatch(patch, "map[string]interface {}"))
    }
}

/// Formats a JSON type mismatch in upstream's wording.
fn format_type_mismatch(value: &Value, expected: &str) -> String {
    format!("json: cannot unmarshal {} into Go value of type {expected}", json_kind(value))
}
