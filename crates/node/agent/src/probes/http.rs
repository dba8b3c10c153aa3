//! Runs `httpGet` probes and hooks.
//!
//! As the API specifies, TLS certificates are not verified and only same-host redirects are
//! followed.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request, Response,
    body::Incoming,
    header::{ACCEPT, CONNECTION, HOST, HeaderName, HeaderValue, LOCATION, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::HTTPGetAction;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use piecework_api::version::GIT_VERSION;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use super::{HandlerEndpoint, HandlerError, format_authority, resolve_port, tcp};
use crate::limits::{MAX_PROBE_REDIRECTS, PROBE_BODY_BYTES};

/// Characters to escape in a path. `%` is excluded because the path may already be escaped.
const PATH_ESCAPES: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Distinguishes probes from lifecycle hooks, for example in the `User-Agent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandlerPurpose {
    Probe,
    Lifecycle,
}

impl HandlerPurpose {
    /// Returns the `User-Agent`, such as `kube-probe/1.37`, by which applications recognize probes.
    pub fn user_agent(self) -> String {
        let version: Vec<&str> = GIT_VERSION.trim_start_matches('v').split('.').take(2).collect();
        format!(
            "kube-{}/{}",
            if self == HandlerPurpose::Probe { "probe" } else { "lifecycle" },
            version.join(".")
        )
    }
}

/// The status and truncated body of an HTTP response.
#[derive(Debug)]
pub struct HttpReply {
    pub status: u16,
    pub body: String,
}

/// The target of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct HttpTarget {
    tls: bool,
    host: String,
    port: u16,
    path: String,
}

impl HttpTarget {
    fn url(&self) -> String {
        format!(
            "{}://{}{}",
            if self.tls { "https" } else { "http" },
            format_authority(&self.host, self.port),
            self.path
        )
    }
}

/// Returns the action's URL for use in messages.
pub fn format_url(
    endpoint: HandlerEndpoint<'_>,
    action: &HTTPGetAction,
) -> Result<String, HandlerError> {
    Ok(resolve_target(endpoint, action)?.url())
}

fn resolve_target(
    endpoint: HandlerEndpoint<'_>,
    action: &HTTPGetAction,
) -> Result<HttpTarget, HandlerError> {
    let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(endpoint.address);
    let path = action.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
    let path = format!(
        "{}{}",
        if path.starts_with('/') { "" } else { "/" },
        utf8_percent_encode(path, PATH_ESCAPES)
    );
    let port = resolve_port(endpoint.container, &action.port)?;
    Ok(HttpTarget {
        tls: action.scheme.as_deref() == Some("HTTPS"),
        host: host.to_owned(),
        port,
        path,
    })
}

/// Sends the GET request, following redirects on the same host.
///
/// # Errors
///
/// Fails if the action is invalid, the request fails, or there are too many redirects. An error
/// status is not a failure.
pub async fn get(
    endpoint: HandlerEndpoint<'_>,
    action: &HTTPGetAction,
    purpose: HandlerPurpose,
) -> Result<HttpReply, HandlerError> {
    let mut target = resolve_target(endpoint, action)?;
    for _ in 0..MAX_PROBE_REDIRECTS {
        let response = send_request(&target, action, purpose).await?;
        let status = response.status().as_u16();
        let next = response
            .status()
            .is_redirection()
            .then(|| resolve_redirect(&target, response.headers().get(LOCATION)?.to_str().ok()?))
            .flatten();
        match next {
            Some(next) => target = next,
            None => return Ok(HttpReply { status, body: read_body_prefix(response).await }),
        }
    }
    Err(HandlerError::Unhealthy(format!("stopped after {MAX_PROBE_REDIRECTS} redirects")))
}

/// Resolves a redirect, or returns `None` if it leaves the host.
fn resolve_redirect(from: &HttpTarget, location: &str) -> Option<HttpTarget> {
    let from_url = Url::parse(&from.url()).ok()?;
    let target = from_url.join(location).ok().filter(|target| target.host() == from_url.host())?;
    let tls = match target.scheme() {
        "http" => false,
        "https" => true,
        _ => return None,
    };
    let path = target[Position::BeforePath..Position::AfterQuery].to_owned();
    Some(HttpTarget { tls, host: from.host.clone(), port: target.port_or_known_default()?, path })
}

async fn send_request(
    target: &HttpTarget,
    action: &HTTPGetAction,
    purpose: HandlerPurpose,
) -> Result<Response<Incoming>, HandlerError> {
    let url = target.url();
    let unhealthy =
        |error: &dyn std::fmt::Display| HandlerError::Unhealthy(format!("Get {url:?}: {error}"));
    let describe = |error: hyper::Error| {
        if error.is_incomplete_message() { unhealthy(&"EOF") } else { unhealthy(&error) }
    };
    let request = build_request(target, action, purpose)
        .map_err(|error| HandlerError::Internal(format!("Get {url:?}: {error}")))?;
    let stream =
        tcp::connect(&target.host, target.port).await.map_err(|failure| match failure {
            HandlerError::Unhealthy(text) => unhealthy(&text),
            internal => internal,
        })?;
    if !target.tls {
        return exchange(stream, request).await.map_err(describe);
    }
    let name = ServerName::try_from(target.host.clone())
        .map_err(|error| HandlerError::Internal(error.to_string()))?;
    let config = piecework_tls::build_insecure_config()
        .map_err(|error| HandlerError::Internal(error.to_string()))?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
        .map_err(|error| unhealthy(&error))?;
    exchange(stream, request).await.map_err(describe)
}

fn build_request(
    target: &HttpTarget,
    action: &HTTPGetAction,
    purpose: HandlerPurpose,
) -> Result<Request<Empty<Bytes>>, hyper::http::Error> {
    let mut request = Request::get(&target.path).header(CONNECTION, "close").body(Empty::new())?;
    let headers = request.headers_mut();
    headers.insert(HOST, HeaderValue::try_from(format_authority(&target.host, target.port))?);
    headers.insert(USER_AGENT, HeaderValue::try_from(purpose.user_agent())?);
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    let mut overridden = std::collections::HashSet::new();
    for header in action.http_headers.iter().flatten() {
        let name = HeaderName::try_from(header.name.as_str())?;
        let value = HeaderValue::from_bytes(header.value.as_bytes())?;
        // The Pod's headers override the defaults and may repeat.
        if overridden.contains(&name) {
            headers.try_append(name, value)?;
        } else if value.is_empty() && (name == USER_AGENT || name == ACCEPT) {
            headers.remove(&name);
        } else {
            // Unlike `insert`, this does not panic on too many headers.
            headers.try_insert(name.clone(), value)?;
            overridden.insert(name);
        }
    }
    Ok(request)
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Empty<Bytes>>,
) -> Result<Response<Incoming>, hyper::Error> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // Ends with the response, or when the sender is dropped.
    tokio::spawn(connection);
    sender.send_request(request).await
}

/// Reads up to `PROBE_BODY_BYTES` of the body.
async fn read_body_prefix(response: Response<Incoming>) -> String {
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while bytes.len() < PROBE_BODY_BYTES {
        match body.frame().await {
            Some(Ok(frame)) => {
                bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data))
            }
            _ => break,
        }
    }
    bytes.truncate(PROBE_BODY_BYTES);
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn redirects_stay_on_the_host() {
        let from =
            HttpTarget { tls: false, host: "10.0.0.1".into(), port: 8080, path: "/a/b".into() };
        let cases = [
            ("/ok?x=1", Some((false, 8080, "/ok?x=1"))),
            ("c d/", Some((false, 8080, "/a/c%20d/"))),
            ("../ready", Some((false, 8080, "/ready"))),
            ("//10.0.0.1:81/ok", Some((false, 81, "/ok"))),
            ("https://10.0.0.1/ok", Some((true, 443, "/ok"))),
            ("http://10.0.0.1:81", Some((false, 81, "/"))),
            ("http://example.com/", None),
            ("//example.com/", None),
            ("ftp://10.0.0.1/", None),
        ];
        for (location, expected) in cases {
            let actual = resolve_redirect(&from, location);
            assert_eq!(
                actual.as_ref().map(|target| (target.tls, target.port, target.path.as_str())),
                expected,
                "{location}"
            );
        }
    }

    #[test]
    fn pod_headers_override_defaults() {
        let action: HTTPGetAction = serde_json::from_value(serde_json::json!({
            "port": 80,
            "httpHeaders": [
                {"name": "Host", "value": "example.com"},
                {"name": "X-A", "value": "1"},
                {"name": "x-a", "value": "é"},
                {"name": "User-Agent", "value": ""}
            ],
        }))
        .unwrap();
        let target = HttpTarget { tls: false, host: "::1".into(), port: 80, path: "/p".into() };
        let request = build_request(&target, &action, HandlerPurpose::Probe).unwrap();
        assert_eq!(request.headers()["host"], "example.com");
        assert_eq!(request.headers().get_all("x-a").iter().count(), 2);
        assert!(!request.headers().contains_key("user-agent"));
        assert_eq!(request.headers()["accept"], "*/*");
        assert_eq!(
            (
                HandlerPurpose::Probe.user_agent().as_str(),
                HandlerPurpose::Lifecycle.user_agent().as_str()
            ),
            ("kube-probe/1.37", "kube-lifecycle/1.37")
        );
    }
}
