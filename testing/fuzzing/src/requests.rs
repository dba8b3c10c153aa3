//! A fuzz target that sends requests to an in-process API server, which must not respond with a
//! 5xx.
//!
//! The first input byte selects whether the rest is a body, query, path or header. Writes use
//! `dryRun=All`, so inputs are reproducible.

use std::{cell::OnceCell, sync::Arc};

use axum::{Router, body::Body};
use http::Request;
use piecework_apiserver::{ApiServer, Identity, Options, pki::Pki};
use piecework_json::json;
use piecework_store::{EmbeddedOptions, EmbeddedStore};
use tokio::runtime::Runtime;
use tower::ServiceExt;

use crate::objects;

const POD: &str = "/api/v1/namespaces/default/pods/p";
const JOB: &str = "/apis/batch/v1/namespaces/default/jobs/j";
const JSON: &str = "application/json";

/// The part of a request that the input fills.
enum RequestPart {
    /// The body, given the method, path and content type.
    Body(&'static str, &'static str, &'static str),
    /// The query string of a GET to the given path.
    Query(&'static str),
    /// The path, given the method.
    Path(&'static str),
    /// A header value, given the header name and path.
    Header(&'static str, &'static str),
}

const REQUEST_PARTS: &[RequestPart] = &[
    RequestPart::Body("POST", "/apis/batch/v1/namespaces/default/jobs", JSON),
    RequestPart::Body("POST", "/apis/batch/v1/namespaces/default/cronjobs", "application/yaml"),
    RequestPart::Body("POST", "/api/v1/namespaces/default/pods", JSON),
    RequestPart::Body("POST", "/api/v1/namespaces/default/services", JSON),
    RequestPart::Body(
        "POST",
        "/apis/batch/v1/namespaces/default/jobs",
        "application/vnd.kubernetes.protobuf",
    ),
    RequestPart::Body("POST", "/api/v1/namespaces/default/pods/p/eviction", JSON),
    RequestPart::Body("POST", "/api/v1/namespaces/default/pods/p/binding", JSON),
    RequestPart::Body("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", JSON),
    RequestPart::Body("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", JSON),
    RequestPart::Body(
        "POST",
        "/apis/authorization.k8s.io/v1/subjectaccessreviews",
        "application/vnd.kubernetes.protobuf",
    ),
    RequestPart::Body("PUT", JOB, JSON),
    RequestPart::Body("PUT", "/api/v1/namespaces/default/pods/p/status", JSON),
    RequestPart::Body("PUT", "/api/v1/namespaces/default/finalize", JSON),
    RequestPart::Body("PATCH", JOB, "application/json-patch+json"),
    RequestPart::Body("PATCH", JOB, "application/merge-patch+json"),
    RequestPart::Body("PATCH", POD, "application/strategic-merge-patch+json"),
    RequestPart::Body("PATCH", JOB, "application/apply-patch+yaml"),
    RequestPart::Body(
        "PATCH",
        "/api/v1/namespaces/default/pods/p/status",
        "application/merge-patch+json",
    ),
    RequestPart::Body("PATCH", "/api/v1/nodes/n/status", "application/strategic-merge-patch+json"),
    RequestPart::Body("DELETE", JOB, JSON),
    RequestPart::Body("DELETE", POD, "application/vnd.kubernetes.protobuf"),
    RequestPart::Body("DELETE", "/apis/batch/v1/namespaces/default/jobs", JSON),
    RequestPart::Query("/apis/batch/v1/namespaces/default/jobs"),
    RequestPart::Query("/api/v1/pods"),
    RequestPart::Query("/api/v1/namespaces/default/pods/p/log"),
    RequestPart::Query("/openapi/v3/apis/batch/v1"),
    RequestPart::Path("GET"),
    RequestPart::Path("DELETE"),
    RequestPart::Header("accept", "/apis/batch/v1/namespaces/default/jobs"),
    RequestPart::Header("authorization", "/api"),
    RequestPart::Header("impersonate-user", "/api"),
    RequestPart::Header("if-none-match", "/apis"),
    RequestPart::Header("content-type", "/api/v1/namespaces/default/pods"),
    RequestPart::Header("user-agent", "/version"),
];

struct InProcessServer {
    runtime: Runtime,
    router: Router,
    _directory: tempfile::TempDir,
}

thread_local! {
    static SERVER: OnceCell<InProcessServer> = const { OnceCell::new() };
}

async fn build_populated_router(directory: &std::path::Path) -> Router {
    let pki = Pki::open(directory).expect("failed to create the PKI");
    let store = EmbeddedStore::open(&directory.join("store"), EmbeddedOptions::default())
        .expect("failed to open the store");
    let options = Options {
        store: store as Arc<dyn piecework_store::Store>,
        advertise: "127.0.0.1:6443".into(),
        kubelet_client: pki
            .build_client_config("system:apiserver", &["system:masters"])
            .expect("failed to issue a client certificate"),
        token_key: pki.load_token_key().expect("failed to create the token key"),
    };
    let router = ApiServer::new(options)
        .await
        .expect("failed to start the API server")
        .in_process_router(Identity::new("admin", &["system:masters"]));
    for (collection, name, kind) in [
        ("/api/v1/namespaces/default/pods", "p", "Pod"),
        ("/apis/batch/v1/namespaces/default/jobs", "j", "Job"),
        ("/api/v1/nodes", "n", "Node"),
    ] {
        let mut object = objects::sample_objects()
            .into_iter()
            .find(|object| object["kind"] == kind)
            .unwrap_or_default();
        object["metadata"] = json!({"name": name});
        if kind != "Node" {
            let spec = json!({
                "restartPolicy": "Never",
                "containers": [{"name": "c", "image": "busybox"}],
            });
            object["spec"] = if kind == "Pod" { spec } else { json!({"template": {"spec": spec}}) };
        }
        let request = Request::post(collection)
            .body(Body::from(object.to_string()))
            .expect("failed to build the request");
        let code = router.clone().oneshot(request).await.map(|response| response.status().as_u16());
        assert_eq!(code, Ok(201), "{object}");
    }
    router
}

fn start_server() -> InProcessServer {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to build the tokio runtime");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let router = runtime.block_on(build_populated_router(directory.path()));
    // From here on requests wait only for timers, which a paused clock fires immediately.
    runtime.block_on(async { tokio::time::pause() });
    InProcessServer { runtime, router, _directory: directory }
}

/// Returns `None` if the input does not form a valid HTTP request.
fn build_request(part: &RequestPart, bytes: &[u8]) -> Option<Request<Body>> {
    let text = String::from_utf8_lossy(bytes);
    match part {
        RequestPart::Body(method, path, content_type) => Request::builder()
            .method(*method)
            .uri(format!("{path}?dryRun=All&fieldManager=f&force=true"))
            .header("content-type", *content_type)
            .body(Body::from(bytes.to_vec()))
            .ok(),
        RequestPart::Query(path) => Request::get(format!("{path}?{text}")).body(Body::empty()).ok(),
        RequestPart::Path(method) => Request::builder()
            .method(*method)
            .uri(format!("/{text}?dryRun=All"))
            .body(Body::empty())
            .ok(),
        RequestPart::Header(name, path) => {
            Request::get(*path).header(*name, bytes).body(Body::empty()).ok()
        }
    }
}

pub(crate) fn fuzz_requests(input: &[u8]) {
    let Some((first, rest)) = input.split_first() else { return };
    let part = &REQUEST_PARTS[usize::from(*first) % REQUEST_PARTS.len()];
    let Some(request) = build_request(part, rest) else { return };
    let request_line = format!("{} {}", request.method(), request.uri());
    SERVER.with(|cell| {
        let InProcessServer { runtime, router, .. } = cell.get_or_init(start_server);
        let router = router.clone();
        let (code, body) = runtime.block_on(async move {
            let response = router.oneshot(request).await.unwrap_or_else(|never| never);
            let code = response.status().as_u16();
            // Only read error bodies, because a watch never ends.
            let body = if code < 500 {
                Vec::new()
            } else {
                axum::body::to_bytes(response.into_body(), 1 << 20)
                    .await
                    .map(|bytes| bytes.to_vec())
                    .unwrap_or_default()
            };
            (code, String::from_utf8_lossy(&body).into_owned())
        });
        // The Kubernetes API requires a 5xx for a resourceVersion on create and for one from the
        // future.
        let is_expected = body
            .contains("resourceVersion should not be set on objects to be created")
            || body.contains("Too large resource version");
        assert!(code < 500 || is_expected, "{request_line}: {code} {body}");
    });
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (number, part) in REQUEST_PARTS.iter().enumerate() {
        let bodies: Vec<Vec<u8>> = match part {
            RequestPart::Body(_, _, "application/vnd.kubernetes.protobuf") => objects::protobuf_seeds(),
            RequestPart::Body("PATCH", _, "application/json-patch+json") => crate::patches::json_seeds(),
            RequestPart::Body(
                "PATCH",
                _,
                "application/apply-patch+yaml"
            ) => crate::patches::apply_seeds().into_iter().take(3).collect(),
            RequestPart::Body(
                "PATCH",
                ..
            ) => crate::patches::strategic_seeds().into_iter().take(6).collect(),
            RequestPart::Body("DELETE", ..) => {
                vec![
                    br#"{"gracePeriodSeconds":1,"propagationPolicy":"Orphan","preconditions":{"uid":"u"},"dryRun":["All"]}"#.to_vec()
                ]
            }
            RequestPart::Body(_, path, _) if path.ends_with("eviction") => {
                vec![br#"{"metadata":{"name":"p"},"deleteOptions":{"dryRun":["All"]}}"#.to_vec()]
            }
            RequestPart::Body(_, path, _) if path.ends_with("binding") => {
                vec![br#"{"metadata":{"name":"p"},"target":{"kind":"Node","name":"n"}}"#.to_vec()]
            }
            RequestPart::Body(_, path, _) if path.ends_with("token") => vec![
                br#"{"spec":{"audiences":["a"],"expirationSeconds":600}}"#.to_vec()
            ],
            RequestPart::Body(_, path, _) if path.ends_with("reviews") => {
                vec![
                    br#"{"spec":{"user":"u","resourceAttributes":{"verb":"get","resource":"pods"}}}"#.to_vec()
                ]
            }
            RequestPart::Body(..) => objects::json_seeds().into_iter().take(3).collect(),
            RequestPart::Query(_) => [
                "labelSelector=a%3Db&fieldSelector=metadata.name%3Dx&limit=1",
                "watch=1&resourceVersion=1&timeoutSeconds=1&allowWatchBookmarks=true",
                "resourceVersion=5&resourceVersionMatch=Exact",
                "container=c&tailLines=1&sinceSeconds=5&timestamps=true&limitBytes=3&sinceTime=2026-01-01T00:00:00Z",
                "continue=eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6MSwic3RhcnQiOiJhIn0&limit=1",
                "sendInitialEvents=true&watch=true&resourceVersionMatch=NotOlderThan",
            ]
            .iter()
            .map(|text| text.as_bytes().to_vec())
            .collect(),
            RequestPart::Path(_) => [
                "api/v1/namespaces/default/pods/p",
                "apis/batch/v1/jobs",
                "api/v1/namespaces/%2e%2e/pods",
                "openapi/v3/api/v1",
                "readyz/ping",
                "api/v1/watch/pods",
            ]
            .iter()
            .map(|text| text.as_bytes().to_vec())
            .collect(),
            RequestPart::Header("accept", _) => [
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
                "application/vnd.kubernetes.protobuf, */*;q=0.5",
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
            ]
            .iter()
            .map(|text| text.as_bytes().to_vec())
            .collect(),
            RequestPart::Header(..) => vec![
                b"Bearer a.b.c".to_vec(),
                b"\"abc\"".to_vec(),
                b"application/json; charset=utf-8".to_vec()
            ],
        };
        let number = u8::try_from(number).unwrap_or_default();
        seeds.extend(bodies.into_iter().map(|body| [&[number][..], &body].concat()));
    }
    seeds
}
