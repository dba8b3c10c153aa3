//! Objects in the representation that was negotiated (spec/api.md 5).
//!
//! In: objects. Out: the object, a Table, or metadata only. Never: a Status turned into a Table.

use std::sync::Arc;

use jiff::Timestamp;
use piecework_api::{
    kinds::Kind,
    meta,
    status::{FieldError, Status},
    table,
};
use piecework_json::{Map, Value, fields_of, json};

use super::{negotiation::Representation, response::Content};
use crate::{clock::Clock, error::Outcome, request::query::Query, storage::cache::Decoded};

/// Which object a Table row carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Include {
    Metadata,
    Object,
    None,
}

/// Only a Table looks at the query.
pub(crate) fn include(representation: Representation, query: &Query) -> Outcome<Include> {
    match query.text("includeObject").filter(|_| matches!(representation, Representation::Table { .. })) {
        None | Some("Metadata") => Ok(Include::Metadata),
        Some("Object") => Ok(Include::Object),
        Some("None") => Ok(Include::None),
        Some(other) => {
            let wrong = FieldError::invalid("includeObject", other, "must be 'Metadata', 'Object', 'None', or empty");
            Err(Status::bad_request(format!("Unable to convert to Table as requested: {wrong}")).into())
        }
    }
}

pub(crate) fn one(clock: &Clock, kind: &Kind, object: Value, representation: Representation, query: &Query) -> Outcome<Value> {
    match representation {
        Representation::Object => Ok(object),
        Representation::Metadata { version } => Ok(metadata_only(&object, version)),
        Representation::Table { version } => {
            let include = include(representation, query)?;
            let mut metadata = Map::new();
            metadata.insert("resourceVersion", meta::resource_version(&object).into());
            Ok(table_of(clock, kind, &object, metadata, version, include, true))
        }
    }
}

/// The same of an object that others share: its own bytes when it is wanted as it is.
pub(crate) fn stored(clock: &Clock, kind: &Kind, stored: &Arc<Decoded>, representation: Representation, query: &Query) -> Outcome<Content> {
    Ok(match representation {
        Representation::Object => Content::Shared(stored.clone()),
        _ => Content::Own(one(clock, kind, stored.object.clone(), representation, query)?),
    })
}

/// Without the copy that `json!` makes of each value inside it.
fn with_all(mut head: Value, field: &str, all: Vec<Value>) -> Value {
    head[field] = Value::Array(all);
    head
}

pub(crate) fn metadata_only(object: &Value, version: &str) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": format!("meta.k8s.io/{version}"), "metadata": object["metadata"]})
}

/// The JSON of an object as a line in that representation. None: that needs the object.
pub(crate) fn written(mut object: Vec<u8>, representation: Representation) -> Option<Content> {
    match representation {
        Representation::Object => object.push(b'\n'),
        Representation::Metadata { version } => {
            let (_, metadata) = fields_of(str::from_utf8(&object).ok()?).find(|(name, _)| *name == "metadata")?;
            let head = r#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/"#;
            object = [head, version, r#"","metadata":"#, metadata, "}\n"].concat().into();
        }
        Representation::Table { .. } => return None,
    }
    Some(Content::Written(object.into()))
}

/// A Table of one row; `columns` is false for all but the first event of a watch.
pub(crate) fn table_of(clock: &Clock, kind: &Kind, object: &Value, metadata: Map, version: &str, include: Include, columns: bool) -> Value {
    with_all(table_head(kind, metadata, version, columns), "rows", vec![row(kind, object, version, include, clock())])
}

/// A Table without its rows.
pub(crate) fn table_head(kind: &Kind, metadata: Map, version: &str, columns: bool) -> Value {
    let definitions = if columns { table::columns(kind) } else { Value::Null };
    json!({"kind": "Table", "apiVersion": format!("meta.k8s.io/{version}"), "metadata": metadata, "columnDefinitions": definitions})
}

pub(crate) fn row(kind: &Kind, object: &Value, version: &str, include: Include, now: Timestamp) -> Value {
    let (cells, conditions) = table::row(kind, object, now);
    let mut row = with_all(json!({}), "cells", cells);
    if let Some(conditions) = conditions {
        row["conditions"] = conditions;
    }
    match include {
        Include::Metadata => row["object"] = metadata_only(object, version),
        Include::Object => row["object"] = object.clone(),
        Include::None => {}
    }
    row
}
