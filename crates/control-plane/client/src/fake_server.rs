//! An in-memory API server for tests, with paged lists, watch history and fault injection.
//!
//! It implements only the requests used by this crate.
#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, channel::mpsc, stream};
use http::{Method, Request, Response};
use http_body_util::StreamBody;
use kube::client::Body;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tower::BoxError;

/// A fault for the next `list`, `watch`, `create` or `patch` request.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    /// Responds with this Status code and reason.
    Reject(u16, &'static str),
    /// Fails with a connection error before the request is handled.
    LoseRequest,
    /// Handles the request, then fails with a connection error.
    LoseResponse,
    /// Never responds.
    Hang,
    /// Accepts a watch and closes it immediately.
    CloseImmediately,
}

#[derive(Debug, Clone)]
pub(crate) struct RecordedRequest {
    pub method: Method,
    pub path: String,
    pub query: String,
    pub content_type: String,
    pub body: Value,
}

type Chunk = Result<http_body::Frame<Bytes>, BoxError>;

struct Watcher {
    plural: String,
    sender: mpsc::UnboundedSender<Chunk>,
}

struct HistoryEntry {
    version: u64,
    plural: String,
    line: Value,
}

#[derive(Default)]
struct ServerState {
    version: u64,
    oldest_version: u64,
    /// Keyed by resource plural and `namespace/name`.
    objects: BTreeMap<(String, String), Value>,
    history: Vec<HistoryEntry>,
    watchers: Vec<Watcher>,
    faults: VecDeque<(&'static str, Fault)>,
    requests: Vec<RecordedRequest>,
    request_received: Arc<tokio::sync::Notify>,
    /// Reject continue tokens as expired.
    tokens_expire: bool,
}

#[derive(Clone, Default)]
pub(crate) struct FakeServer(Arc<Mutex<ServerState>>);

fn encode_frame(value: &Value) -> http_body::Frame<Bytes> {
    let mut line = serde_json::to_vec(value).unwrap();
    line.push(b'\n');
    http_body::Frame::data(line.into())
}

fn status(code: u16, reason: &str) -> Value {
    json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "message": format!("fake {reason}"),
        "reason": reason,
        "code": code,
    })
}

fn expired_event() -> Value {
    json!({"type": "ERROR", "object": status(410, "Expired")})
}

impl ServerState {
    fn record(&mut self, plural: &str, kind: &str, object: &Value) {
        let line = json!({"type": kind, "object": object});
        self.watchers.retain(|watcher| !watcher.sender.is_closed());
        for watcher in self.watchers.iter().filter(|w| w.plural == plural) {
            watcher.sender.unbounded_send(Ok(encode_frame(&line))).unwrap();
        }
        self.history.push(HistoryEntry { version: self.version, plural: plural.to_owned(), line });
    }

    fn put(&mut self, plural: &str, mut object: Value) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        let key = (plural.to_owned(), build_key(&object));
        let kind = match self.objects.insert(key, object.clone()) {
            None => "ADDED",
            Some(_) => "MODIFIED",
        };
        self.record(plural, kind, &object);
        object
    }
}

fn build_key(object: &Value) -> String {
    let text = |name: &str| object["metadata"][name].as_str().unwrap_or_default();
    format!("{}/{}", text("namespace"), text("name"))
}

