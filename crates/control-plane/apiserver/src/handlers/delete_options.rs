//! Parses and validates DeleteOptions from the body or, if it is empty, the query (spec/api.md 4.5,
//! 6.6).
//!
//! The default propagation policy depends on the kind and is applied later.

use bytes::Bytes;
use http::HeaderMap;
use piecework_api::{
    kinds::Propagation,
    status::{FieldError, Status},
};
use piecework_json::Value;

use super::write_options;
use crate::{
    codec::body, error::ApiResult, request::query::Query, storage::deletion::DeleteOptions,
};

pub(crate) fn parse(headers: &HeaderMap, query: &Query, bytes: &Bytes) -> ApiResult<DeleteOptions> {
    if !bytes.is_empty() {
        let (value, _) = body::parse(headers, bytes)?;
        return from_value(&value);
    }
    let mut value = piecework_json::Map::new();
    if let Some(seconds) = query.parse_integer("gracePeriodSeconds")? {
        value.insert("gracePeriodSeconds", seconds.into());
    }
    if let Some(policy) = query.get_non_empty("propagationPolicy") {
        value.insert("propagationPolicy", policy.into());
    }
    if let Some(orphan) = query.parse_bool("orphanDependents") {
        value.insert("orphanDependents", orphan.into());
    }
    value.insert("dryRun", query.get_all("dryRun").map(Value::from).collect());
    from_value(&Value::Object(value))
}

/// Parses a DeleteOptions object, which may also be embedded in an Eviction.
pub(crate) fn from_value(value: &Value) -> ApiResult<DeleteOptions> {
    let Some(fields) = value.as_object() else {
        return Err(Status::bad_request("delete options must be an object").into());
    };
    if !matches!(fields.get("kind").and_then(Value::as_str), None | Some("" | "DeleteOptions")) {
        return Err(
            Status::bad_request("the body of a DELETE must be of kind DeleteOptions").into()
        );
    }
    let type_error = |field: &str, expected: &str| {
        Status::bad_request(format!("DeleteOptions.{field} must be {expected}"))
    };
    let get_field = |field: &str| fields.get(field).filter(|value| !value.is_null());
    let mut errors = Vec::new();
    let mut options = DeleteOptions { sent: value.clone(), ..DeleteOptions::default() };
    if let Some(seconds) = get_field("gracePeriodSeconds") {
        options.grace_period_seconds =
            Some(seconds.as_i64().ok_or_else(|| type_error("gracePeriodSeconds", "an integer"))?);
    }
    if let Some(orphan) = get_field("orphanDependents") {
        options.orphan_dependents =
            Some(orphan.as_bool().ok_or_else(|| type_error("orphanDependents", "a boolean"))?);
    }
    if let Some(policy) = get_field("propagationPolicy") {
        if options.orphan_dependents.is_some() {
            let detail = "orphanDependents and deletionPropagation cannot be both set";
            errors.push(FieldError::invalid("propagationPolicy", policy.clone(), detail));
        }
        match policy.as_str() {
            Some("Orphan") => options.propagation = Some(Propagation::Orphan),
            Some("Background") => options.propagation = Some(Propagation::Background),
            Some("Foreground") => options.propagation = Some(Propagation::Foreground),
            Some(other) => {
                errors.push(FieldError::not_supported(
                    "propagationPolicy",
                    other,
                    &["Foreground", "Background", "Orphan", "nil"],
                ));
            }
            None => return Err(type_error("propagationPolicy", "a string").into()),
        }
    }
    // A malformed precondition or dryRun must fail the request rather than be ignored.
    if let Some(preconditions) = get_field("preconditions") {
        let preconditions =
            preconditions.as_object().ok_or_else(|| type_error("preconditions", "an object"))?;
        let text = |field: &str| match preconditions.get(field) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text.clone())),
            Some(_) => Err(type_error(&format!("preconditions.{field}"), "a string")),
        };
        options.uid = text("uid")?.map(String::from);
        options.resource_version = text("resourceVersion")?.map(String::from);
    }
    if let Some(values) = get_field("dryRun") {
        let list_of_strings = || type_error("dryRun", "a list of strings");
        let values: Option<Vec<&str>> =
            values.as_array().ok_or_else(list_of_strings)?.iter().map(Value::as_str).collect();
        options.dry_run =
            write_options::parse_dry_run(&values.ok_or_else(list_of_strings)?, &mut errors);
    }
    if errors.is_empty() {
        Ok(options)
    } else {
        Err(Status::invalid_options("DeleteOptions", errors).into())
    }
}
