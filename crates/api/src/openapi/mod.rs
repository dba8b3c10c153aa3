//! OpenAPI documents of the served kinds, from the schema and the registry (spec/api.md 3.4). In: the kinds that can be made or asked, and
//! the embedded schema.
//! Out: one v3 document per group-version, built once at the first request, and the index with a hash of each; one v2 document of
//! everything, as JSON and as protobuf, also built once.
//! Never: a path or a type that is not in the registry or reachable from it.

mod gnostic;
mod paths;
mod schemas;
mod swagger;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use piecework_json::{Map, Value, json};

use crate::{
    kinds::{self, Kind},
    schema,
};

/// The Kubernetes version whose schema is embedded.
pub const SCHEMA_VERSION: &str = "v1.37.0";

/// A finished document.
struct Document {
    text: String,
    hash: String,
}

/// `/openapi/v3`: `{paths: {"api/v1": {serverRelativeURL: "/openapi/v3/api/v1?hash=H"}, ...}}`.
pub fn v3_index() -> Value {
    let paths: Map = documents()
        .iter()
        .map(|(path, document)| (path.clone(), json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={}", document.hash)})))
        .collect();
    json!({"paths": paths})
}

/// One group-version ("api/v1", "apis/batch/v1"): its JSON text, of hundreds of kilobytes, and its hash. None when it is not served.
pub fn v3_text(group_version_path: &str) -> Option<(&'static str, &'static str)> {
    documents().get(group_version_path).map(|document| (document.text.as_str(), document.hash.as_str()))
}

/// `/openapi/v2` as the protobuf message that old kubectl asks for.
pub fn v2_protobuf() -> &'static [u8] {
    static MESSAGE: OnceLock<Vec<u8>> = OnceLock::new();
    MESSAGE.get_or_init(|| gnostic::encode(&swagger()))
}

/// `/openapi/v2` as JSON: Swagger 2.0.
pub fn v2_text() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| swagger().to_string())
}

fn swagger() -> Value {
    swagger::document(documents().values().map(|document| document.text.as_str()))
}

/// `api/v1` or `apis/batch/v1`.
fn group_version_path(kind: &Kind) -> String {
    if kind.group.is_empty() { format!("api/{}", kind.version) } else { format!("apis/{}/{}", kind.group, kind.version) }
}

fn documents() -> &'static BTreeMap<String, Document> {
    static DOCUMENTS: OnceLock<BTreeMap<String, Document>> = OnceLock::new();
    DOCUMENTS.get_or_init(|| {
        let mut groups: BTreeMap<String, Vec<&'static Kind>> = BTreeMap::new();
        // `authentication.k8s.io/v1beta1` has no types of its own: old kubectl sends it a request and asks no document.
        let described = |kind: &&Kind| schema::by_kind(&kind.api_version(), kind.kind).is_some();
        for kind in kinds::kinds().iter().chain(kinds::create_only().iter().filter(described)) {
            groups.entry(group_version_path(kind)).or_default().push(kind);
        }
        groups.into_iter().map(|(path, kinds)| (path.clone(), build(&path, &kinds))).collect()
    })
}

fn build(path: &str, kinds: &[&'static Kind]) -> Document {
    let mut used = schemas::Components::default();
    let mut all_paths = Map::new();
    for kind in kinds {
        let add = if kind.verbs == ["create"] { paths::of_asked } else { paths::of_kind };
        add(&format!("/{path}"), kind, &mut used, &mut all_paths);
    }
    let document = json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": SCHEMA_VERSION},
        "paths": all_paths,
        "components": {"schemas": used.finish()},
    });
    let text = document.to_string();
    let hash = hash(text.as_bytes());
    Document { text, hash }
}

/// Names a version of a document.
fn hash(bytes: &[u8]) -> String {
    format!("{:016X}", crate::text::hash(bytes))
}
