//! Decodes request bodies and checks them against the schema (spec/api.md 6.7).
//!
//! A decoded object contains only declared fields, with maps sorted by key. Duplicate and unknown
//! fields are reported. Defaulting and validation are separate steps.

mod check;
mod duplicates;
mod invalid_unicode;
mod numbers;
mod scalars;

#[cfg(test)]
mod tests;

pub(crate) use check::{MAX_OBJECTS, decode_metadata};
pub use numbers::normalize_integers;
use piecework_json::Value;
pub(crate) use scalars::exceeds_depth;
pub use scalars::format_base64_error;
pub use scalars::json_kind;

use crate::{
    kinds::Kind,
    meta,
    schema::{self, Definition},
    status::{FieldError, Status},
};

/// Maximum number of unknown and duplicate fields reported per response.
pub const MAX_REPORTED_FIELDS: usize = 100;
/// Maximum nesting depth of a JSON body, which is the parser's recursion limit.
pub const MAX_DEPTH: usize = 128;

/// Handling of unknown and duplicate fields, set by the `fieldValidation` query parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldValidation {
    /// Drop them silently.
    Ignore,
    /// Drop them and return a warning for each.
    Warn,
    /// Reject the request.
    Strict,
}

/// A decoded object.
#[derive(Debug, Clone)]
pub struct DecodedObject {
    pub object: Value,
    /// Messages for `Warning: 299` headers. Only set in `Warn` mode.
    pub warnings: Vec<String>,
    /// Paths of the unknown fields that were dropped.
    pub unknown: Vec<String>,
}

/// Parses JSON and returns the value and the paths of duplicate keys.
///
/// # Errors
///
/// Returns a 400 status if the input is malformed or nested too deeply.
pub fn parse_json(bytes: &[u8]) -> Result<(Value, Vec<String>), Status> {
    if let Some(value) = piecework_json::from_slice_strict(bytes) {
        return Ok((value, Vec::new()));
    }
    let parsed =
        duplicates::parse(bytes).or_else(|error| match invalid_unicode::replace_invalid(bytes) {
            Some(replaced) => duplicates::parse(&replaced),
            None => Err(error),
        });
    parsed.map_err(|error| {
        Status::bad_request(format!("the body of the request is not valid JSON: {error}"))
    })
}

/// Like [`parse_json`], for any deserializer that passes duplicate keys through.
///
/// # Errors
///
/// Returns the deserializer's error.
pub fn parse_with<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<(Value, Vec<String>), D::Error> {
    duplicates::read(deserializer)
}

/// Checks a parsed value against the kind's schema.
///
/// Fills in a missing `apiVersion` and `kind`, drops nulls and unknown fields, and normalizes times
/// to UTC in whole seconds (microseconds for `MicroTime`).
///
/// # Errors
///
/// Returns a 400 status for a mismatched `apiVersion`, `kind` or field type, and in strict mode for
/// unknown or duplicate fields.
pub fn decode_object(
    kind: &Kind,
    value: Value,
    duplicates: Vec<String>,
    mode: FieldValidation,
) -> Result<DecodedObject, Status> {
    decode_body(kind, value, duplicates, mode, None)
}

/// Like [`decode_object`]. If `value` was parsed from `json`, unknown and duplicate fields are
/// reported in the order of that text. Otherwise duplicates come first, as upstream.
///
/// # Errors
///
/// Fails in the same cases as [`decode_object`].
pub fn decode_body(
    kind: &Kind,
    value: Value,
    duplicates: Vec<String>,
    mode: FieldValidation,
    json: Option<&[u8]>,
) -> Result<DecodedObject, Status> {
    decode_kind(kind, value, duplicates, mode, EmptyValues::Drop, json)
}

/// Decodes an apply configuration. Empty lists and maps are kept because the applier takes
/// ownership of them.
///
/// # Errors
///
/// Fails in the same cases as [`decode_object`].
pub fn decode_apply_configuration(
    kind: &Kind,
    value: Value,
    duplicates: Vec<String>,
    mode: FieldValidation,
) -> Result<DecodedObject, Status> {
    decode_kind(kind, value, duplicates, mode, EmptyValues::Keep, None)
}

