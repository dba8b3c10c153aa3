//! An untyped API client for requests and byte streams.
//!
//! Objects are plain JSON values, and server warnings are passed to a reporter. Callers handle
//! retries.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{AsyncBufRead, TryStreamExt};
use http::{Method, Request};
use http_body_util::BodyExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIGroupList;
use kube::client::Body;
use parking_lot::Mutex;
use piecework_api::version;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::{Failure, Reporter, limits::READ_TIMEOUT};
use crate::path::escape;

/// The JSON media type.
pub const JSON: &str = "application/json";
/// An `Accept` value that requests a Table and falls back to plain JSON.
pub const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
/// The media type of a JSON merge patch (RFC 7396).
pub const MERGE_PATCH: &str = "application/merge-patch+json";

/// A handle to the API server. Cheap to clone.
#[derive(Clone)]
pub struct ApiClient {
    client: kube::Client,
    reporter: Arc<dyn Reporter + Send + Sync>,
    reported_warnings: Arc<Mutex<BTreeSet<String>>>,
    server_arguments: Arc<[String]>,
    is_piecework: Arc<OnceCell<bool>>,
    groups: Arc<OnceCell<APIGroupList>>,
}

impl ApiClient {
    /// Wraps `client`. Server warnings are passed to `reporter`.
    pub fn new(client: kube::Client, reporter: impl Reporter + Send + Sync + 'static) -> Self {
        Self {
            client,
            reporter: Arc::new(reporter),
            reported_warnings: Arc::default(),
            server_arguments: Arc::default(),
            is_piecework: Arc::default(),
            groups: Arc::default(),
        }
    }

    /// Sets the command-line arguments that chose the server.
    #[must_use]
    pub fn with_server_arguments(self, arguments: Vec<String>) -> Self {
        Self { server_arguments: arguments.into(), ..self }
    }

    /// Returns the arguments that a suggested command needs to reach `namespace` on this server.
    pub fn list_scope_arguments(&self, namespace: &str) -> Vec<String> {
        let mut arguments = Vec::new();
        if namespace != self.default_namespace() {
            arguments.extend(["-n".to_owned(), namespace.to_owned()]);
        }
        [&arguments, &*self.server_arguments].concat()
    }

    /// Returns the wrapped client.
    pub fn kube_client(&self) -> kube::Client {
        self.client.clone()
    }

    /// Returns a client that collects its own [`Self::warnings`] and reports nothing.
    pub fn silence(&self) -> Self {
        Self {
            reporter: Arc::new(super::Silent),
            reported_warnings: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns the destination of notes and warnings.
    pub fn reporter(&self) -> &dyn Reporter {
        &*self.reporter
    }

    /// Passes a note or warning to this client's reporter.
    pub fn report(&self, message: &str) {
        self.reporter.report(message);
    }

    /// Passes a routine message to this client's reporter.
    pub fn inform(&self, message: &str) {
        self.reporter.inform(message);
    }

    /// Returns the namespace of the kubeconfig context.
    pub fn default_namespace(&self) -> &str {
        self.client.default_namespace()
    }

    /// Returns the distinct warnings that the server has sent to this client and its clones.
    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.reported_warnings.lock();
        warnings.iter().cloned().collect()
    }

    /// Tells a piecework server from another Kubernetes API server. A client and its clones ask
    /// only once.
    pub async fn is_piecework(&self) -> Result<bool, Failure> {
        let ask = async || {
            let response = self.get("/version").await?;
            Ok(response["gitVersion"].as_str().is_some_and(version::is_piecework))
        };
        self.is_piecework.get_or_try_init(ask).await.copied()
    }

    /// Returns whether the server has this API group. A client and its clones ask only once, so a
    /// custom group may have come or gone since.
    pub async fn has_group(&self, name: &str) -> Result<bool, Failure> {
        let list = self.groups.get_or_try_init(|| self.get_typed("/apis")).await?;
        Ok(list.groups.iter().any(|group| group.name == name))
    }

    /// Sends a GET request.
    ///
    /// # Errors
    ///
    /// Fails on a connection error, an error Status or a non-JSON response.
    pub async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.send(Method::GET, path, JSON, None).await
    }

