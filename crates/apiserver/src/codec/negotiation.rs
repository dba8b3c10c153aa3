//! Content negotiation (spec/api.md 1.1, 5).
//!
//! In: Accept headers. Out: the representation to answer with, and the bytes to write it in. Never: a silent change of type: no acceptable
//! clause is 406.

use std::borrow::Cow;

use http::{HeaderMap, header::ACCEPT};
use piecework_api::status::Status;
use piecework_json::Value;

use crate::error::Outcome;

/// Most clauses of an Accept header that are looked at; real clients send three.
pub(crate) const MAX_ACCEPT_CLAUSES: usize = 64;

/// What objects are turned into on the way out.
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
    /// The kind that objects are turned into; None when they stay what they are.
    pub(crate) fn kind(self) -> Option<&'static str> {
        match self {
            Representation::Object => None,
            Representation::Table { .. } => Some("Table"),
            Representation::Metadata { .. } => Some("PartialObjectMetadata"),
        }
    }
}

/// How an answer is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Json,
    Protobuf,
    /// For people; a watch has no such form.
    Yaml,
}

/// The media type of protobuf bodies and answers.
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub(crate) const YAML: &str = "application/yaml";
/// What the message of a 406 lists.
const ACCEPTED: &[&str] = &["application/json", YAML, PROTOBUF];

/// The same for a watch, whose events follow each other.
const STREAMED: &[&str] = &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

/// What the answer holds: the list form of metadata is only for collections, the single form for the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    One,
    List,
    Watch,
}

/// One clause of an Accept header.
#[derive(Debug, Clone)]
pub(crate) struct Clause<'a> {
    /// In lower case.
    pub(crate) media: Cow<'a, str>,
    /// As they were written, parted by semicolons.
    parameters: &'a str,
    quality: u32,
}

impl<'a> Clause<'a> {
    pub(crate) fn parameter(&self, name: &str) -> Option<&'a str> {
        let mut parameters = self.parameters.split(';').map(str::trim).map(|part| part.split_once('=').unwrap_or((part, "")));
        parameters.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim_matches('"'))
    }

    pub(crate) fn is_json(&self) -> bool {
        matches!(&*self.media, "application/json" | "*/*" | "application/*")
    }

    /// The version of `meta.k8s.io` that objects are to be turned into, if there is such a one.
    fn version(&self) -> Option<&'static str> {
        match (self.parameter("g"), self.parameter("v")) {
            (Some("meta.k8s.io"), Some("v1")) => Some("v1"),
            (Some("meta.k8s.io"), Some("v1beta1")) => Some("v1beta1"),
            _ => None,
        }
    }

    /// None for what objects are never written in. Tables have no protobuf form.
    fn encoding(&self) -> Option<Encoding> {
        match &*self.media {
            PROTOBUF => (self.parameter("as") != Some("Table")).then_some(Encoding::Protobuf),
            YAML => Some(Encoding::Yaml),
            _ => self.is_json().then_some(Encoding::Json),
        }
    }
}

/// The clauses by falling quality, then position; those with q=0 dropped. No header means anything.
pub(crate) fn clauses(headers: &HeaderMap) -> Vec<Clause<'_>> {
    let texts = || headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    if texts().all(|text| text.trim().is_empty()) {
        return Vec::from_iter(clause("*/*"));
    }
    let mut clauses: Vec<Clause> = texts().flat_map(|text| text.split(',')).take(MAX_ACCEPT_CLAUSES).filter_map(clause).collect();
    clauses.retain(|clause| clause.quality > 0);
    clauses.sort_by_key(|clause| std::cmp::Reverse(clause.quality));
    clauses
}

fn clause(text: &str) -> Option<Clause<'_>> {
    let (media, parameters) = text.split_once(';').unwrap_or((text, ""));
    let media = Some(media.trim()).filter(|media| !media.is_empty())?;
    let media = if media.bytes().any(|byte| byte.is_ascii_uppercase()) { media.to_ascii_lowercase().into() } else { media.into() };
    let clause = Clause { media, parameters, quality: 0 };
    let quality: f64 = clause.parameter("q").and_then(|text| text.parse().ok()).unwrap_or(1.0);
    Some(Clause { quality: (quality.clamp(0.0, 1.0) * 1000.0) as u32, ..clause })
}

/// Whether objects are wanted as they are and in JSON, in the usual words.
fn is_plain(headers: &HeaderMap) -> bool {
    headers.get_all(ACCEPT).iter().all(|value| value == "application/json")
}