/// Handling of empty optional lists and maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EmptyValues {
    Drop,
    Keep,
}

fn decode_kind(
    kind: &Kind,
    value: Value,
    duplicates: Vec<String>,
    mode: FieldValidation,
    empty: EmptyValues,
    json: Option<&[u8]>,
) -> Result<DecodedObject, Status> {
    if let Some(custom) = kind.custom() {
        let mut object = value;
        check_custom_type(kind, &object)?;
        let unknown = match empty {
            EmptyValues::Drop => custom.schema.prune(&mut object),
            EmptyValues::Keep => custom.schema.prune_apply_configuration(&mut object),
        };
        let checked = unknown.map(|unknown| (object, unknown)).map_err(|error| error.to_string());
        return report_fields((&kind.kind, &kind.version), checked, &duplicates, mode, json);
    }
    let Some(definition) = schema::definition(kind.definition) else {
        return Err(Status::failure(
            500,
            "InternalError",
            format!("Internal error occurred: no schema for {}", kind.definition),
        ));
    };
    let mut value = value;
    let Some(map) = value.as_object_mut() else {
        return Err(Status::bad_request(format!(
            "{} in version \"{}\" cannot be handled as a {}: json: cannot unmarshal {} into Go \
             value of type {}",
            kind.kind,
            kind.version,
            kind.kind,
            scalars::json_kind(&value),
            definition.type_name()
        )));
    };
    let expected = kind.api_version();
    let given_kind = get_or_set_type_field(map, "kind", &kind.kind)?;
    let given_version = get_or_set_type_field(map, "apiVersion", &expected)?;
    check_api_version(&given_version, &expected)?;
    if given_kind != kind.kind {
        return Err(Status::bad_request(format!(
            "{given_kind} in version \"{}\" cannot be handled as a {}: the kind in the data \
             ({given_kind}) does not match the expected kind ({})",
            kind.version, kind.kind, kind.kind
        )));
    }
    check_schema(definition, (&*kind.kind, &*kind.version), value, duplicates, mode, empty, json)
}

/// Unlike a built-in object, a custom one must state its `apiVersion` and `kind`.
fn check_custom_type(kind: &Kind, object: &Value) -> Result<(), Status> {
    let [given_version, given_kind] =
        ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
    if given_kind.is_empty() {
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): Object 'Kind' is missing",
            kind.kind
        )));
    }
    check_api_version(given_version, &kind.api_version())?;
    if given_kind != kind.kind {
        let error = FieldError::invalid("kind", given_kind, format!("must be {}", kind.kind));
        return Err(Status::invalid_for_kind(
            &kind.group,
            given_kind,
            meta::name(object),
            vec![error],
        ));
    }
    Ok(())
}

fn check_api_version(given: &str, expected: &str) -> Result<(), Status> {
    if given == expected {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "the API version in the data ({given}) does not match the expected API version ({expected})"
    )))
}

/// Decodes a type that is not a registered kind, such as `DeleteOptions` or `Eviction`.
///
/// # Errors
///
/// Returns a 400 status if the value does not match the schema, or 500 if the definition is
/// unknown.
pub fn decode_by_definition(
    definition: &str,
    value: Value,
    mode: FieldValidation,
) -> Result<Value, Status> {
    let Some(definition) = schema::definition(definition) else {
        return Err(Status::failure(
            500,
            "InternalError",
            format!("Internal error occurred: no schema for {definition}"),
        ));
    };
    let version = definition.name.rsplit('.').nth(1).unwrap_or("v1");
    check_schema(
        definition,
        (definition.short_name(), version),
        value,
        Vec::new(),
        mode,
        EmptyValues::Drop,
        None,
    )
    .map(|decoded| decoded.object)
}

