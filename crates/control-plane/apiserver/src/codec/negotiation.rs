//! Content negotiation (spec/api.md 1.1, 5).
//!
//! Selects a representation and an encoding from the Accept header. If no clause can be satisfied,
//! the request fails with 406.

use std::borrow::Cow;

use http::{HeaderMap, HeaderValue, header::ACCEPT};
use piecework_api::status::Status;
use piecework_json::Value;

use crate::error::ApiResult;

/// Maximum number of Accept clauses considered. Real clients send about three.
pub(crate) const MAX_ACCEPT_CLAUSES: usize = 64;

/// The form in which objects are returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Representation {
    Object,
    /// `as=Table` in `meta.k8s.io/VERSION`.
    Table {
        version: &'static str,
    },
    /// `as=PartialObjectMetadata`, or the List form for a collection.
    Metadata {
        version: &'static str,
    },
}

impl Representation {
    /// Returns the kind that objects are converted to, or `None` if they are not converted.
    pub(crate) fn kind(self) -> Option<&'static str> {
        match self {
            Representation::Object => None,
            Representation::Table { .. } => Some("Table"),
            Representation::Metadata { .. } => Some("PartialObjectMetadata"),
        }
    }
}

/// The wire format of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Json,
    Protobuf,
    /// Not available for watches.
    Yaml,
}

/// The media type of protobuf requests and responses.
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub(crate) const YAML: &str = "application/yaml";
/// The media types listed in a 406 message.
const MEDIA_TYPES: &[&str] = &["application/json", YAML, PROTOBUF];

/// The media types listed in a 406 message for a watch.
const WATCH_MEDIA_TYPES: &[&str] =
    &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

/// The shape of a response. It determines whether the list or the single form of metadata applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseShape {
    Single,
    List,
    Watch,
}

/// One clause of an Accept header.
#[derive(Debug, Clone)]
pub(crate) struct AcceptClause<'a> {
    /// The lowercase media type.
    pub(crate) media: Cow<'a, str>,
    /// The raw, semicolon-separated parameters.
    parameters: &'a str,
    quality: u32,
}

impl<'a> AcceptClause<'a> {
    pub(crate) fn parameter(&self, name: &str) -> Option<&'a str> {
        let mut parameters = self
            .parameters
            .split(';')
            .map(str::trim)
            .map(|part| part.split_once('=').unwrap_or((part, "")));
        parameters
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim_matches('"'))
    }

    pub(crate) fn is_json(&self) -> bool {
        matches!(&*self.media, "application/json" | "*/*" | "application/*")
    }

    /// Returns the requested `meta.k8s.io` version if it is supported.
    fn version(&self) -> Option<&'static str> {
        match (self.parameter("g"), self.parameter("v")) {
            (Some("meta.k8s.io"), Some("v1")) => Some("v1"),
            (Some("meta.k8s.io"), Some("v1beta1")) => Some("v1beta1"),
            _ => None,
        }
    }

    /// Returns `None` for an unsupported media type. Tables have no protobuf form.
    fn encoding(&self) -> Option<Encoding> {
        match &*self.media {
            PROTOBUF => (self.parameter("as") != Some("Table")).then_some(Encoding::Protobuf),
            YAML => Some(Encoding::Yaml),
            _ => self.is_json().then_some(Encoding::Json),
        }
    }
}

/// Returns the clauses ordered by descending quality, then position, omitting those with `q=0`. A
/// missing header means `*/*`.
pub(crate) fn parse_clauses(headers: &HeaderMap) -> Vec<AcceptClause<'_>> {
    let values = || headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    if values().all(|text| text.trim().is_empty()) {
        return Vec::from_iter(parse_clause("*/*"));
    }
    let mut clauses: Vec<AcceptClause> = values()
        .flat_map(|text| text.split(','))
        .take(MAX_ACCEPT_CLAUSES)
        .filter_map(parse_clause)
        .collect();
    clauses.retain(|clause| clause.quality > 0);
    clauses.sort_by_key(|clause| std::cmp::Reverse(clause.quality));
    clauses
}

