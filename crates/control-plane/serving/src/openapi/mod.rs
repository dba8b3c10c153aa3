//! Generates OpenAPI documents from the embedded schema and the kind registry (spec/api.md 3.4).
//!
//! There is one v3 document per group version and one combined v2 document in JSON and protobuf.
//! They are built on first use and contain only types reachable from the registry. Those with
//! custom kinds depend on a [`KindSet`], and the caller keeps them.

mod custom;
mod gnostic;
mod paths;
mod schemas;
mod swagger;

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::OnceLock};

use piecework_api::{
    kinds::{self, Kind, KindSet},
    schema,
};
use piecework_json::{Map, Value, json};

use self::custom::Dialect;

/// The Kubernetes version whose schema is embedded.
pub const SCHEMA_VERSION: &str = "v1.37.0";

/// A serialized document and its hash.
struct Document {
    text: String,
    hash: String,
}

/// Returns the `/openapi/v3` index, which maps each group version to its hashed
/// `serverRelativeURL`.
pub fn build_v3_index(kinds: &KindSet) -> Value {
    let built_in = documents().iter().map(|(path, document)| (path.clone(), document.hash.clone()));
    let custom =
        group_custom_kinds(kinds).into_iter().map(|(path, kinds)| (path, hash_custom(&kinds)));
    let mut paths = Map::new();
    for (path, hash) in built_in.chain(custom) {
        let url = format!("/openapi/v3/{path}?hash={hash}");
        paths.insert(path, json!({"serverRelativeURL": url}));
    }
    json!({"paths": paths})
}

/// Builds the JSON document and hash for a group version, or `None` if it has no custom kinds.
pub fn build_custom_v3(kinds: &KindSet, path: &str) -> Option<(String, String)> {
    let kinds = group_custom_kinds(kinds).remove(path)?;
    let hash = hash_custom(&kinds);
    Some((build_document(path, &kinds, Dialect::V3).to_string(), hash))
}

/// Builds `/openapi/v2` as Swagger 2.0.
pub fn build_v2(kinds: &KindSet) -> Value {
    // Kept only once there are custom kinds, because only then is it needed again.
    static BUILT_IN: OnceLock<Value> = OnceLock::new();
    let custom = group_custom_kinds(kinds);
    if custom.is_empty() {
        return build_swagger();
    }
    let documents = custom.iter().map(|(path, kinds)| build_document(path, kinds, Dialect::V2));
    swagger::merge_documents(BUILT_IN.get_or_init(build_swagger), documents)
}

/// Builds `/openapi/v2` as the protobuf message that older kubectl versions request.
pub fn build_v2_protobuf(kinds: &KindSet) -> Vec<u8> {
    gnostic::encode(&build_v2(kinds))
}

/// Returns the JSON document and hash for a path such as `apis/batch/v1`, or `None` if it is not
/// built in.
pub fn v3_text(group_version_path: &str) -> Option<(&'static str, &'static str)> {
    documents()
        .get(group_version_path)
        .map(|document| (document.text.as_str(), document.hash.as_str()))
}

fn build_swagger() -> Value {
    let parsed =
        documents().values().filter_map(|document| serde_json::from_str(&document.text).ok());
    swagger::merge_documents(&Value::Null, parsed)
}

/// Returns a path such as `api/v1` or `apis/batch/v1`.
fn group_version_path(kind: &Kind) -> String {
    if kind.group.is_empty() {
        format!("api/{}", kind.version)
    } else {
        format!("apis/{}/{}", kind.group, kind.version)
    }
}

fn group_by_path<'a>(kinds: impl Iterator<Item = &'a Kind>) -> BTreeMap<String, Vec<&'a Kind>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for kind in kinds {
        groups.entry(group_version_path(kind)).or_default().push(kind);
    }
    groups
}

fn group_custom_kinds(kinds: &KindSet) -> BTreeMap<String, Vec<&Kind>> {
    group_by_path(kinds.custom_kinds().map(|kind| &**kind))
}

fn group_built_in_kinds() -> BTreeMap<String, Vec<&'static Kind>> {
    // `authentication.k8s.io/v1beta1` has no schema. Older kubectl versions use it without
    // fetching its document.
    let has_schema = |kind: &&Kind| schema::by_kind(&kind.api_version(), &kind.kind).is_some();
    group_by_path(kinds::kinds().iter().chain(kinds::create_only_kinds().iter().filter(has_schema)))
}

fn documents() -> &'static BTreeMap<String, Document> {
    static DOCUMENTS: OnceLock<BTreeMap<String, Document>> = OnceLock::new();
    DOCUMENTS.get_or_init(|| {
        let documents = group_built_in_kinds().into_iter().map(|(path, kinds)| {
            let text = build_document(&path, &kinds, Dialect::V3).to_string();
            (path, Document { hash: hash(text.as_bytes()), text })
        });
        documents.collect()
    })
}

/// Identifies a document by what it is built from, so that the index need not build it.
fn hash_custom(kinds: &[&Kind]) -> String {
    let definitions = kinds.iter().filter_map(|kind| kind.custom_definition());
    let sources: Vec<_> = definitions.map(|crd| (&crd.uid, crd.generation, &crd.names)).collect();
    hash(format!("{} {sources:?}", env!("CARGO_PKG_VERSION")).as_bytes())
}

fn build_document(path: &str, kinds: &[&Kind], dialect: Dialect) -> Value {
    let mut components = schemas::Components::default();
    let mut all_paths = Map::new();
    for kind in kinds {
        custom::add_definitions(kind, dialect, &mut components);
        let add =
            if kind.verbs == ["create"] { paths::add_create_only_kind } else { paths::add_kind };
        add(&format!("/{path}"), kind, &mut components, &mut all_paths);
    }
    for kind in kinds::served_kinds() {
        if kind.is_always_empty() && group_version_path(kind) == path {
            paths::add_empty_kind(&format!("/{path}"), kind, &mut components, &mut all_paths);
        }
    }
    json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": SCHEMA_VERSION},
        "paths": all_paths,
        "components": {"schemas": components.finish()},
    })
}

/// Computes the content hash that identifies a document version.
fn hash(bytes: &[u8]) -> String {
    format!("{:016X}", piecework_api::text::hash(bytes))
}
