//! Serves the `proxy` subresource of Pods, Services and Nodes (API reference, PodProxyOptions).
//!
//! Forwards `…/NAME[:PORT]/proxy/PATH` to a Pod's own address (not its loopback) or to the node
//! agent. The caller's credentials are stripped from the request, and headers that would affect
//! more than that Pod are stripped from the response.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use axum::body::Body;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request,
};
use http_body::Body as _;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use piecework_api::{kinds::Kind, status::Status};
use piecework_json::Value;
use piecework_telemetry::format_error_chain;
use tokio::{io::DuplexStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;

use super::{admission, proxy_links::LinkRewriter, streams};
use crate::{
    error::{ApiError, ApiResult},
    flow_control::long_running::{LongRunningPermit, hold_during_response},
    handlers::Exchange,
    outbound::{
        endpoints::{self, Endpoint, get_core_object},
        node_client::read_tunnel_error,
    },
    request::{
        path::{self, ResourcePath},
        shutdown::wait_for_shutdown,
    },
    storage::lookup,
    strategy::{KindStrategy, ProxyTarget},
};

/// The port to use if the Pod declares none.
const DEFAULT_PORT: u16 = 80;
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Hop-by-hop headers (RFC 9110, 7.6.1) and headers addressed to the API server.
static STRIPPED_HEADERS: [HeaderName; 9] = [
    header::AUTHORIZATION,
    header::CONNECTION,
    header::HOST,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];
/// Response headers that a browser would apply to the API server's whole origin.
const ORIGIN_WIDE_HEADERS: [&str; 4] =
    ["service-worker-allowed", "clear-site-data", "strict-transport-security", "alt-svc"];
const KEEP_ALIVE: &str = "keep-alive";
/// The only allowed upgrade. Other protocols could carry requests that were never authorized.
const WEBSOCKET: &str = "websocket";
const IMPERSONATION: &str = "impersonate-";
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The name segment of a proxy path: `NAME`, `NAME:PORT` or `SCHEME:NAME:PORT`.
#[derive(Debug, PartialEq)]
struct Destination<'a> {
    is_tls: bool,
    name: &'a str,
    port: Option<&'a str>,
}

impl<'a> Destination<'a> {
    fn parse(kind: &Kind, text: &'a str) -> ApiResult<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        let (is_tls, name, port) = match parts[..] {
            [name] => (false, name, ""),
            [name, port] | ["" | "http", name, port] => (false, name, port),
            ["https", name, port] => (true, name, port),
            _ => {
                return Err(Status::bad_request(format!(
                    "invalid {} request {text:?}",
                    kind.singular
                ))
                .into());
            }
        };
        Ok(Destination { is_tls, name, port: Some(port).filter(|port| !port.is_empty()) })
    }
}

pub(crate) async fn proxy(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    (method, uri): (&Method, &Uri),
    body: Body,
) -> ApiResult<Response<Body>> {
    let (prefix, suffix) = path::split_proxy_path(uri.path()).ok_or(ApiError::PageNotFound)?;
    let is_upgrade = exchange
        .request
        .headers
        .get(header::UPGRADE)
        .is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(WEBSOCKET.as_bytes()));
    let query = uri.query().map_or_else(String::new, |query| format!("?{query}"));
    if suffix.is_empty() && !is_upgrade && (method == Method::GET || method == Method::HEAD) {
        // Relative links need the trailing slash to resolve correctly.
        return Ok(redirect(&format!("{prefix}/{query}")));
    }
    let destination = Destination::parse(&path.kind, path.name.as_deref().unwrap_or_default())?;
    let path_and_query = format!("{}{query}", if suffix.is_empty() { "/" } else { suffix });
    admission::admit_proxy(exchange, path, suffix).await?;
    let state = exchange.state;
    let stream = exchange.throttle.open_stream()?;
    let namespace = path.namespace.as_deref().unwrap_or_default();
    let (pod, port) = match KindStrategy::for_kind(&path.kind)
        .proxy_target
        .ok_or(ApiError::PageNotFound)?
    {
        ProxyTarget::NodeAgent => {
            return Ok(hold_during_response(
                stream,
                proxy_to_agent(exchange, &path.kind, &destination, method, &path_and_query).await?,
            ));
        }
        ProxyTarget::ServiceEndpoint => {
            let (storage, Destination { name, port, .. }) = (&state.storage, &destination);
            let service = get_core_object(storage, "Service", namespace, name).await?;
            let is_pod = |endpoint: &Endpoint| endpoint.pod.is_some();
            let Endpoint { pod, port, .. } =
                endpoints::pick(storage, &state.identifiers, &service.object, *port, is_pod)
                    .await?;
            (get_core_object(storage, "Pod", namespace, &pod.unwrap_or_default()).await?, port)
        }
        ProxyTarget::Pod => {
            let pod =
                lookup::get_object(&state.storage, &path.kind, Some(namespace), destination.name)
                    .await?;
            let port = resolve_pod_port(&pod.object, &destination)?;
            (pod, port)
        }
    };
    let address =
        format!("{}:{port}", pod.object["status"]["podIP"].as_str().unwrap_or(destination.name));
    let (socket, errors) = state.node_agents.open_tunnel(&state.storage, &pod.object, port).await?;
    let socket = if destination.is_tls {
        match start_tls(socket).await {
            Ok(socket) => Either::Left(socket),
            Err(error) => {
                let reason = read_tunnel_error(errors)
                    .await
                    .unwrap_or_else(|| format!("TLS handshake failed: {error}"));
                return Err(unreachable_error(&address, &reason));
            }
        }
    } else {
        Either::Right(socket)
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket))
        .await
        .map_err(|error| unreachable_error(&address, &format_error_chain(&error)))?;
    tokio::spawn(connection.with_upgrades());
    let mut request = Request::builder().method(method).uri(&path_and_query);
    forward_headers(&mut request, exchange, &address, is_upgrade);
    let has_known_length =
        exchange.request.headers.contains_key(header::CONTENT_LENGTH) || body.is_end_stream();
    if !has_known_length {
        // Otherwise the body of a GET would be dropped.
        request = request.header(header::TRANSFER_ENCODING, "chunked");
    }
    let request = request.body(body).map_err(|error| Status::bad_request(error.to_string()))?;
    let mut stop = exchange.request.stop.clone();
    let response = tokio::select! {
        biased;
        () = wait_for_shutdown(&mut stop) => return Err(Status::unavailable("the server is stopping").into()),
        response = sender.send_request(request) => response,
    };
    match response {
        Ok(response) => {
            Ok(relay_response(exchange, (response, stream), prefix, &address, destination.is_tls))
        }
        Err(error) => {
            let reason =
                read_tunnel_error(errors).await.unwrap_or_else(|| format_error_chain(&error));
            Err(unreachable_error(&address, &reason))
        }
    }
}

