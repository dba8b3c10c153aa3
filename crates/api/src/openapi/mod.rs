//! Generates OpenAPI documents from the embedded schema and the kind registry (spec/api.md 3.4).
//!
//! There is one v3 document per group version and one combined v2 document in JSON and protobuf.
//! They are built on first use and contain only types reachable from the registry.

mod gnostic;
mod paths;
mod schemas;
mod swagger;

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::OnceLock};

use piecework_json::{Map, Value, json};

use crate::{
    kinds::{self, Kind},
    schema,
};

/// The Kubernetes version whose schema is embedded.
pub const SCHEMA_VERSION: &str = "v1.37.0";

/// A serialized document and its hash.
struct Document {
    text: String,
    hash: String,
}

/// Returns the `/openapi/v3` index, which maps each group version to its hashed
/// `serverRelativeURL`.
pub fn build_v3_index() -> Value {
    let paths: Map = documents()
        .iter()
        .map(|(path, document)| {
            (
                path.clone(),
                json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={}", document.hash)}),
            )
        })
        .collect();
    json!({"paths": paths})
}

/// Returns the JSON document and hash for a path such as `apis/batch/v1`, or `None` if it is not
/// served.
pub fn v3_text(group_version_path: &str) -> Option<(&'static str, &'static str)> {
    documents()
        .get(group_version_path)
        .map(|document| (document.text.as_str(), document.hash.as_str()))
}

/// Returns `/openapi/v2` as the protobuf message that older kubectl versions request.
pub fn v2_protobuf() -> &'static [u8] {
    static MESSAGE: OnceLock<Vec<u8>> = OnceLock::new();
    MESSAGE.get_or_init(|| gnostic::encode(&build_swagger()))
}

/// Returns `/openapi/v2` as Swagger 2.0 JSON.
pub fn v2_text() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| build_swagger().to_string())
}

fn build_swagger() -> Value {
    swagger::merge_documents(documents().values().map(|document| document.text.as_str()))
}

/// Returns a path such as `api/v1` or `apis/batch/v1`.
fn group_version_path(kind: &Kind) -> String {
    if kind.group.is_empty() {
        format!("api/{}", kind.version)
    } else {
        format!("apis/{}/{}", kind.group, kind.version)
    }
}

fn documents() -> &'static BTreeMap<String, Document> {
    static DOCUMENTS: OnceLock<BTreeMap<String, Document>> = OnceLock::new();
    DOCUMENTS.get_or_init(|| {
        let mut groups: BTreeMap<String, Vec<&'static Kind>> = BTreeMap::new();
        // `authentication.k8s.io/v1beta1` has no schema. Older kubectl versions use it without
        // fetching its document.
        let has_schema = |kind: &&Kind| schema::by_kind(&kind.api_version(), &kind.kind).is_some();
        for kind in
            kinds::kinds().iter().chain(kinds::create_only_kinds().iter().filter(has_schema))
        {
            groups.entry(group_version_path(kind)).or_default().push(kind);
        }
        groups
            .into_iter()
            .map(|(path, kinds)| (path.clone(), build_document(&path, &kinds)))
            .collect()
    })
}

fn build_document(path: &str, kinds: &[&'static Kind]) -> Document {
    let mut components = schemas::Components::default();
    let mut all_paths = Map::new();
    for kind in kinds {
        let add =
            if kind.verbs == ["create"] { paths::add_create_only_kind } else { paths::add_kind };
        add(&format!("/{path}"), kind, &mut components, &mut all_paths);
    }
    for kind in kinds::served_kinds() {
        if kind.is_always_empty() && group_version_path(kind) == path {
            paths::add_empty_kind(&format!("/{path}"), kind, &mut components, &mut all_paths);
        }
    }
    let document = json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": SCHEMA_VERSION},
        "paths": all_paths,
        "components": {"schemas": components.finish()},
    });
    let text = document.to_string();
    let hash = hash(text.as_bytes());
    Document { text, hash }
}

/// Computes the content hash that identifies a document version.
fn hash(bytes: &[u8]) -> String {
    format!("{:016X}", crate::text::hash(bytes))
}
