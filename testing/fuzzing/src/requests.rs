//! Whole requests against a server in this process: the answer is never a 5xx, whatever the body, the query, the path, the headers.
//!
//! In: bytes; the first chooses what they are part of. Out: nothing. Never: a stored change (`dryRun=All`), so that an input means the same
//! every time.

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

/// What the bytes are.
enum Part {
    /// The body of a request of that method and Content-Type.
    Body(&'static str, &'static str, &'static str),
    /// The query of a GET of that path.
    Query(&'static str),
    /// The path of a GET, DELETE, ...
    Path(&'static str),
    /// The value of that header.
    Header(&'static str, &'static str),
}

const PARTS: &[Part] = &[
    Part::Body("POST", "/apis/batch/v1/namespaces/default/jobs", JSON),
    Part::Body("POST", "/apis/batch/v1/namespaces/default/cronjobs", "application/yaml"),
    Part::Body("POST", "/api/v1/namespaces/default/pods", JSON),
    Part::Body("POST", "/api/v1/namespaces/default/services", JSON),
    Part::Body("POST", "/apis/batch/v1/namespaces/default/jobs", "application/vnd.kubernetes.protobuf"),
    Part::Body("POST", "/api/v1/namespaces/default/pods/p/eviction", JSON),
    Part::Body("POST", "/api/v1/namespaces/default/pods/p/binding", JSON),
    Part::Body("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", JSON),
    Part::Body("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", JSON),
    Part::Body("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", "application/vnd.kubernetes.protobuf"),
    Part::Body("PUT", JOB, JSON),
    Part::Body("PUT", "/api/v1/namespaces/default/pods/p/status", JSON),
    Part::Body("PUT", "/api/v1/namespaces/default/finalize", JSON),
    Part::Body("PATCH", JOB, "application/json-patch+json"),
    Part::Body("PATCH", JOB, "application/merge-patch+json"),
    Part::Body("PATCH", POD, "application/strategic-merge-patch+json"),
    Part::Body("PATCH", JOB, "application/apply-patch+yaml"),
    Part::Body("PATCH", "/api/v1/namespaces/default/pods/p/status", "application/merge-patch+json"),
    Part::Body("PATCH", "/api/v1/nodes/n/status", "application/strategic-merge-patch+json"),
    Part::Body("DELETE", JOB, JSON),
    Part::Body("DELETE", POD, "application/vnd.kubernetes.protobuf"),
    Part::Body("DELETE", "/apis/batch/v1/namespaces/default/jobs", JSON),
    Part::Query("/apis/batch/v1/namespaces/default/jobs"),
    Part::Query("/api/v1/pods"),
    Part::Query("/api/v1/namespaces/default/pods/p/log"),
    Part::Query("/openapi/v3/apis/batch/v1"),
    Part::Path("GET"),
    Part::Path("DELETE"),
    Part::Header("accept", "/apis/batch/v1/namespaces/default/jobs"),
    Part::Header("authorization", "/api"),
    Part::Header("impersonate-user", "/api"),
    Part::Header("if-none-match", "/apis"),
    Part::Header("content-type", "/api/v1/namespaces/default/pods"),
    Part::Header("user-agent", "/version"),
];

struct Server {
    runtime: Runtime,
    router: Router,
    _directory: tempfile::TempDir,
}

thread_local! {
    static SERVER: OnceCell<Server> = const { OnceCell::new() };
}

async fn start(directory: &std::path::Path) -> Router {
    let pki = Pki::open(directory).expect("a new directory");
    let store = EmbeddedStore::open(&directory.join("store"), EmbeddedOptions::default()).expect("a new directory");
    let options = Options {
        store: store as Arc<dyn piecework_store::Store>,
        advertise: "127.0.0.1:6443".into(),
        kubelet_client: pki.client_config("system:apiserver", &["system:masters"]).expect("the authority is ours"),
        token_key: pki.token_key().expect("the directory is ours"),
    };
    let router = ApiServer::new(options).await.expect("an empty store").in_process(Identity::new("admin", &["system:masters"]));
    for (collection, name, kind) in [
        ("/api/v1/namespaces/default/pods", "p", "Pod"),
        ("/apis/batch/v1/namespaces/default/jobs", "j", "Job"),
        ("/api/v1/nodes", "n", "Node"),
    ] {
        let mut object = objects::valid().into_iter().find(|object| object["kind"] == kind).unwrap_or_default();
        object["metadata"] = json!({"name": name});
        if kind != "Node" {
            let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "busybox"}]});
            object["spec"] = if kind == "Pod" { spec } else { json!({"template": {"spec": spec}}) };
        }
        let request = Request::post(collection).body(Body::from(object.to_string())).expect("a request");
        let code = router.clone().oneshot(request).await.map(|response| response.status().as_u16());
        assert_eq!(code, Ok(201), "{object}");
    }
    router
}

