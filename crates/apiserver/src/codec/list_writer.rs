//! The answer to a list, written one object after the other (spec/api.md 5, 6.3).
//!
//! In: the objects that were found, then where the list ends. Out: a list, a Table, or metadata only, in the encoding that was asked for.
//! Never: all objects decoded at once, which takes some eight times their bytes; but for YAML, which is for people.

use axum::body::Body;
use http::{Response, StatusCode};
use jiff::Timestamp;
use piecework_api::{kinds::Kind, protobuf, status::Status};
use piecework_json::{Map, Value, json};

use super::{
    chunks::{ChunkWriter, Chunks},
    negotiation::{self, Encoding, PROTOBUF, Representation, Shape},
    render::{self, Include},
    response,
};
use crate::{
    error::{Failure, Outcome},
    offload,
    request::RequestInfo,
    storage::{list_item::Found, object_json, scan::Listed},
};

pub(crate) struct ListWriter {
    kind: &'static Kind,
    representation: Representation,
    encoding: Encoding,
    include: Include,
    /// Ages in a Table are as of this moment.
    now: Timestamp,
    items: ChunkWriter,
    is_empty: bool,
}

impl ListWriter {
    /// # Errors
    /// 406 where no form of a list is acceptable, 400 for a wrong `includeObject`.
    pub(crate) fn new(request: &RequestInfo, kind: &'static Kind, now: Timestamp) -> Outcome<Self> {
        let representation = negotiation::representation(&request.headers, Shape::List)?;
        let shown = match representation {
            Representation::Metadata { .. } => "PartialObjectMetadataList",
            other => other.kind().unwrap_or(kind.kind),
        };
        Ok(ListWriter {
            kind,
            representation,
            encoding: negotiation::encoding_of(&request.headers, shown),
            include: render::include(representation, &request.query)?,
            now,
            items: ChunkWriter::default(),
            is_empty: true,
        })
    }

    pub(crate) fn add(&mut self, found: Found<'_>) -> Outcome<()> {
        let first = std::mem::take(&mut self.is_empty);
        self.items.write(|out| {
            let is_json = self.encoding != Encoding::Protobuf;
            out.extend(Some(b',').filter(|_| is_json && !first));
            let item = match self.representation {
                Representation::Object if is_json => return found.write_json(out),
                Representation::Object => found.object()?,
                Representation::Metadata { version } => render::metadata_only(&found.object()?, version),
                Representation::Table { version } => render::row(self.kind, &found.object()?, version, self.include, self.now),
            };
            if is_json {
                serde_json::to_writer(out, &item).map_err(unwritable)
            } else {
                protobuf::list_item(out, &item).ok_or_else(no_message)
            }
        })
    }

    pub(crate) fn finish(mut self, listed: &Listed) -> Outcome<Response<Body>> {
        let (head, field) = self.head(listed);
        if self.encoding == Encoding::Protobuf {
            let items = self.items.finish();
            let head = protobuf::list_head(&head, items.bytes()).ok_or_else(no_message)?;
            return Ok(response::with_body(StatusCode::OK, PROTOBUF, Body::new(items.after(head.into()))));
        }
        let mut head = object_json::line(&head).trim_ascii_end().to_vec();
        // Its closing brace comes after the items.
        head.pop();
        head.extend_from_slice(format!(",\"{field}\":[").as_bytes());
        self.items.write(|out| out.extend_from_slice(b"]}\n"));
        let whole = self.items.finish().after(head.into());
        match self.encoding {
            Encoding::Yaml => offload::compute(whole.bytes(), || as_yaml(whole)),
            _ => Ok(response::with_body(StatusCode::OK, "application/json", Body::new(whole))),
        }
    }

    /// All but the items, and the name of the field that has those.
    fn head(&self, listed: &Listed) -> (Value, &'static str) {
        let mut metadata = Map::new();
        metadata.insert("resourceVersion", listed.revision.to_string().into());
        if let Some(token) = &listed.token {
            metadata.insert("continue", token.encode().into());
            if let Some(remaining) = listed.remaining.filter(|remaining| *remaining > 0) {
                metadata.insert("remainingItemCount", remaining.into());
            }
        }
        let (kind, api_version) = match self.representation {
            Representation::Object => (format!("{}List", self.kind.kind), self.kind.api_version().to_owned()),
            Representation::Metadata { version } => ("PartialObjectMetadataList".to_owned(), format!("meta.k8s.io/{version}")),
            Representation::Table { version } => return (render::table_head(self.kind, metadata, version, true), "rows"),
        };
        (json!({"kind": kind, "apiVersion": api_version, "metadata": metadata}), "items")
    }
}

fn as_yaml(json: Chunks) -> Outcome<Response<Body>> {
    let list: Value = serde_json::from_slice(&json.collect::<Vec<_>>().concat()).map_err(unwritable)?;
    let text = serde_saphyr::to_string(&list).map_err(unwritable)?;
    Ok(response::with_type(StatusCode::OK, negotiation::YAML, text.into()))
}

fn unwritable(error: impl std::fmt::Display) -> Failure {
    Status::internal(format!("the list cannot be written: {error}")).into()
}

/// Not to be expected: every stored kind has one, and Tables are never written so.
fn no_message() -> Failure {
    unwritable("it has no protobuf message")
}