fn check_schema(
    definition: &'static Definition,
    (kind, version): (&str, &str),
    value: Value,
    duplicates: Vec<String>,
    mode: FieldValidation,
    empty: EmptyValues,
    json: Option<&[u8]>,
) -> Result<DecodedObject, Status> {
    let mut checker = check::Checker::new(definition, empty == EmptyValues::Keep);
    let checked = checker.check_object(value).map(|object| (object, checker.into_unknown()));
    report_fields((kind, version), checked, &duplicates, mode, json)
}

/// Applies `mode` to the result of a schema check: the object and the paths of its unknown fields.
fn report_fields(
    (kind, version): (&str, &str),
    checked: Result<(Value, Vec<String>), String>,
    duplicates: &[String],
    mode: FieldValidation,
    json: Option<&[u8]>,
) -> Result<DecodedObject, Status> {
    let prefix = || format!("{kind} in version \"{version}\" cannot be handled as a {kind}");
    let (object, unknown) =
        checked.map_err(|error| Status::bad_request(format!("{}: {error}", prefix())))?;
    if mode == FieldValidation::Ignore {
        return Ok(DecodedObject { object, warnings: Vec::new(), unknown });
    }
    // Skip duplicates inside unknown fields, which are dropped entirely.
    let known_duplicates =
        duplicates.iter().filter(|path| !unknown.iter().any(|field| is_at_or_below(path, field)));
    let mut fields: Vec<_> = known_duplicates
        .map(|path| ("duplicate", path))
        .chain(unknown.iter().map(|path| ("unknown", path)))
        .collect();
    if let Some(json) = json.filter(|_| fields.len() > 1) {
        let order = duplicates::list_in_order(json, &unknown);
        fields.sort_by_cached_key(|&(_, path)| {
            order.iter().take_while(|&other| other != path).count()
        });
    }
    let reports: Vec<String> = fields
        .into_iter()
        .map(|(problem, path)| format!("{problem} field \"{path}\""))
        .take(MAX_REPORTED_FIELDS)
        .collect();
    if mode == FieldValidation::Strict && !reports.is_empty() {
        return Err(Status::bad_request(format!(
            "{}: strict decoding error: {}",
            prefix(),
            reports.join(", ")
        )));
    }
    Ok(DecodedObject { object, warnings: reports, unknown })
}

/// Returns what follows the kind and version in the message of a decoding error.
pub fn parse_error_detail<'a>(kind: &Kind, message: &'a str) -> Option<&'a str> {
    Some(message.split_once(&format!(" cannot be handled as a {}: ", kind.kind))?.1)
}

/// Returns the paths of the unknown fields that a strict decoding error lists.
pub fn parse_unknown_fields(message: &str) -> impl Iterator<Item = &str> {
    message.split("unknown field \"").skip(1).filter_map(|rest| rest.split('"').next())
}

/// Extracts the path from `... Go struct field JobSpec.spec.parallelism of type int32`.
pub fn parse_mistyped_field(message: &str) -> &str {
    let field = message.split_once("struct field ").and_then(|(_, rest)| rest.split(' ').next());
    field.and_then(|field| field.split_once('.')).map_or("", |(_, path)| path)
}

fn is_at_or_below(path: &str, ancestor: &str) -> bool {
    path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Reads `apiVersion` or `kind`, setting it if absent, null or empty. Returns a 400 status if it is
/// not a string.
fn get_or_set_type_field(
    map: &mut piecework_json::Map,
    key: &str,
    expected: &str,
) -> Result<String, Status> {
    match map.get(key) {
        Some(Value::String(text)) if !text.is_empty() => return Ok(text.to_string()),
        None | Some(Value::Null | Value::String(_)) => {}
        Some(other) => {
            let kind = scalars::json_kind(other);
            return Err(Status::bad_request(format!(
                "couldn't get version/kind; json parse error: json: cannot unmarshal {kind} into \
                 Go struct field .{key} of type string"
            )));
        }
    }
    map.insert(key, Value::from(expected));
    Ok(expected.to_owned())
}