    /// Sends a GET request and decodes the response.
    ///
    /// # Errors
    ///
    /// See [`Self::get`].
    pub async fn get_typed<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.send(Method::GET, path, JSON, None).await
    }

    /// Sends a GET request with a custom `Accept` header.
    ///
    /// # Errors
    ///
    /// See [`Self::get`].
    pub async fn get_as(&self, path: &str, accept: &str) -> Result<Value, Failure> {
        self.send(Method::GET, path, accept, None).await
    }

    /// Sends a POST request.
    ///
    /// # Errors
    ///
    /// See [`Self::get`].
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, Failure> {
        self.send(Method::POST, path, JSON, Some((JSON, body))).await
    }

    /// Sends a PUT request.
    ///
    /// # Errors
    ///
    /// See [`Self::get`].
    pub async fn put(&self, path: &str, body: &Value) -> Result<Value, Failure> {
        self.send(Method::PUT, path, JSON, Some((JSON, body))).await
    }

    /// Sends a DELETE request with a `DeleteOptions` body.
    ///
    /// # Errors
    ///
    /// See [`Self::get`].
    pub async fn delete(&self, path: &str, options: &Value) -> Result<Value, Failure> {
        self.send(Method::DELETE, path, JSON, Some((JSON, options))).await
    }

    /// Sends a JSON merge patch.
    ///
    /// # Errors
    ///
    /// See [`Self::get`].
    pub async fn merge_patch(&self, path: &str, patch: &Value) -> Result<Value, Failure> {
        self.send(Method::PATCH, path, JSON, Some((MERGE_PATCH, patch))).await
    }

    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<T, Failure> {
        Box::pin(self.exchange(build_request(method, path, accept, body)?)).await
    }

    async fn exchange<T: DeserializeOwned>(&self, request: Request<Body>) -> Result<T, Failure> {
        let path = request.uri().to_string();
        // A write that is given up could still take effect, so only reads have a deadline.
        let limit = if request.method() == Method::GET { READ_TIMEOUT } else { Duration::MAX };
        let (head, mut body) = limit_silence(limit, self.client.send(request)).await??.into_parts();
        for warning in head.headers.get_all("warning") {
            self.report_warning_header(warning.to_str().unwrap_or_default());
        }
        let mut bytes = Vec::new();
        while let Some(frame) = limit_silence(limit, body.frame()).await? {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        let status = head.status;
        if status.is_success()
            && let Ok(response) = serde_json::from_slice(&bytes)
        {
            return Ok(response);
        }
        match serde_json::from_slice::<Value>(&bytes) {
            Ok(value) if value["kind"] == "Status" => Err(Failure::Status(value)),
            // This is the answer for a custom kind whose definition is gone.
            _ if bytes.starts_with(b"404 page not found")
                && path.split('/').nth(2).is_some_and(|group| group.contains('.')) =>
            {
                let message = format!("the server does not serve {path}");
                Err(Failure::Status(json!({"code": 404, "reason": "NotFound", "message": message})))
            }
            _ => {
                let text = String::from_utf8_lossy(&bytes);
                let first_line = text.lines().next().unwrap_or_default();
                Err(Failure::Connection(format!(
                    "unexpected response from {path} ({status}): {first_line}"
                )))
            }
        }
    }

    /// Reports a `Warning` header, once per distinct message.
    fn report_warning_header(&self, header: &str) {
        let Some(text) = parse_warning(header) else { return };
        self.warn_once(&text);
    }

    /// Reports a problem despite which the command continues.
    pub fn warn(&self, text: &str) {
        self.reporter.warn(text);
    }

    /// Reports a warning, unless this client or a clone has done so before.
    pub fn warn_once(&self, text: &str) {
        if self.reported_warnings.lock().insert(text.to_owned()) {
            self.warn(text);
        }
    }

    /// Opens a raw byte stream, such as a Pod log.
    ///
    /// # Errors
    ///
    /// Fails on a connection error or an error Status.
    pub async fn open_stream(
        &self,
        path: &str,
    ) -> Result<impl AsyncBufRead + Send + Unpin + use<>, Failure> {
        self.open_stream_as(path, "*/*").await
    }

    /// Opens a raw byte stream at `offset`. Returns `None` if the server responds with anything
    /// else, as an older one does.
    ///
    /// # Errors
    ///
    /// Fails on a connection error.
    pub async fn open_range(
        &self,
        path: &str,
        offset: u64,
    ) -> Result<Option<impl AsyncBufRead + Send + Unpin + use<>>, Failure> {
        let request = Request::get(path).header(http::header::RANGE, format!("bytes={offset}-"));
        let request =
            request.body(Body::empty()).map_err(|error| Failure::usage(error.to_string()));
        let response = self.client.send(request?).await?;
        let is_partial = response.status() == http::StatusCode::PARTIAL_CONTENT;
        let chunks = response.into_body().into_data_stream().map_err(std::io::Error::other);
        Ok(is_partial.then(|| Box::pin(chunks).into_async_read()))
    }

    pub(super) async fn open_stream_as(
        &self,
        path: &str,
        accept: &str,
    ) -> Result<impl AsyncBufRead + Send + Unpin + use<>, Failure> {
        let request = build_raw_request(Method::GET, path, accept, None)?;
        Ok(Box::pin(self.client.request_stream(request).await?))
    }
}

