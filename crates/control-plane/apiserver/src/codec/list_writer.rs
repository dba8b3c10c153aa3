//! Encodes a list response incrementally, as objects, a Table or metadata (spec/api.md 5, 6.3).
//!
//! Items are processed one at a time, because a decoded object takes about eight times its encoded
//! size. Only YAML output decodes the whole list.

use axum::body::Body;
use http::{Response, StatusCode};
use jiff::Timestamp;
use piecework_api::{kinds::Kind, status::Status};
use piecework_json::{Map, Value, json};
use piecework_serving::protobuf;

use super::{
    chunks::{ChunkWriter, Chunks},
    negotiation::{self, Encoding, PROTOBUF, Representation, ResponseShape},
    render::{self, IncludeObject},
    response,
};
use crate::{
    error::{ApiError, ApiResult},
    offload,
    request::RequestInfo,
    storage::{
        list_item::ListItem,
        object_json::{self, TypeMeta},
        scan::ScanResult,
    },
};

pub(crate) struct ListWriter<'a> {
    kind: &'a Kind,
    representation: Representation,
    encoding: Encoding,
    include: IncludeObject,
    /// The reference time for ages in a Table.
    now: Timestamp,
    items: ChunkWriter,
    is_empty: bool,
}

impl<'a> ListWriter<'a> {
    /// Creates a writer for the negotiated representation and encoding.
    ///
    /// # Errors
    ///
    /// Returns 406 if no list format is acceptable and 400 for an invalid `includeObject`.
    pub(crate) fn new(request: &RequestInfo, kind: &'a Kind, now: Timestamp) -> ApiResult<Self> {
        let representation =
            negotiation::select_representation(&request.headers, ResponseShape::List)?;
        let response_kind = match representation {
            Representation::Metadata { .. } => "PartialObjectMetadataList",
            other => other.kind().unwrap_or(&kind.kind),
        };
        Ok(ListWriter {
            kind,
            representation,
            encoding: negotiation::select_encoding_for_kind(&request.headers, response_kind),
            include: render::parse_include(representation, &request.query)?,
            now,
            items: ChunkWriter::default(),
            is_empty: true,
        })
    }

    pub(crate) fn add(&mut self, list_item: ListItem<'_>) -> ApiResult<()> {
        let first = std::mem::take(&mut self.is_empty);
        self.items.write(|out| {
            let is_json = self.encoding != Encoding::Protobuf;
            out.extend((is_json && !first).then_some(b','));
            let item = match self.representation {
                Representation::Object if is_json => {
                    let type_meta =
                        self.kind.custom().map_or(TypeMeta::Omit, |_| TypeMeta::Include);
                    return list_item.write_json(out, type_meta);
                }
                Representation::Object => list_item.into_object()?,
                Representation::Metadata { version } => {
                    render::to_partial_metadata(&list_item.into_metadata()?, version)
                }
                Representation::Table { version } => render::build_row(
                    self.kind,
                    &list_item.into_object()?,
                    version,
                    self.include,
                    self.now,
                ),
            };
            if is_json {
                serde_json::to_writer(out, &item).map_err(encode_error)
            } else {
                protobuf::write_list_item(out, &item).ok_or_else(missing_protobuf_error)
            }
        })
    }

    pub(crate) fn finish(mut self, list_meta: &ScanResult) -> ApiResult<Response<Body>> {
        let (head, field) = self.build_head(list_meta);
        if self.encoding == Encoding::Protobuf {
            let items = self.items.finish();
            let head = protobuf::encode_list_head(&head, items.bytes())
                .ok_or_else(missing_protobuf_error)?;
            return Ok(response::from_body(
                StatusCode::OK,
                PROTOBUF,
                Body::new(items.prepend(head.into())),
            ));
        }
        let mut head = object_json::encode_line(&head).trim_ascii_end().to_vec();
        // Its closing brace comes after the items.
        head.pop();
        head.extend_from_slice(format!(",\"{field}\":[").as_bytes());
        self.items.write(|out| out.extend_from_slice(b"]}\n"));
        let body = self.items.finish().prepend(head.into());
        match self.encoding {
            Encoding::Yaml => offload::compute(body.bytes(), || to_yaml(body)),
            _ => Ok(response::from_body(StatusCode::OK, "application/json", Body::new(body))),
        }
    }

    /// Returns the list without its items, and the name of the items field.
    fn build_head(&self, list_meta: &ScanResult) -> (Value, &'static str) {
        let mut metadata = Map::new();
        metadata.insert("resourceVersion", list_meta.revision.to_string().into());
        if self.kind.custom().is_some() && self.representation == Representation::Object {
            metadata.insert("continue", "".into());
        }
        if let Some(token) = &list_meta.token {
            metadata.insert("continue", token.encode().into());
            if let Some(remaining) = list_meta.remaining.filter(|remaining| *remaining > 0) {
                metadata.insert("remainingItemCount", remaining.into());
            }
        }
        let (kind, api_version) = match self.representation {
            Representation::Object => (self.kind.list_kind(), self.kind.api_version().to_owned()),
            Representation::Metadata { version } => {
                ("PartialObjectMetadataList".to_owned(), format!("meta.k8s.io/{version}"))
            }
            Representation::Table { version } => {
                return (render::build_table_head(self.kind, metadata, version, true), "rows");
            }
        };
        (json!({"kind": kind, "apiVersion": api_version, "metadata": metadata}), "items")
    }
}

fn to_yaml(json: Chunks) -> ApiResult<Response<Body>> {
    let list: Value =
        serde_json::from_slice(&json.collect::<Vec<_>>().concat()).map_err(encode_error)?;
    let text = serde_saphyr::to_string(&list).map_err(encode_error)?;
    Ok(response::from_bytes(StatusCode::OK, negotiation::YAML, text.into()))
}

fn encode_error(error: impl std::fmt::Display) -> ApiError {
    Status::internal(format!("failed to encode the list: {error}")).into()
}

/// Should be unreachable: every built-in kind has a protobuf message, and Tables and custom objects
/// are never encoded as protobuf.
fn missing_protobuf_error() -> ApiError {
    encode_error("the kind has no protobuf message")
}