fn parse_clause(text: &str) -> Option<AcceptClause<'_>> {
    let (media, parameters) = text.split_once(';').unwrap_or((text, ""));
    let media = Some(media.trim()).filter(|media| !media.is_empty())?;
    let media = if media.bytes().any(|byte| byte.is_ascii_uppercase()) {
        media.to_ascii_lowercase().into()
    } else {
        media.into()
    };
    let clause = AcceptClause { media, parameters, quality: 0 };
    let quality: f64 = clause.parameter("q").and_then(|text| text.parse().ok()).unwrap_or(1.0);
    Some(AcceptClause { quality: (quality.clamp(0.0, 1.0) * 1000.0) as u32, ..clause })
}

/// Returns whether the Accept header is absent or exactly `application/json`.
fn is_plain_json(headers: &HeaderMap) -> bool {
    headers.get_all(ACCEPT).iter().all(|value| value == "application/json")
}

/// Removes the Accept clauses that ask for whole objects as protobuf, which custom kinds lack.
/// Fails with 406 if no other clause remains.
pub(crate) fn exclude_protobuf_objects(headers: &mut HeaderMap) -> ApiResult<()> {
    if is_plain_json(headers) {
        return Ok(());
    }
    let remaining: Vec<String> = parse_clauses(headers)
        .iter()
        .filter(|clause| clause.media != PROTOBUF || clause.parameter("as").is_some())
        .map(|clause| format!("{};{}", clause.media, clause.parameters))
        .collect();
    let accept = HeaderValue::from_str(&remaining.join(",")).ok().filter(|text| !text.is_empty());
    headers.insert(ACCEPT, accept.ok_or_else(|| Status::not_acceptable(MEDIA_TYPES))?);
    Ok(())
}

/// Negotiates the representation of a response.
pub(crate) fn select_representation(
    headers: &HeaderMap,
    shape: ResponseShape,
) -> ApiResult<Representation> {
    if is_plain_json(headers) {
        return Ok(Representation::Object);
    }
    for clause in parse_clauses(headers) {
        match clause.encoding() {
            None => continue,
            Some(Encoding::Yaml) if shape == ResponseShape::Watch => continue,
            Some(_) => {}
        }
        let Some(transform) = clause.parameter("as") else { return Ok(Representation::Object) };
        let Some(version) = clause.version() else { continue };
        match (transform, shape) {
            ("Table", _) => return Ok(Representation::Table { version }),
            ("PartialObjectMetadata", ResponseShape::Single | ResponseShape::Watch) => {
                return Ok(Representation::Metadata { version });
            }
            ("PartialObjectMetadataList", ResponseShape::List) => {
                return Ok(Representation::Metadata { version });
            }
            _ => {}
        }
    }
    let only_streaming_fails = shape == ResponseShape::Watch
        && select_representation(headers, ResponseShape::Single).is_ok();
    Err(Status::not_acceptable(if only_streaming_fails { WATCH_MEDIA_TYPES } else { MEDIA_TYPES })
        .into())
}

/// Fails with 406 if the client accepts only converted representations. Reviews and similar
/// responses have no Table form.
pub(crate) fn require_untransformed(headers: &HeaderMap) -> ApiResult<()> {
    let is_acceptable =
        |clause: &AcceptClause| clause.encoding().is_some() && clause.parameter("as").is_none();
    if parse_clauses(headers).iter().any(is_acceptable) {
        Ok(())
    } else {
        Err(Status::not_acceptable(MEDIA_TYPES).into())
    }
}

/// Returns the encoding of the first clause that applies to `response`. A Status uses the encoding
/// that the requested object would have had.
pub(crate) fn select_encoding(headers: &HeaderMap, response: &Value) -> Encoding {
    select_encoding_for_kind(headers, response["kind"].as_str().unwrap_or_default())
}