/// Starts TLS without a client certificate. As upstream, the Pod's certificate is not verified.
async fn start_tls(socket: DuplexStream) -> io::Result<TlsStream<DuplexStream>> {
    let config = piecework_tls::build_insecure_config().map_err(io::Error::other)?;
    // With an address, no server name is sent.
    let name = IpAddr::V4(Ipv4Addr::UNSPECIFIED).into();
    timeout(TLS_HANDSHAKE_TIMEOUT, TlsConnector::from(Arc::new(config)).connect(name, socket))
        .await?
}

fn redirect(location: &str) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

fn unreachable_error(address: &str, reason: &str) -> ApiError {
    Status::unavailable(format!("error trying to reach service: {address}: {reason}")).into()
}

/// Returns the requested port, or else the first declared container port.
fn resolve_pod_port(pod: &Value, destination: &Destination<'_>) -> ApiResult<u16> {
    if let Some(port) = destination.port {
        return port.parse().ok().filter(|port| *port > 0).ok_or_else(|| {
            Status::bad_request(format!("invalid pod request: {port:?} is not a port")).into()
        });
    }
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let first = containers.filter_map(|container| container["ports"].as_array()).flatten().next();
    Ok(first
        .and_then(|port| port["containerPort"].as_u64())
        .and_then(|port| port.try_into().ok())
        .unwrap_or(DEFAULT_PORT))
}

/// Sets the headers of the request forwarded to the Pod.
fn forward_headers(
    request: &mut request::Builder,
    exchange: &Exchange<'_>,
    address: &str,
    is_upgrade: bool,
) {
    let Some(headers) = request.headers_mut() else { return };
    for (name, value) in &exchange.request.headers {
        let is_stripped = STRIPPED_HEADERS.contains(name)
            || name.as_str() == KEEP_ALIVE
            || name.as_str().starts_with(IMPERSONATION);
        if !is_stripped || (is_upgrade && (name == header::CONNECTION || name == header::UPGRADE)) {
            headers.append(name.clone(), value.clone());
        }
    }
    // Links cannot be rewritten in a compressed page.
    headers.remove(header::ACCEPT_ENCODING);
    if let Ok(host) = HeaderValue::from_str(address) {
        headers.insert(header::HOST, host);
    }
    if let Some(Ok(client_ip)) =
        exchange.request.peer.map(|peer| HeaderValue::from_str(&peer.ip().to_string()))
    {
        headers.append(FORWARDED_FOR, client_ip);
    }
}