impl FakeServer {
    fn state(&self) -> MutexGuard<'_, ServerState> {
        self.0.lock()
    }

    pub(crate) fn client(&self) -> kube::Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move { server.serve(request).await }
        });
        kube::Client::new(service, "default")
    }

    pub(crate) fn put(&self, plural: &str, object: Value) {
        self.state().put(plural, object);
    }

    pub(crate) fn delete(&self, plural: &str, key: &str) {
        let mut state = self.state();
        let key = (plural.to_owned(), key.to_owned());
        let mut object = state.objects.remove(&key).unwrap();
        state.version += 1;
        object["metadata"]["resourceVersion"] = json!(state.version.to_string());
        state.record(plural, "DELETED", &object);
    }

    pub(crate) fn objects(&self, plural: &str) -> Vec<Value> {
        let state = self.state();
        let matching = state.objects.iter().filter(|(key, _)| key.0 == plural);
        matching.map(|(_, object)| object.clone()).collect()
    }

    /// Waits until the recorded requests satisfy `condition`.
    pub(crate) async fn wait_until(&self, condition: impl Fn(&[RecordedRequest]) -> bool) {
        loop {
            let request_received = self.state().request_received.clone();
            let mut next = std::pin::pin!(request_received.notified());
            // Register before checking, so that no request is missed.
            next.as_mut().enable();
            if condition(&self.requests()) {
                return;
            }
            next.await;
        }
    }

    pub(crate) fn requests(&self) -> Vec<RecordedRequest> {
        self.state().requests.clone()
    }

    pub(crate) fn fail_next(&self, verb: &'static str, fault: Fault) {
        self.state().faults.push_back((verb, fault));
    }

    pub(crate) fn expire_tokens(&self) {
        self.state().tokens_expire = true;
    }

    /// Closes all watches cleanly.
    pub(crate) fn close_watches(&self) {
        self.state().watchers.clear();
    }

    /// Breaks every watch's connection.
    pub(crate) fn break_watches(&self) {
        for watcher in self.state().watchers.drain(..) {
            // The client may have dropped the watch.
            let _ = watcher.sender.unbounded_send(Err("connection reset".into()));
        }
    }

    /// Compacts all history and sends a 410 `ERROR` event to open watches.
    pub(crate) fn expire_history(&self) {
        let mut state = self.state();
        state.history.clear();
        state.oldest_version = state.version;
        for watcher in state.watchers.drain(..) {
            let _ = watcher.sender.unbounded_send(Ok(encode_frame(&expired_event())));
        }
    }

    pub(crate) fn send_bookmark(&self, plural: &str) {
        let state = self.state();
        let line = json!({
            "type": "BOOKMARK",
            "object": {
                "kind": "Pod",
                "apiVersion": "v1",
                "metadata": {
                    "resourceVersion": state.version.to_string(),
                    "creationTimestamp": null,
                },
            },
        });
        for watcher in state.watchers.iter().filter(|w| w.plural == plural) {
            // The client may have dropped the watch.
            let _ = watcher.sender.unbounded_send(Ok(encode_frame(&line)));
        }
    }

    async fn serve(
        &self,
        request: Request<Body>,
    ) -> Result<Response<StreamBody<stream::BoxStream<'static, Chunk>>>, BoxError> {
        let (parts, body) = request.into_parts();
        let bytes = body.collect_bytes().await?;
        let query = parts.uri.query().unwrap_or_default().to_owned();
        let content_type = parts.headers.get(http::header::CONTENT_TYPE);
        let recorded = RecordedRequest {
            method: parts.method.clone(),
            path: parts.uri.path().to_owned(),
            query: query.clone(),
            content_type: content_type
                .map(|value| value.to_str().unwrap().to_owned())
                .unwrap_or_default(),
            body: serde_json::from_slice(&bytes).unwrap_or(Value::Null),
        };
        let parameters: BTreeMap<String, String> = query
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let verb = match parts.method {
            Method::POST => "create",
            Method::PATCH => "patch",
            _ if parameters.contains_key("watch") => "watch",
            _ => "list",
        };
        let fault = {
            let mut state = self.state();
            state.requests.push(recorded.clone());
            state.request_received.notify_waiters();
            let index = state.faults.iter().position(|(fault_verb, _)| *fault_verb == verb);
            index.and_then(|index| state.faults.remove(index)).map(|(_, fault)| fault)
        };
        match &fault {
            Some(Fault::Reject(code, reason)) => {
                return Ok(json_response(*code, &status(*code, reason)));
            }
            Some(Fault::LoseRequest) => return Err("connection refused".into()),
            Some(Fault::Hang) => std::future::pending::<()>().await,
            Some(Fault::CloseImmediately) => return Ok(stream_response(200, stream::empty())),
            Some(Fault::LoseResponse) | None => {}
        }
        let path = RequestPath::parse(&recorded.path);
        let response = match verb {
            "list" if !path.name.is_empty() => self.get(&path),
            "list" => self.list(&path, &parameters),
            "watch" => self.watch(&path, &parameters),
            "create" => self.create(&path, recorded.body),
            _ => self.patch(&path, &recorded.body),
        };
        match fault {
            Some(_) => Err("connection reset".into()),
            None => Ok(response),
        }
    }

    fn get(&self, path: &RequestPath) -> Response<StreamBody<stream::BoxStream<'static, Chunk>>> {
        match self
            .state()
            .objects
            .get(&(path.plural.clone(), format!("{}/{}", path.namespace, path.name)))
        {
            Some(object) => json_response(200, object),
            None => json_response(404, &status(404, "NotFound")),
        }
    }

    fn list(
        &self,
        path: &RequestPath,
        parameters: &BTreeMap<String, String>,
    ) -> Response<StreamBody<stream::BoxStream<'static, Chunk>>> {
        let state = self.state();
        let token = parameters.get("continue");
        if token.is_some() && state.tokens_expire {
            return json_response(410, &status(410, "Expired"));
        }
        let start: usize = token.map_or(0, |token| token.parse().unwrap());
        let limit: usize =
            parameters.get("limit").map_or(usize::MAX, |limit| limit.parse().unwrap());
        let matching: Vec<&Value> = state
            .objects
            .iter()
            .filter(|(key, _)| key.0 == path.plural)
            .map(|(_, object)| object)
            .collect();
        let items: Vec<&&Value> = matching.iter().skip(start).take(limit).collect();
        let end = start + items.len();
        let mut metadata = json!({"resourceVersion": state.version.to_string()});
        if end < matching.len() {
            metadata["continue"] = json!(end.to_string());
        }
        json_response(
            200,
            &json!({"kind": "List", "apiVersion": "v1", "metadata": metadata, "items": items}),
        )
    }

    fn watch(
        &self,
        path: &RequestPath,
        parameters: &BTreeMap<String, String>,
    ) -> Response<StreamBody<stream::BoxStream<'static, Chunk>>> {
        let mut state = self.state();
        let after: u64 = parameters["resourceVersion"].parse().unwrap();
        if after < state.oldest_version {
            return json_response(410, &status(410, "Expired"));
        }
        let (sender, receiver) = mpsc::unbounded();
        for recorded in &state.history {
            if recorded.version > after && recorded.plural == path.plural {
                sender.unbounded_send(Ok(encode_frame(&recorded.line))).unwrap();
            }
        }
        state.watchers.push(Watcher { plural: path.plural.clone(), sender });
        stream_response(200, receiver)
    }

    fn create(
        &self,
        path: &RequestPath,
        object: Value,
    ) -> Response<StreamBody<stream::BoxStream<'static, Chunk>>> {
        let mut state = self.state();
        let key = (path.plural.clone(), build_key(&object));
        if state.objects.contains_key(&key) {
            return json_response(409, &status(409, "AlreadyExists"));
        }
        json_response(201, &state.put(&path.plural, object))
    }

    fn patch(
        &self,
        path: &RequestPath,
        document: &Value,
    ) -> Response<StreamBody<stream::BoxStream<'static, Chunk>>> {
        let mut state = self.state();
        let key = (path.plural.clone(), format!("{}/{}", path.namespace, path.name));
        let Some(mut object) = state.objects.get(&key).cloned() else {
            return json_response(404, &status(404, "NotFound"));
        };
        // Only flat merge patches are supported, which is enough for the recorder.
        for (name, value) in document.as_object().unwrap() {
            object[name] = value.clone();
        }
        json_response(200, &state.put(&path.plural, object))
    }
}

/// A parsed path below `/api/v1`.
struct RequestPath {
    namespace: String,
    plural: String,
    name: String,
}

impl RequestPath {
    fn parse(path: &str) -> RequestPath {
        let mut segments =
            path.trim_start_matches("/api/v1/").split('/').map(str::to_owned).peekable();
        let mut namespace = String::new();
        if segments.next_if(|segment| segment == "namespaces").is_some() {
            namespace = segments.next().unwrap();
        }
        RequestPath {
            namespace,
            plural: segments.next().unwrap(),
            name: segments.next().unwrap_or_default(),
        }
    }
}

fn json_response(
    code: u16,
    value: &Value,
) -> Response<StreamBody<stream::BoxStream<'static, Chunk>>> {
    let chunk = Ok(encode_frame(value));
    stream_response(code, stream::iter([chunk]))
}

fn stream_response(
    code: u16,
    chunks: impl Stream<Item = Chunk> + Send + 'static,
) -> Response<StreamBody<stream::BoxStream<'static, Chunk>>> {
    Response::builder()
        .status(code)
        .header("content-type", "application/json")
        .body(StreamBody::new(chunks.boxed()))
        .unwrap()
}