/// Like `select_encoding`, given only the kind of the response.
pub(crate) fn select_encoding_for_kind(headers: &HeaderMap, kind: &str) -> Encoding {
    if is_plain_json(headers) {
        return Encoding::Json;
    }
    let transformed =
        ["Table", "PartialObjectMetadata", "PartialObjectMetadataList"].contains(&kind);
    let applies = |clause: &AcceptClause| match clause.parameter("as") {
        None => !transformed,
        Some(transform) => clause.version().is_some() && (transform == kind || kind == "Status"),
    };
    parse_clauses(headers)
        .iter()
        .filter(|clause| applies(clause))
        .find_map(AcceptClause::encoding)
        .unwrap_or(Encoding::Json)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn negotiate(accept: &str, shape: ResponseShape) -> Option<Representation> {
        let mut headers = HeaderMap::new();
        if !accept.is_empty() {
            headers.insert(ACCEPT, accept.parse().unwrap());
        }
        select_representation(&headers, shape).ok()
    }

    #[test]
    fn negotiates_representation() {
        use Representation::{Metadata, Object, Table};
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        let cases = [
            ("", ResponseShape::Single, Some(Object)),
            ("*/*", ResponseShape::List, Some(Object)),
            (
                "application/vnd.kubernetes.protobuf,application/json",
                ResponseShape::Single,
                Some(Object),
            ),
            ("application/vnd.kubernetes.protobuf, */*", ResponseShape::Single, Some(Object)),
            ("application/vnd.kubernetes.protobuf", ResponseShape::Single, Some(Object)),
            (
                "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io",
                ResponseShape::List,
                None,
            ),
            (
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
                ResponseShape::Watch,
                Some(Metadata { version: "v1" }),
            ),
            ("text/html", ResponseShape::Single, None),
            ("application/yaml", ResponseShape::List, Some(Object)),
            ("application/yaml", ResponseShape::Watch, None),
            ("application/json;q=0", ResponseShape::Single, None),
            ("application/json, */*;q=0.8", ResponseShape::Single, Some(Object)),
            (kubectl, ResponseShape::List, Some(Table { version: "v1" })),
            (
                "application/json;as=Table;v=v1beta1;g=meta.k8s.io",
                ResponseShape::Watch,
                Some(Table { version: "v1beta1" }),
            ),
            (
                "application/json;as=Table;v=v2;g=meta.k8s.io,application/json",
                ResponseShape::List,
                Some(Object),
            ),
            (
                "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
                ResponseShape::Single,
                Some(Metadata { version: "v1" }),
            ),
            (
                "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
                ResponseShape::List,
                None,
            ),
            (
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
                ResponseShape::List,
                Some(Metadata { version: "v1" }),
            ),
            (
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
                ResponseShape::Single,
                None,
            ),
            (
                "application/json;q=0.5,application/json;as=Table;v=v1;g=meta.k8s.io",
                ResponseShape::Single,
                Some(Table { version: "v1" }),
            ),
        ];
        for (accept, shape, expected) in cases {
            assert_eq!(negotiate(accept, shape), expected, "{accept} {shape:?}");
        }
    }

    #[test]
    fn negotiates_encoding() {
        use Encoding::{Json, Protobuf, Yaml};
        let both = "application/vnd.kubernetes.protobuf,application/json";
        let metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
        let cases = [
            ("", "Job", Json),
            ("application/json", "Job", Json),
            (both, "Job", Protobuf),
            (both, "Status", Protobuf),
            ("application/json,application/vnd.kubernetes.protobuf", "Job", Json),
            ("application/json;q=0.5,application/vnd.kubernetes.protobuf", "JobList", Protobuf),
            ("application/vnd.kubernetes.protobuf", "Job", Protobuf),
            ("application/yaml", "Job", Yaml),
            ("application/yaml;as=Table;g=meta.k8s.io;v=v1", "Table", Yaml),
            ("text/html, application/yaml;q=0.5, */*;q=0.1", "JobList", Yaml),
            ("application/json;as=Table;g=meta.k8s.io;v=v1,application/yaml", "Status", Json),
            (metadata, "PartialObjectMetadata", Protobuf),
            (
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v9,application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
                "PartialObjectMetadata",
                Json,
            ),
            (metadata, "Job", Json),
            (metadata, "Status", Protobuf),
            (
                "application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1,application/json;as=Table;g=meta.k8s.io;v=v1",
                "Table",
                Json,
            ),
            (
                "application/json;as=Table;g=meta.k8s.io;v=v1,application/vnd.kubernetes.protobuf",
                "Table",
                Json,
            ),
            (
                "application/json;as=Table;g=meta.k8s.io;v=v1,application/vnd.kubernetes.protobuf",
                "Job",
                Protobuf,
            ),
        ];
        for (accept, kind, expected) in cases {
            let mut headers = HeaderMap::new();
            if !accept.is_empty() {
                headers.insert(ACCEPT, accept.parse().unwrap());
            }
            assert_eq!(select_encoding_for_kind(&headers, kind), expected, "{accept} {kind}");
        }
    }
}
