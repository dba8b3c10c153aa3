//! Serves API discovery (spec/api.md 3).
//!
//! The documents are derived from the current kinds. That for `/apis` is built on first use after
//! each change, in legacy and aggregated form.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use parking_lot::Mutex;
use piecework_api::{
    custom::compare_versions,
    kinds::{self, Kind, KindSet},
    status::Status,
};
use piecework_batch_api::kinds::JOB_RECORD;
use piecework_content::Digest;
use piecework_json::{Map, Value, json};

use super::openapi::OpenApiCache;
use crate::{
    codec::{negotiation, response},
    error::{ApiError, ApiResult},
};

const AGGREGATED_V2: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const AGGREGATED_V2BETA1: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";

/// Group priority, as upstream. It decides which group wins for an ambiguous resource name and the
/// output order of `kubectl get all`.
const GROUP_ORDER: &[&str] = &[
    "apiregistration.k8s.io",
    "apps",
    "events.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "storage.k8s.io",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "scheduling.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "discovery.k8s.io",
    "resource.k8s.io",
    "flowcontrol.apiserver.k8s.io",
];

/// A document with its ETag.
#[derive(Debug, Clone)]
pub(crate) struct Document {
    content_type: &'static str,
    body: Bytes,
    etag: HeaderValue,
}

/// All discovery documents of one server.
pub(crate) struct DiscoveryDocuments {
    core: DocumentVariants,
    catalog: Mutex<Arc<Catalog>>,
}

/// The kinds that a server publishes at one time, and the documents built from them.
#[derive(Default)]
pub(crate) struct Catalog {
    pub(crate) kinds: Arc<KindSet>,
    has_history: bool,
    groups: OnceLock<DocumentVariants>,
    pub(super) openapi: OpenApiCache,
}

/// The three formats of one discovery endpoint.
#[derive(Debug)]
struct DocumentVariants {
    legacy: Document,
    v2: Document,
    v2beta1: Document,
}

impl Document {
    pub(crate) fn new(content_type: &'static str, body: Vec<u8>) -> Self {
        let digest = hex::encode_upper(Digest::of(&body).as_bytes());
        let etag = HeaderValue::from_str(&format!("\"{digest}\""))
            .unwrap_or(HeaderValue::from_static("\"0\""));
        Document { content_type, body: Bytes::from(body), etag }
    }

    fn from_json(content_type: &'static str, value: &Value) -> Self {
        // End with a newline like all responses, because some clients read line by line.
        Document::new(content_type, format!("{value}\n").into_bytes())
    }

    /// Responds with the document, or with 304 if the client's ETag matches.
    pub(crate) fn respond(&self, headers: &HeaderMap) -> Response<Body> {
        let etag_matches = headers.get(header::IF_NONE_MATCH).is_some_and(|sent| sent == self.etag);
        let (code, body) = if etag_matches {
            (StatusCode::NOT_MODIFIED, Bytes::new())
        } else {
            (StatusCode::OK, self.body.clone())
        };
        let mut response = response::from_bytes(code, self.content_type, body);
        response.headers_mut().insert(header::ETAG, self.etag.clone());
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("public"));
        response
    }
}

impl DiscoveryDocuments {
    pub(crate) fn new(advertise: &str) -> Self {
        let versions = json!({
            "kind": "APIVersions", "versions": ["v1"],
            "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": advertise}],
        });
        DiscoveryDocuments {
            core: DocumentVariants::new(&KindSet::default(), &versions, &[""]),
            catalog: Mutex::default(),
        }
    }

    /// Adds the group of `jobrecords`.
    pub(crate) fn publish_history(&self) {
        *self.catalog.lock() = Arc::new(Catalog { has_history: true, ..Catalog::default() });
    }

    /// Returns the catalog of `kinds`, and drops the documents of earlier kinds.
    pub(crate) fn catalog(&self, kinds: Arc<KindSet>) -> Arc<Catalog> {
        let mut catalog = self.catalog.lock();
        if !Arc::ptr_eq(&catalog.kinds, &kinds) {
            let has_history = catalog.has_history;
            *catalog = Arc::new(Catalog { kinds, has_history, ..Catalog::default() });
        }
        Arc::clone(&catalog)
    }

    /// Serves `/api`.
    pub(crate) fn serve_core(&self, headers: &HeaderMap) -> ApiResult<Response<Body>> {
        self.core.negotiate(headers)
    }
}