fn server() -> Server {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let directory = tempfile::tempdir().expect("a directory");
    let router = runtime.block_on(start(directory.path()));
    // Nothing below waits for another thread: whoever waits, waits for time, which then passes at once.
    runtime.block_on(async { tokio::time::pause() });
    Server { runtime, router, _directory: directory }
}

/// None when such a request cannot be sent at all.
fn request(part: &Part, bytes: &[u8]) -> Option<Request<Body>> {
    let text = String::from_utf8_lossy(bytes);
    match part {
        Part::Body(method, path, content_type) => Request::builder()
            .method(*method)
            .uri(format!("{path}?dryRun=All&fieldManager=f&force=true"))
            .header("content-type", *content_type)
            .body(Body::from(bytes.to_vec()))
            .ok(),
        Part::Query(path) => Request::get(format!("{path}?{text}")).body(Body::empty()).ok(),
        Part::Path(method) => Request::builder().method(*method).uri(format!("/{text}?dryRun=All")).body(Body::empty()).ok(),
        Part::Header(name, path) => Request::get(*path).header(*name, bytes).body(Body::empty()).ok(),
    }
}

pub(crate) fn run(input: &[u8]) {
    let Some((first, rest)) = input.split_first() else { return };
    let part = &PARTS[usize::from(*first) % PARTS.len()];
    let Some(request) = request(part, rest) else { return };
    let shown = format!("{} {}", request.method(), request.uri());
    SERVER.with(|cell| {
        let Server { runtime, router, .. } = cell.get_or_init(server);
        let router = router.clone();
        let (code, body) = runtime.block_on(async move {
            let response = router.oneshot(request).await.unwrap_or_else(|never| match never {});
            let code = response.status().as_u16();
            // The body of a watch has no end.
            let body = if code < 500 {
                Vec::new()
            } else {
                axum::body::to_bytes(response.into_body(), 1 << 20).await.map(|bytes| bytes.to_vec()).unwrap_or_default()
            };
            (code, String::from_utf8_lossy(&body).into_owned())
        });
        // The few that the API itself demands: a version on a new object, a version from the future.
        let demanded =
            body.contains("resourceVersion should not be set on objects to be created") || body.contains("Too large resource version");
        assert!(code < 500 || demanded, "{shown}: {code} {body}");
    });
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (number, part) in PARTS.iter().enumerate() {
        let bodies: Vec<Vec<u8>> = match part {
            Part::Body(_, _, "application/vnd.kubernetes.protobuf") => objects::protobuf_seeds(),
            Part::Body("PATCH", _, "application/json-patch+json") => crate::patches::json_seeds(),
            Part::Body("PATCH", _, "application/apply-patch+yaml") => crate::patches::apply_seeds().into_iter().take(3).collect(),
            Part::Body("PATCH", ..) => crate::patches::strategic_seeds().into_iter().take(6).collect(),
            Part::Body("DELETE", ..) => {
                vec![br#"{"gracePeriodSeconds":1,"propagationPolicy":"Orphan","preconditions":{"uid":"u"},"dryRun":["All"]}"#.to_vec()]
            }
            Part::Body(_, path, _) if path.ends_with("eviction") => {
                vec![br#"{"metadata":{"name":"p"},"deleteOptions":{"dryRun":["All"]}}"#.to_vec()]
            }
            Part::Body(_, path, _) if path.ends_with("binding") => {
                vec![br#"{"metadata":{"name":"p"},"target":{"kind":"Node","name":"n"}}"#.to_vec()]
            }
            Part::Body(_, path, _) if path.ends_with("token") => vec![br#"{"spec":{"audiences":["a"],"expirationSeconds":600}}"#.to_vec()],
            Part::Body(_, path, _) if path.ends_with("reviews") => {
                vec![br#"{"spec":{"user":"u","resourceAttributes":{"verb":"get","resource":"pods"}}}"#.to_vec()]
            }
            Part::Body(..) => objects::json_seeds().into_iter().take(3).collect(),
            Part::Query(_) => [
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
            Part::Path(_) => [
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
            Part::Header("accept", _) => [
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
                "application/vnd.kubernetes.protobuf, */*;q=0.5",
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
            ]
            .iter()
            .map(|text| text.as_bytes().to_vec())
            .collect(),
            Part::Header(..) => vec![b"Bearer a.b.c".to_vec(), b"\"abc\"".to_vec(), b"application/json; charset=utf-8".to_vec()],
        };
        let number = u8::try_from(number).unwrap_or_default();
        seeds.extend(bodies.into_iter().map(|body| [&[number][..], &body].concat()));
    }
    seeds
}
