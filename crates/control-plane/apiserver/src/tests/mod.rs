//! Tests that drive the server through its router, with a real embedded store.

#![allow(clippy::unwrap_used)]

mod accounts;
mod admission;
mod authorization;
mod authorization_matrix;
mod backlog;
mod bootstrap;
mod certificates;
mod client_compatibility;
mod connections;
mod content;
mod custom_objects;
mod definitions;
mod delete;
mod discovery;
mod errors;
mod history;
mod hostile_input;
mod interventions;
mod large_responses;
mod list;
mod objects;
mod pods;
mod policy;
mod protobuf;
mod resource_matrix;
mod server_side_apply;
mod services;
pub(crate) mod storage_budgets;
mod team_policy;
mod tls;
mod usage;
mod watch;
mod watch_load;
mod webhooks;
mod workloads;

use std::sync::Arc;

use axum::{Router, body::Body};
use futures::StreamExt;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_json::{Value, json};
use piecework_store::{EmbeddedOptions, EmbeddedStore, Store};
use tempfile::TempDir;
use tower::ServiceExt;

use crate::{ApiServer, Identity, Options, pki::Pki};

pub(super) const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(super) const CONFIGMAPS: &str = "/api/v1/namespaces/default/configmaps";
/// While [`TestServer::now`] has this value, reading the clock panics.
const BROKEN_CLOCK: Timestamp = Timestamp::MIN;

pub(super) struct TestServer {
    pub(super) api: ApiServer,
    pub(super) admin: Router,
    pub(super) store: Arc<EmbeddedStore>,
    pub(super) pki: Pki,
    pub(super) now: Arc<Mutex<Timestamp>>,
    _dir: TempDir,
}

pub(super) struct Reply {
    pub(super) code: u16,
    pub(super) headers: HeaderMap,
    pub(super) text: String,
    pub(super) bytes: bytes::Bytes,
}

impl Reply {
    /// Decodes the body according to its Content-Type.
    pub(super) fn json(&self) -> Value {
        if self.headers["content-type"] == protobuf::PROTOBUF {
            return piecework_serving::protobuf::decode(&self.bytes).unwrap();
        }
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }

    /// Asserts the status code and returns the decoded body.
    #[track_caller]
    pub(super) fn expect(&self, code: u16) -> Value {
        assert_eq!(self.code, code, "{}", self.text);
        self.json()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.headers
            .get_all("warning")
            .iter()
            .map(|value| value.to_str().unwrap().to_owned())
            .collect()
    }
}

pub(super) async fn server() -> TestServer {
    server_with(EmbeddedOptions::default()).await
}

async fn server_with(store: EmbeddedOptions) -> TestServer {
    let dir = tempfile::tempdir().unwrap();
    let store = EmbeddedStore::open(&dir.path().join("store"), store).unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let now = Arc::new(Mutex::new("2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap()));
    let reader = now.clone();
    let options = Options {
        store: store.clone() as Arc<dyn Store>,
        advertise: "127.0.0.1:6443".into(),
        kubelet_client: pki.build_client_config("system:apiserver", &["system:masters"]).unwrap(),
        token_key: pki.load_token_key().unwrap(),
    };
    let clock = move || {
        let now = *reader.lock();
        assert_ne!(now, BROKEN_CLOCK);
        now
    };
    let api = ApiServer::with_clock(options, Arc::new(clock)).await.unwrap();
    let admin = api.in_process_router(Identity::new("admin", &["system:masters"]));
    TestServer { api, admin, store, pki, now, _dir: dir }
}

pub(super) async fn call(router: &Router, request: Request<Body>) -> Reply {
    let response = router.clone().oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    Reply {
        code: parts.status.as_u16(),
        headers: parts.headers,
        text: String::from_utf8_lossy(&bytes).into_owned(),
        bytes,
    }
}

pub(super) fn request(
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: impl Into<Body>,
) -> Request<Body> {
    let mut builder = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }
    builder.body(body.into()).unwrap()
}

impl TestServer {
    pub(super) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> Reply {
        call(&self.admin, request(method, path, headers, body)).await
    }

    pub(super) async fn get(&self, path: &str) -> Reply {
        self.send("GET", path, &[], Body::empty()).await
    }

    pub(super) async fn get_as(&self, path: &str, accept: &str) -> Reply {
        self.send("GET", path, &[("accept", accept)], Body::empty()).await
    }

    pub(super) async fn post(&self, path: &str, object: &Value) -> Reply {
        self.send("POST", path, &[("content-type", "application/json")], object.to_string()).await
    }

    pub(super) async fn put(&self, path: &str, object: &Value) -> Reply {
        self.send("PUT", path, &[("content-type", "application/json")], object.to_string()).await
    }

    pub(super) async fn merge(&self, path: &str, patch: &Value) -> Reply {
        self.send(
            "PATCH",
            path,
            &[("content-type", "application/merge-patch+json")],
            patch.to_string(),
        )
        .await
    }

    pub(super) async fn delete(&self, path: &str, options: Option<Value>) -> Reply {
        self.send(
            "DELETE",
            path,
            &[],
            options.map(|options| options.to_string()).unwrap_or_default(),
        )
        .await
    }

    /// Starts a watch and returns its events as they come.
    pub(super) async fn watch(&self, path: &str) -> WatchStream {
        self.watch_as(path, "application/json").await
    }

    pub(super) async fn watch_as(&self, path: &str, accept: &str) -> WatchStream {
        let response = self
            .admin
            .clone()
            .oneshot(request("GET", path, &[("accept", accept)], Body::empty()))
            .await
            .unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let framed = response.headers()["content-type"]
            == "application/vnd.kubernetes.protobuf;stream=watch";
        WatchStream { framed, body: response.into_body().into_data_stream(), buffer: Vec::new() }
    }
}

pub(super) struct WatchStream {
    /// True for framed protobuf, false for JSON lines.
    pub(super) framed: bool,
    body: axum::body::BodyDataStream,
    buffer: Vec<u8>,
}

impl WatchStream {
    /// Returns the next event, or `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> Option<Value> {
        loop {
            if self.framed {
                if let Some(event) = protobuf::take_event(&mut self.buffer) {
                    return Some(event);
                }
            } else if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).unwrap());
            }
            self.buffer.extend_from_slice(&self.body.next().await?.unwrap());
        }
    }

    /// Summarizes the next event as `TYPE NAME`, with `-` for a missing name.
    pub(super) async fn next_summary(&mut self) -> String {
        let Some(event) = self.next().await else { return "end".into() };
        format!(
            "{} {}",
            event["type"].as_str().unwrap(),
            event["object"]["metadata"]["name"].as_str().unwrap_or("-")
        )
    }
}

pub(super) fn configmap(name: &str, labels: Value) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "labels": labels},
        "data": {"a": "1"},
    })
}

pub(super) fn job(name: &str) -> Value {
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": {
            "backoffLimit": 4,
            "template": {
                "spec": {
                    "restartPolicy": "Never",
                    "containers": [{"name": "pi", "image": "perl", "command": ["true"]}],
                },
            },
        },
    })
}

pub(super) fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name},
        "spec": {"containers": [{"name": "c", "image": "perl"}]},
    })
}

pub(super) fn parse_resource_version(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}