/// Rewrites the Pod's response for the client. After an upgrade, bridges the two connections.
fn relay_response(
    exchange: &Exchange<'_>,
    (mut response, stream): (Response<hyper::body::Incoming>, Option<Arc<LongRunningPermit>>),
    prefix: &str,
    address: &str,
    is_tls: bool,
) -> Response<Body> {
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if let (true, Some(client)) = (is_upgrade, exchange.request.upgrade.clone()) {
        let pod = hyper::upgrade::on(&mut response);
        let is_websocket = exchange.request.headers.contains_key(header::SEC_WEBSOCKET_KEY);
        tokio::spawn(streams::bridge(
            client,
            pod,
            is_websocket,
            exchange.request.stop.clone(),
            stream.clone(),
        ));
    }
    let (mut parts, body) = response.into_parts();
    if !is_upgrade {
        STRIPPED_HEADERS.iter().for_each(|name| drop(parts.headers.remove(name)));
        parts.headers.remove(KEEP_ALIVE);
    }
    ORIGIN_WIDE_HEADERS.iter().for_each(|name| drop(parts.headers.remove(*name)));
    let body =
        LinkRewriter::new(prefix, address, is_tls).rewrite_response(&mut parts, Body::new(body));
    scope_cookies(&mut parts.headers, prefix);
    hold_during_response(
        stream,
        Response::from_parts(parts, exchange.request.abort_on_shutdown(body)),
    )
}

/// Restricts cookies to the proxy path, so that browsers do not send them to other Pods.
fn scope_cookies(headers: &mut HeaderMap, prefix: &str) {
    let cookies: Vec<HeaderValue> = headers.get_all(header::SET_COOKIE).iter().cloned().collect();
    headers.remove(header::SET_COOKIE);
    for cookie in cookies {
        let Ok(text) = cookie.to_str() else { continue };
        let is_path = |part: &&str| part.trim_start().to_ascii_lowercase().starts_with("path=");
        let parts: Vec<&str> = text.split(';').filter(|part| !is_path(part)).collect();
        if let Ok(cookie) = HeaderValue::from_str(&format!("{}; Path={prefix}/", parts.join(";"))) {
            headers.append(header::SET_COOKIE, cookie);
        }
    }
}

/// Proxies a request to the node agent itself. Only GET is supported.
async fn proxy_to_agent(
    exchange: &Exchange<'_>,
    kind: &Kind,
    destination: &Destination<'_>,
    method: &Method,
    path_and_query: &str,
) -> ApiResult<Response<Body>> {
    let node = lookup::get_object(&exchange.state.storage, kind, None, destination.name).await?;
    let agent_port = node.object["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"]
        .as_u64()
        .map(|port| port.to_string());
    if destination.port.is_some_and(|port| agent_port.as_deref() != Some(port)) {
        return Err(
            Status::bad_request("the node proxy can reach only the node agent's port").into()
        );
    }
    if method != Method::GET {
        return Err(Status::method_not_allowed(&method.as_str().to_lowercase(), kind).into());
    }
    let response = exchange
        .state
        .node_agents
        .call(&node.object, Method::GET, path_and_query, HeaderMap::new())
        .await?;
    Ok(response.map(|body| exchange.request.abort_on_shutdown(Body::new(body))))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_api::kinds;
    use piecework_json::json;

    use super::*;

    #[test]
    fn parses_names_and_ports() {
        let kind = kinds::by_kind("v1", "Pod").unwrap();
        let cases = [
            ("web", Some(("web", None))),
            ("web:", Some(("web", None))),
            ("web:8080", Some(("web", Some("8080")))),
            ("http:web:8080", Some(("web", Some("8080")))),
            (":web:http", Some(("web", Some("http")))),
            ("https:web:", Some(("web", None))),
            ("ftp:web:21", None),
            ("a:b:c:d", None),
        ];
        for (text, expected) in cases {
            let actual = Destination::parse(kind, text)
                .ok()
                .map(|destination| (destination.name, destination.port));
            assert_eq!(actual, expected, "{text}");
        }
        let destination = |port| Destination { is_tls: false, name: "p", port };
        let pod = json!({"spec": {"containers": [{}, {"ports": [{"containerPort": 8000}]}]}});
        assert_eq!(resolve_pod_port(&pod, &destination(None)).ok(), Some(8000));
        assert_eq!(resolve_pod_port(&json!({}), &destination(None)).ok(), Some(80));
        assert_eq!(resolve_pod_port(&pod, &destination(Some("9"))).ok(), Some(9));
        assert!(
            resolve_pod_port(&pod, &destination(Some("http"))).is_err()
                && resolve_pod_port(&pod, &destination(Some("0"))).is_err()
        );
    }

    #[test]
    fn scopes_cookies() {
        let mut headers = HeaderMap::new();
        headers.append(header::SET_COOKIE, HeaderValue::from_static("a=b; Path=/; HttpOnly"));
        headers.append(header::SET_COOKIE, HeaderValue::from_static("c=d"));
        scope_cookies(&mut headers, "/p");
        let cookies: Vec<&HeaderValue> = headers.get_all(header::SET_COOKIE).iter().collect();
        assert_eq!(cookies, ["a=b; HttpOnly; Path=/p/", "c=d; Path=/p/"]);
    }
}