/// Serves `/apis`.
pub(crate) fn serve_groups(catalog: &Catalog, headers: &HeaderMap) -> ApiResult<Response<Body>> {
    catalog.groups.get_or_init(|| DocumentVariants::for_groups(catalog)).negotiate(headers)
}

impl DocumentVariants {
    fn for_groups(catalog: &Catalog) -> Self {
        let kinds = &catalog.kinds;
        let names = list_groups(catalog);
        let groups: Vec<Value> =
            names.iter().map(|group| build_group(kinds, group, false)).collect();
        Self::new(
            kinds,
            &json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}),
            &names,
        )
    }

    fn new(kinds: &KindSet, legacy: &Value, groups: &[&str]) -> Self {
        let aggregated = |version: &str| {
            let items: Vec<Value> =
                groups.iter().map(|group| build_aggregated_group(kinds, group)).collect();
            json!({
                "kind": "APIGroupDiscoveryList",
                "apiVersion": format!("apidiscovery.k8s.io/{version}"),
                "metadata": {},
                "items": items,
            })
        };
        DocumentVariants {
            legacy: Document::from_json("application/json", legacy),
            v2: Document::from_json(AGGREGATED_V2, &aggregated("v2")),
            v2beta1: Document::from_json(AGGREGATED_V2BETA1, &aggregated("v2beta1")),
        }
    }

    fn negotiate(&self, headers: &HeaderMap) -> ApiResult<Response<Body>> {
        for clause in negotiation::parse_clauses(headers).iter().filter(|clause| clause.is_json()) {
            let aggregated = clause.parameter("as") == Some("APIGroupDiscoveryList")
                && clause.parameter("g") == Some("apidiscovery.k8s.io");
            let document = match (clause.parameter("as"), clause.parameter("v")) {
                (None, _) => &self.legacy,
                // Profiles are not served, so such a clause is skipped.
                (Some(_), Some("v2")) if aggregated && clause.parameter("profile").is_none() => {
                    &self.v2
                }
                (Some(_), Some("v2beta1")) if aggregated => &self.v2beta1,
                _ => continue,
            };
            return Ok(document.respond(headers));
        }
        Err(Status::not_acceptable(&["application/json"]).into())
    }
}

/// Returns the list of paths served at `/`.
pub(crate) fn list_paths(catalog: &Catalog) -> Value {
    let mut paths: Vec<String> =
        ["/.well-known/openid-configuration", "/api", "/api/v1", "/apis"].map(str::to_owned).into();
    for group in list_groups(catalog) {
        paths.push(format!("/apis/{group}"));
        paths.extend(
            list_versions(&catalog.kinds, group)
                .into_iter()
                .map(|version| format!("/apis/{group}/{version}")),
        );
    }
    let others = [
        "/healthz",
        "/livez",
        "/metrics",
        "/openapi/v2",
        "/openapi/v3",
        "/openid/v1/jwks",
        "/readyz",
        "/version",
    ];
    paths.extend(others.map(str::to_owned));
    json!({"paths": paths})
}

/// Serves `/apis/GROUP`.
pub(crate) fn serve_group(catalog: &Catalog, name: &str) -> ApiResult<Response<Body>> {
    if !list_groups(catalog).contains(&name) {
        return Err(ApiError::PageNotFound);
    }
    Ok(response::build_json(StatusCode::OK, &build_group(&catalog.kinds, name, true)))
}

/// Returns the 404 error for an unknown path.
pub(crate) fn path_not_found(path: &str) -> ApiError {
    match path.splitn(4, '/').collect::<Vec<_>>()[..] {
        ["", "api", ..] => not_found_in_group(""),
        ["", "apis", group, _] => not_found_in_group(group),
        _ => ApiError::PageNotFound,
    }
}