/// Chooses the representation of an object answer.
pub(crate) fn representation(headers: &HeaderMap, shape: Shape) -> Outcome<Representation> {
    if is_plain(headers) {
        return Ok(Representation::Object);
    }
    for clause in clauses(headers) {
        match clause.encoding() {
            None => continue,
            Some(Encoding::Yaml) if shape == Shape::Watch => continue,
            Some(_) => {}
        }
        let Some(transform) = clause.parameter("as") else { return Ok(Representation::Object) };
        let Some(version) = clause.version() else { continue };
        match (transform, shape) {
            ("Table", _) => return Ok(Representation::Table { version }),
            ("PartialObjectMetadata", Shape::One | Shape::Watch) => return Ok(Representation::Metadata { version }),
            ("PartialObjectMetadataList", Shape::List) => return Ok(Representation::Metadata { version }),
            _ => {}
        }
    }
    let only_streaming_fails = shape == Shape::Watch && representation(headers, Shape::One).is_ok();
    Err(Status::not_acceptable(if only_streaming_fails { STREAMED } else { ACCEPTED }).into())
}

/// Refuses a client that wants only what this answer cannot be turned into: reviews and the like have no rows.
pub(crate) fn untransformed(headers: &HeaderMap) -> Outcome<()> {
    let fits = |clause: &Clause| clause.encoding().is_some() && clause.parameter("as").is_none();
    if clauses(headers).iter().any(fits) { Ok(()) } else { Err(Status::not_acceptable(ACCEPTED).into()) }
}

/// How to write an answer that was made for these headers: as the first clause says that speaks of such an answer. A Status, which nobody
/// asks for, is written as the client would get an object.
pub(crate) fn encoding(headers: &HeaderMap, answer: &Value) -> Encoding {
    encoding_of(headers, answer["kind"].as_str().unwrap_or_default())
}

/// The same for an answer of that kind.
pub(crate) fn encoding_of(headers: &HeaderMap, kind: &str) -> Encoding {
    if is_plain(headers) {
        return Encoding::Json;
    }
    let transformed = ["Table", "PartialObjectMetadata", "PartialObjectMetadataList"].contains(&kind);
    let speaks_of_it = |clause: &Clause| match clause.parameter("as") {
        None => !transformed,
        Some(transform) => clause.version().is_some() && (transform == kind || kind == "Status"),
    };
    clauses(headers).iter().filter(|clause| speaks_of_it(clause)).find_map(Clause::encoding).unwrap_or(Encoding::Json)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn chosen(accept: &str, shape: Shape) -> Option<Representation> {
        let mut headers = HeaderMap::new();
        if !accept.is_empty() {
            headers.insert(ACCEPT, accept.parse().unwrap());
        }
        representation(&headers, shape).ok()
    }

    #[test]
    fn table_of_accept_headers() {
        use Representation::{Metadata, Object, Table};
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        let cases = [
            ("", Shape::One, Some(Object)),
            ("*/*", Shape::List, Some(Object)),
            ("application/vnd.kubernetes.protobuf,application/json", Shape::One, Some(Object)),
            ("application/vnd.kubernetes.protobuf, */*", Shape::One, Some(Object)),
            ("application/vnd.kubernetes.protobuf", Shape::One, Some(Object)),
            ("application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io", Shape::List, None),
            (
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
                Shape::Watch,
                Some(Metadata { version: "v1" }),
            ),
            ("text/html", Shape::One, None),
            ("application/yaml", Shape::List, Some(Object)),
            ("application/yaml", Shape::Watch, None),
            ("application/json;q=0", Shape::One, None),
            ("application/json, */*;q=0.8", Shape::One, Some(Object)),
            (kubectl, Shape::List, Some(Table { version: "v1" })),
            ("application/json;as=Table;v=v1beta1;g=meta.k8s.io", Shape::Watch, Some(Table { version: "v1beta1" })),
            ("application/json;as=Table;v=v2;g=meta.k8s.io,application/json", Shape::List, Some(Object)),
            ("application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1", Shape::One, Some(Metadata { version: "v1" })),
            ("application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1", Shape::List, None),
            ("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1", Shape::List, Some(Metadata { version: "v1" })),
            ("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1", Shape::One, None),
            ("application/json;q=0.5,application/json;as=Table;v=v1;g=meta.k8s.io", Shape::One, Some(Table { version: "v1" })),
        ];
        for (accept, shape, expected) in cases {
            assert_eq!(chosen(accept, shape), expected, "{accept} {shape:?}");
        }
    }

    #[test]
    fn table_of_encodings() {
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
            ("application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1,application/json;as=Table;g=meta.k8s.io;v=v1", "Table", Json),
            ("application/json;as=Table;g=meta.k8s.io;v=v1,application/vnd.kubernetes.protobuf", "Table", Json),
            ("application/json;as=Table;g=meta.k8s.io;v=v1,application/vnd.kubernetes.protobuf", "Job", Protobuf),
        ];
        for (accept, kind, expected) in cases {
            let mut headers = HeaderMap::new();
            if !accept.is_empty() {
                headers.insert(ACCEPT, accept.parse().unwrap());
            }
            assert_eq!(encoding_of(&headers, kind), expected, "{accept} {kind}");
        }
    }
}
