//! Converts objects to the negotiated representation: unchanged, a Table or metadata only
//! (spec/api.md 5).

use std::sync::Arc;

use jiff::Timestamp;
use piecework_api::{
    kinds::Kind,
    meta,
    status::{FieldError, Status},
};
use piecework_json::{Map, Value, json};
use piecework_serving::table;

use super::{negotiation::Representation, response::ResponseBody};
use crate::{clock::Clock, error::ApiResult, request::query::Query, storage::cache::DecodedObject};

/// The part of the object that a Table row includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IncludeObject {
    Metadata,
    Object,
    None,
}

/// Parses `includeObject`, which applies only to Tables.
pub(crate) fn parse_include(
    representation: Representation,
    query: &Query,
) -> ApiResult<IncludeObject> {
    match query
        .get_non_empty("includeObject")
        .filter(|_| matches!(representation, Representation::Table { .. }))
    {
        None | Some("Metadata") => Ok(IncludeObject::Metadata),
        Some("Object") => Ok(IncludeObject::Object),
        Some("None") => Ok(IncludeObject::None),
        Some(other) => {
            let error = FieldError::invalid(
                "includeObject",
                other,
                "must be 'Metadata', 'Object', 'None', or empty",
            );
            Err(Status::bad_request(format!("Unable to convert to Table as requested: {error}"))
                .into())
        }
    }
}

pub(crate) fn convert(
    clock: &Clock,
    kind: &Kind,
    object: Value,
    representation: Representation,
    query: &Query,
) -> ApiResult<Value> {
    match representation {
        Representation::Object => Ok(object),
        Representation::Metadata { version } => Ok(to_partial_metadata(&object, version)),
        Representation::Table { version } => {
            let include = parse_include(representation, query)?;
            let mut metadata = Map::new();
            metadata.insert("resourceVersion", meta::resource_version(&object).into());
            Ok(build_single_row_table(clock, kind, &object, metadata, version, include, true))
        }
    }
}

/// Like `convert`, for a cached object. Reuses its encoded bytes if no conversion is needed.
pub(crate) fn convert_stored(
    clock: &Clock,
    kind: &Kind,
    stored: &Arc<DecodedObject>,
    representation: Representation,
    query: &Query,
) -> ApiResult<ResponseBody> {
    Ok(match representation {
        Representation::Object => ResponseBody::Shared(stored.clone()),
        _ => {
            ResponseBody::Owned(convert(clock, kind, stored.object.clone(), representation, query)?)
        }
    })
}

/// Sets `field` to `items`, avoiding the copies that `json!` would make.
fn with_array(mut head: Value, field: &str, items: Vec<Value>) -> Value {
    head[field] = Value::Array(items);
    head
}

pub(crate) fn to_partial_metadata(object: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": object["metadata"],
    })
}

/// Builds a Table with one row. In a watch, `columns` is true only for the first event.
pub(crate) fn build_single_row_table(
    clock: &Clock,
    kind: &Kind,
    object: &Value,
    metadata: Map,
    version: &str,
    include: IncludeObject,
    columns: bool,
) -> Value {
    with_array(
        build_table_head(kind, metadata, version, columns),
        "rows",
        vec![build_row(kind, object, version, include, clock())],
    )
}

/// Builds a Table without rows.
pub(crate) fn build_table_head(kind: &Kind, metadata: Map, version: &str, columns: bool) -> Value {
    let definitions = if columns { table::build_columns(kind) } else { Value::Null };
    json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": metadata,
        "columnDefinitions": definitions,
    })
}

pub(crate) fn build_row(
    kind: &Kind,
    object: &Value,
    version: &str,
    include: IncludeObject,
    now: Timestamp,
) -> Value {
    let (cells, conditions) = table::build_row(kind, object, now);
    let mut row = with_array(json!({}), "cells", cells);
    if let Some(conditions) = conditions {
        row["conditions"] = conditions;
    }
    match include {
        IncludeObject::Metadata => row["object"] = to_partial_metadata(object, version),
        IncludeObject::Object => row["object"] = object.clone(),
        IncludeObject::None => {}
    }
    row
}