/// As upstream, an unknown path inside a built-in group gets a Status instead of plain text.
fn not_found_in_group(group: &str) -> ApiError {
    if list_versions(&KindSet::default(), group).is_empty() {
        return ApiError::PageNotFound;
    }
    Status::failure(404, "NotFound", "the server could not find the requested resource").into()
}

/// Serves `/api/v1` and `/apis/GROUP/VERSION`.
pub(crate) fn serve_resources(
    catalog: &Catalog,
    group: &str,
    version: &str,
) -> ApiResult<Response<Body>> {
    let is_published = group.is_empty() || list_groups(catalog).contains(&group);
    if !is_published || !list_versions(&catalog.kinds, group).contains(&version) {
        return Err(not_found_in_group(group));
    }
    let mut resources = Vec::new();
    for kind in
        list_kinds(&catalog.kinds).filter(|kind| kind.group == group && kind.version == version)
    {
        resources.extend(build_legacy_resources(kind));
    }
    for resource in list_create_only_kinds(group, version) {
        resources.push(json!({
            "name": resource.plural,
            "singularName": resource.singular,
            "namespaced": resource.is_namespaced(),
            "kind": resource.kind,
            "verbs": resource.verbs,
        }));
    }
    sort_by_field(&mut resources, "name");
    let list = json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": format_group_version(group, version),
        "resources": resources,
    });
    Ok(response::build_json(StatusCode::OK, &list))
}

/// Sorts resources by the given name field. `kubectl get all` prints them in this order.
fn sort_by_field(resources: &mut [Value], field: &str) {
    resources.sort_by(|a, b| a[field].as_str().cmp(&b[field].as_str()));
}

fn build_legacy_resources(kind: &Kind) -> Vec<Value> {
    let mut main = json!({
        "name": kind.plural,
        "singularName": kind.singular,
        "namespaced": kind.is_namespaced(),
        "kind": kind.kind,
        "verbs": kind.verbs,
    });
    add_aliases(kind, &mut main);
    main["storageVersionHash"] = json!(hash_storage_version(kind));
    let mut resources = vec![main];
    for subresource in kind.subresources {
        let mut entry = json!({
            "name": format!("{}/{}", kind.plural, subresource.name),
            "singularName": "",
            "namespaced": kind.is_namespaced(),
        });
        let (group, version, response_kind) =
            subresource.response_kind.unwrap_or((&*kind.group, &*kind.version, &*kind.kind));
        if (group, version) != (&*kind.group, &*kind.version) {
            entry["group"] = json!(group);
            entry["version"] = json!(version);
        }
        entry["kind"] = json!(response_kind);
        entry["verbs"] = json!(subresource.verbs);
        resources.push(entry);
    }
    resources
}

fn add_aliases(kind: &Kind, resource: &mut Value) {
    let (short_names, categories) = match kind.custom_definition() {
        Some(crd) => (json!(crd.names.short_names), json!(crd.names.categories)),
        None => (json!(kind.short_names), json!(kind.categories)),
    };
    for (field, names) in [("shortNames", short_names), ("categories", categories)] {
        if names.get(0).is_some() {
            resource[field] = names;
        }
    }
}

/// Returns a hash that changes only when the storage version does.
fn hash_storage_version(kind: &Kind) -> String {
    use base64::Engine;
    let version = kind.custom_definition().map_or(&*kind.version, |crd| &crd.storage_version);
    let digest = Digest::of(format!("{}/{version}/{}", kind.group, kind.kind).as_bytes());
    base64::engine::general_purpose::STANDARD.encode(&digest.as_bytes()[..8])
}

fn build_aggregated_group(kinds: &KindSet, group: &str) -> Value {
    let versions: Vec<Value> = list_versions(kinds, group)
        .into_iter()
        .map(|version| {
            let mut resources: Vec<Value> = list_kinds(kinds)
                .filter(|kind| kind.group == group && kind.version == version)
                .map(build_aggregated_resource)
                .collect();
            resources.extend(list_create_only_kinds(group, version).map(|resource| {
                json!({
                    "resource": resource.plural,
                    "responseKind": {
                        "group": resource.group,
                        "version": resource.version,
                        "kind": resource.kind,
                    },
                    "scope": format_scope(resource.is_namespaced()),
                    "singularResource": resource.singular,
                    "verbs": resource.verbs,
                })
            }));
            sort_by_field(&mut resources, "resource");
            json!({"version": version, "resources": resources, "freshness": "Current"})
        })
        .collect();
    let mut metadata = Map::new();
    if !group.is_empty() {
        metadata.insert("name", json!(group));
    }
    metadata.insert("creationTimestamp", Value::Null);
    json!({"metadata": metadata, "versions": versions})
}