/// Waits for one step of a request, such as its next chunk.
///
/// # Errors
///
/// Fails with [`Failure::Connection`] after `limit`. Behind a load balancer, nothing else shows
/// that a server is gone.
pub async fn limit_silence<T>(
    limit: Duration,
    step: impl Future<Output = T>,
) -> Result<T, Failure> {
    let describe = |_| Failure::Connection(format!("no response for {} seconds", limit.as_secs()));
    tokio::time::timeout(limit, step).await.map_err(describe)
}

/// Extracts the message from a header of the form `299 - "message"`.
fn parse_warning(header: &str) -> Option<String> {
    let text = header.splitn(3, ' ').nth(2)?.trim();
    // Strip only the outer quotes. Any others are part of the message.
    let text = text.strip_prefix('"').unwrap_or(text);
    let text = text.strip_suffix('"').unwrap_or(text);
    Some(text.replace("\\\"", "\"").replace("\\\\", "\\"))
}

fn build_raw_request(
    method: Method,
    path: &str,
    accept: &str,
    body: Option<(&str, &Value)>,
) -> Result<Request<Vec<u8>>, Failure> {
    let mut request =
        Request::builder().method(method).uri(path).header(http::header::ACCEPT, accept);
    let bytes = match body {
        Some((media_type, value)) => {
            request = request.header(http::header::CONTENT_TYPE, media_type);
            serde_json::to_vec(value)
                .map_err(|e| Failure::usage(format!("failed to serialize the request body: {e}")))?
        }
        None => Vec::new(),
    };
    request.body(bytes).map_err(|e| Failure::usage(format!("invalid request path {path:?}: {e}")))
}

fn build_request(
    method: Method,
    path: &str,
    accept: &str,
    body: Option<(&str, &Value)>,
) -> Result<Request<Body>, Failure> {
    Ok(build_raw_request(method, path, accept, body)?.map(Body::from))
}

/// Appends query parameters to `path`, omitting those with an empty value.
pub fn append_query(path: &str, query: &[(&str, &str)]) -> String {
    let mut out = path.to_string();
    for (name, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
        out.push(if out.contains('?') { '&' } else { '?' });
        out.push_str(name);
        out.push('=');
        out.push_str(&escape(value));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_query_parameters() {
        for (path, query, expected) in [
            ("/a", vec![], "/a"),
            ("/a", vec![("x", ""), ("y", "1")], "/a?y=1"),
            (
                "/a?b=c",
                vec![("labelSelector", "a in (b,c)")],
                "/a?b=c&labelSelector=a%20in%20%28b%2Cc%29",
            ),
            (
                "/a",
                vec![("f", "metadata.name=pi"), ("w", "true")],
                "/a?f=metadata.name%3Dpi&w=true",
            ),
        ] {
            assert_eq!(append_query(path, &query), expected);
        }
    }

    #[test]
    fn parses_warning_headers() {
        for (header, expected) in [
            (r#"299 - "it is deprecated""#, Some("it is deprecated")),
            (r#"299 - "unknown field \"spec.x\"""#, Some(r#"unknown field "spec.x""#)),
            (r#"299 - "\"a\" ends with \\""#, Some(r#""a" ends with \"#)),
            ("299", None),
        ] {
            assert_eq!(parse_warning(header).as_deref(), expected, "{header}");
        }
    }
}
