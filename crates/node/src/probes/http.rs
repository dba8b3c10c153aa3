//! One HTTP GET to a container.
//!
//! In: `httpGet` of a probe or hook. Out: the status and the start of the body. Never: verifies a certificate (the API says probes do not);
//! follows a redirect to another host.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::header::{ACCEPT, CONNECTION, HOST, HeaderName, HeaderValue, LOCATION, USER_AGENT};
use hyper::{Request, Response, body::Incoming};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::HTTPGetAction;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use piecework_api::version::GIT_VERSION;
use piecework_client::insecure_tls;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use super::{Endpoint, Failure, authority, port, tcp};
use crate::limits::{PROBE_BODY_BYTES, PROBE_REDIRECTS};

/// What is escaped in a path as people write it. Not `%`: they may have done so themselves.
const NOT_IN_URLS: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Why a container is asked: it sees that in the client's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Probe,
    Lifecycle,
}

impl Purpose {
    /// `kube-probe/1.37`: applications know probes by it.
    pub fn agent(self) -> String {
        let version: Vec<&str> = GIT_VERSION.trim_start_matches('v').split('.').take(2).collect();
        format!("kube-{}/{}", if self == Purpose::Probe { "probe" } else { "lifecycle" }, version.join("."))
    }
}

/// A container's answer.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub body: String,
}

/// Where one request goes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Place {
    tls: bool,
    host: String,
    port: u16,
    path: String,
}

impl Place {
    fn url(&self) -> String {
        format!("{}://{}{}", if self.tls { "https" } else { "http" }, authority(&self.host, self.port), self.path)
    }
}

/// What the action names, as messages have it.
pub fn url(endpoint: Endpoint<'_>, action: &HTTPGetAction) -> Result<String, Failure> {
    Ok(place(endpoint, action)?.url())
}

fn place(endpoint: Endpoint<'_>, action: &HTTPGetAction) -> Result<Place, Failure> {
    let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(endpoint.address);
    let path = action.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
    let path = format!("{}{}", if path.starts_with('/') { "" } else { "/" }, utf8_percent_encode(path, NOT_IN_URLS));
    let port = port(endpoint.container, &action.port)?;
    Ok(Place { tls: action.scheme.as_deref() == Some("HTTPS"), host: host.to_owned(), port, path })
}

/// Asks, following redirects on the same host.
pub async fn get(endpoint: Endpoint<'_>, action: &HTTPGetAction, purpose: Purpose) -> Result<Reply, Failure> {
    let mut place = place(endpoint, action)?;
    for _ in 0..PROBE_REDIRECTS {
        let response = request(&place, action, purpose).await?;
        let status = response.status().as_u16();
        let next = response.status().is_redirection().then(|| redirect(&place, response.headers().get(LOCATION)?.to_str().ok()?)).flatten();
        match next {
            Some(next) => place = next,
            None => return Ok(Reply { status, body: start_of(response).await }),
        }
    }
    Err(Failure::Answered(format!("stopped after {PROBE_REDIRECTS} redirects")))
}

/// The new place, if it is on the same host.
fn redirect(from: &Place, location: &str) -> Option<Place> {
    let from_url = Url::parse(&from.url()).ok()?;
    let target = from_url.join(location).ok().filter(|target| target.host() == from_url.host())?;
    let tls = match target.scheme() {
        "http" => false,
        "https" => true,
        _ => return None,
    };
    let path = target[Position::BeforePath..Position::AfterQuery].to_owned();
    Some(Place { tls, host: from.host.clone(), port: target.port_or_known_default()?, path })
}

async fn request(place: &Place, action: &HTTPGetAction, purpose: Purpose) -> Result<Response<Incoming>, Failure> {
    let url = place.url();
    let answered = |error: &dyn std::fmt::Display| Failure::Answered(format!("Get {url:?}: {error}"));
    let exchanged = |error: hyper::Error| if error.is_incomplete_message() { answered(&"EOF") } else { answered(&error) };
    let request = build(place, action, purpose).map_err(|error| Failure::Broken(format!("Get {url:?}: {error}")))?;
    let stream = tcp::connect(&place.host, place.port).await.map_err(|failure| match failure {
        Failure::Answered(text) => answered(&text),
        broken => broken,
    })?;
    if !place.tls {
        return exchange(stream, request).await.map_err(exchanged);
    }
    let name = ServerName::try_from(place.host.clone()).map_err(|error| Failure::Broken(error.to_string()))?;
    let config = insecure_tls::client_config().map_err(|error| Failure::Broken(error.to_string()))?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| answered(&error))?;
    exchange(stream, request).await.map_err(exchanged)
}

fn build(place: &Place, action: &HTTPGetAction, purpose: Purpose) -> Result<Request<Empty<Bytes>>, hyper::http::Error> {
    let mut request = Request::get(&place.path).header(CONNECTION, "close").body(Empty::new())?;
    let headers = request.headers_mut();
    headers.insert(HOST, HeaderValue::try_from(authority(&place.host, place.port))?);
    headers.insert(USER_AGENT, HeaderValue::try_from(purpose.agent())?);
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    let mut own = std::collections::HashSet::new();
    for header in action.http_headers.iter().flatten() {
        let (name, value) = (HeaderName::try_from(header.name.as_str())?, HeaderValue::try_from(header.value.as_str())?);
        // The Pod's headers go before ours, and may repeat.
        if own.contains(&name) {
            headers.try_append(name, value)?;
        } else if value.is_empty() && (name == USER_AGENT || name == ACCEPT) {
            headers.remove(&name);
        } else {
            // `insert` panics when there are too many.
            headers.try_insert(name.clone(), value)?;
            own.insert(name);
        }
    }
    Ok(request)
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Empty<Bytes>>,
) -> Result<Response<Incoming>, hyper::Error> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // Ends with the response, or when the sender is dropped.
    tokio::spawn(connection);
    sender.send_request(request).await
}

/// The first bytes of the body; the rest is not read.
async fn start_of(response: Response<Incoming>) -> String {
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while bytes.len() < PROBE_BODY_BYTES {
        match body.frame().await {
            Some(Ok(frame)) => bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data)),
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
        let from = Place { tls: false, host: "10.0.0.1".into(), port: 8080, path: "/a/b".into() };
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
        for (location, wanted) in cases {
            let got = redirect(&from, location);
            assert_eq!(got.as_ref().map(|place| (place.tls, place.port, place.path.as_str())), wanted, "{location}");
        }
    }

    #[test]
    fn headers_of_the_pod_win() {
        let action: HTTPGetAction = serde_json::from_value(serde_json::json!({"port": 80, "httpHeaders": [
            {"name": "Host", "value": "example.com"}, {"name": "X-A", "value": "1"}, {"name": "x-a", "value": "2"}, {"name": "User-Agent", "value": ""}]}))
        .unwrap();
        let place = Place { tls: false, host: "::1".into(), port: 80, path: "/p".into() };
        let request = build(&place, &action, Purpose::Probe).unwrap();
        assert_eq!(request.headers()["host"], "example.com");
        assert_eq!(request.headers().get_all("x-a").iter().count(), 2);
        assert!(!request.headers().contains_key("user-agent"));
        assert_eq!(request.headers()["accept"], "*/*");
        assert_eq!((Purpose::Probe.agent().as_str(), Purpose::Lifecycle.agent().as_str()), ("kube-probe/1.37", "kube-lifecycle/1.37"));
    }
}