fn build_aggregated_resource(kind: &Kind) -> Value {
    let mut resource = json!({
        "resource": kind.plural,
        "responseKind": {"group": kind.group, "version": kind.version, "kind": kind.kind},
        "scope": format_scope(kind.is_namespaced()),
        "singularResource": kind.singular,
        "verbs": kind.verbs,
    });
    add_aliases(kind, &mut resource);
    let mut subresources: Vec<Value> = kind
        .subresources
        .iter()
        .map(|sub| {
            let (group, version, response_kind) =
                sub.response_kind.unwrap_or((&*kind.group, &*kind.version, &*kind.kind));
            let response_kind = json!({"group": group, "version": version, "kind": response_kind});
            json!({"subresource": sub.name, "responseKind": response_kind, "verbs": sub.verbs})
        })
        .collect();
    sort_by_field(&mut subresources, "subresource");
    if !subresources.is_empty() {
        resource["subresources"] = Value::Array(subresources);
    }
    resource
}

fn format_scope(namespaced: bool) -> &'static str {
    if namespaced { "Namespaced" } else { "Cluster" }
}

fn list_kinds(kinds: &KindSet) -> impl Iterator<Item = &Kind> {
    let built_in = kinds::served_kinds().chain([&JOB_RECORD]).chain(&kinds::METRICS_KINDS);
    built_in.map(|kind| kind as &Kind).chain(kinds.custom_kinds().map(|kind| &**kind))
}

fn list_create_only_kinds<'a>(
    group: &'a str,
    version: &'a str,
) -> impl Iterator<Item = &'static Kind> + 'a {
    kinds::create_only_kinds()
        .iter()
        .filter(move |resource| resource.group == group && resource.version == version)
}

/// Returns all groups except the core group, in priority order. Custom groups follow by name.
fn list_groups(catalog: &Catalog) -> Vec<&str> {
    let mut names = Vec::new();
    for name in kinds::served_kinds()
        .chain(catalog.has_history.then_some(&JOB_RECORD))
        .chain(&kinds::METRICS_KINDS)
        .map(|kind| &*kind.group)
        .chain(kinds::create_only_kinds().iter().map(|resource| &*resource.group))
    {
        if !name.is_empty() && !names.contains(&name) {
            names.push(name);
        }
    }
    names.sort_by_key(|name| {
        GROUP_ORDER.iter().position(|entry| entry == name).unwrap_or(GROUP_ORDER.len())
    });
    let custom = catalog.kinds.custom_kinds().map(|kind| &*kind.group);
    let custom: BTreeSet<&str> = custom.filter(|name| !names.contains(name)).collect();
    names.extend(custom);
    names
}

/// Returns the versions of a group, preferred first.
fn list_versions<'a>(kinds: &'a KindSet, group: &str) -> Vec<&'a str> {
    let members =
        list_kinds(kinds).chain(kinds::create_only_kinds()).filter(|kind| kind.group == group);
    let mut versions: Vec<&str> = members.map(|kind| &*kind.version).collect();
    versions.sort_by(|left, right| compare_versions(left, right));
    versions.dedup();
    versions
}

fn format_group_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

fn build_group(kinds: &KindSet, group: &str, standalone: bool) -> Value {
    let versions: Vec<Value> = list_versions(kinds, group)
        .into_iter()
        .map(|version| json!({"groupVersion": format_group_version(group, version), "version": version}))
        .collect();
    let preferred = versions.first().cloned().unwrap_or(Value::Null);
    if standalone {
        json!({
            "kind": "APIGroup",
            "apiVersion": "v1",
            "name": group,
            "versions": versions,
            "preferredVersion": preferred,
        })
    } else {
        json!({"name": group, "versions": versions, "preferredVersion": preferred})
    }
}
