//! `proxy` of Pods, Services and Nodes: HTTP requests passed on to them (API reference, PodProxyOptions).
//!
//! In: an authorized request for `…/NAME[:PORT]/proxy/PATH`. Out: what the program in the Pod answers, or the node's agent. Never: the
//! caller's credentials passed on; a connection to an address that is no Pod's, or to what listens on its loopback only; a header of the
//! answer that acts beyond that Pod.

use std::sync::Arc;

use axum::body::Body;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request};
use http_body::Body as _;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use piecework_api::{
    kinds::{self, Kind},
    meta,
    status::Status,
};
use piecework_json::Value;
use piecework_streaming::{Incoming, connect_port, negotiation::ask_for_ports};
use piecework_telemetry::format_error_chain;

use super::{log::quote, node_client::node_of, streams};
use crate::{
    error::{Failure, Outcome},
    flow_control::long_running::{Open, while_answered},
    handlers::{Exchange, HandlerState},
    request::{
        path::{self, ResourcePath},
        shutdown::stopped,
    },
    storage::{cache::Decoded, lookup},
    strategy::{KindStrategy, ProxyTarget},
};

/// The port of a Pod that names none (that of `http`).
const DEFAULT_PORT: u16 = 80;
/// Headers of one connection, which say nothing about the next one (RFC 9110, 7.6.1), and those that are for us.
static NOT_PASSED: [HeaderName; 9] = [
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
/// Headers of an answer that would act on all that a browser has from this server.
const OF_THE_ORIGIN: [&str; 4] = ["service-worker-allowed", "clear-site-data", "strict-transport-security", "alt-svc"];
const KEEP_ALIVE: &str = "keep-alive";
/// The only protocol that a connection may change to: in others a client could do more than it was asked whether it may.
const WEBSOCKET: &str = "websocket";
const IMPERSONATION: &str = "impersonate-";
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// What a name on the path means: `NAME`, `NAME:PORT`, `SCHEME:NAME:PORT`.
#[derive(Debug, PartialEq)]
struct Place<'a> {
    name: &'a str,
    port: Option<&'a str>,
}

impl<'a> Place<'a> {
    fn parse(kind: &Kind, text: &'a str) -> Outcome<Self> {
        let words: Vec<&str> = text.split(':').collect();
        let (name, port) = match words[..] {
            [name] => (name, ""),
            [name, port] | ["" | "http", name, port] => (name, port),
            ["https", ..] => return Err(Status::bad_request("piecework passes requests on over http, not https").into()),
            _ => return Err(Status::bad_request(format!("invalid {} request {text:?}", kind.singular)).into()),
        };
        Ok(Place { name, port: Some(port).filter(|port| !port.is_empty()) })
    }
}

pub(crate) async fn proxy(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    (method, uri): (&Method, &Uri),
    body: Body,
) -> Outcome<Response<Body>> {
    let (above, below) = path::proxied(uri.path()).ok_or(Failure::PageNotFound)?;
    let upgrades = exchange.request.headers.get(header::UPGRADE).is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(WEBSOCKET.as_bytes()));
    let query = uri.query().map_or_else(String::new, |query| format!("?{query}"));
    if below.is_empty() && !upgrades {
        // Links that are relative would lead elsewhere.
        return Ok(redirect(&format!("{above}/{query}")));
    }
    let place = Place::parse(path.kind, path.name.as_deref().unwrap_or_default())?;
    let asked = format!("{}{query}", if below.is_empty() { "/" } else { below });
    let (state, stream) = (exchange.state, exchange.throttle.open_stream()?);
    let namespace = path.namespace.as_deref().unwrap_or_default();
    let (pod, port) = match KindStrategy::for_kind(path.kind).proxy_target.ok_or(Failure::PageNotFound)? {
        ProxyTarget::NodeAgent => return Ok(while_answered(stream, agent(exchange, path.kind, &place, method, &asked).await?)),
        ProxyTarget::ServiceEndpoint => behind_service(state, path.kind, namespace, &place).await?,
        ProxyTarget::Pod => {
            let pod = lookup::stored(&state.storage, path.kind, Some(namespace), place.name).await?;
            let port = port_of(&pod.object, &place)?;
            (pod, port)
        }
    };
    let address = format!("{}:{port}", pod.object["status"]["podIP"].as_str().unwrap_or(place.name));
    let (socket, refusal) = connect(state, &pod.object, namespace, port).await?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(socket)).await.map_err(|error| unreachable(&address, &format_error_chain(&error)))?;
    tokio::spawn(connection.with_upgrades());
    let mut request = Request::builder().method(method).uri(&asked);
    passed(&mut request, exchange, &address, upgrades);
    let measured = exchange.request.headers.contains_key(header::CONTENT_LENGTH) || body.is_end_stream();
    if !measured {
        // Else a GET would lose its body.
        request = request.header(header::TRANSFER_ENCODING, "chunked");
    }
    let request = request.body(body).map_err(|error| Status::bad_request(error.to_string()))?;
    let mut stop = exchange.request.stop.clone();
    let answer = tokio::select! {
        biased;
        () = stopped(&mut stop) => return Err(Status::unavailable("the server is stopping").into()),
        answer = sender.send_request(request) => answer,
    };
    match answer {
        Ok(answer) => Ok(answered(exchange, (answer, stream), above, &address)),
        Err(error) => {
            let why = words(refusal).await.unwrap_or_else(|| format_error_chain(&error));
            Err(unreachable(&address, &why))
        }
    }
}

fn redirect(to: &str) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(to) = HeaderValue::from_str(to) {
        response.headers_mut().insert(header::LOCATION, to);
    }
    response
}

fn unreachable(address: &str, why: &str) -> Failure {
    Status::unavailable(format!("error trying to reach service: {address}: {why}")).into()
}

/// What the node's agent says of a connection that it could not make.
async fn words(mut said: Incoming) -> Option<String> {
    let bytes = said.recv().await?;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// The port that was asked for, else the first that a container names.
fn port_of(pod: &Value, place: &Place<'_>) -> Outcome<u16> {
    if let Some(port) = place.port {
        return port
            .parse()
            .ok()
            .filter(|port| *port > 0)
            .ok_or_else(|| Status::bad_request(format!("invalid pod request: {port:?} is not a port")).into());
    }
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let first = containers.filter_map(|container| container["ports"].as_array()).flatten().next();
    Ok(first.and_then(|port| port["containerPort"].as_u64()).and_then(|port| port.try_into().ok()).unwrap_or(DEFAULT_PORT))
}

/// One of the ready Pods behind a Service, and its port.
async fn behind_service(state: &HandlerState, kind: &Kind, namespace: &str, place: &Place<'_>) -> Outcome<(Arc<Decoded>, u16)> {
    let service = lookup::stored(&state.storage, kind, Some(namespace), place.name).await?;
    let wanted = name_of_port(&service.object, place)?;
    let nobody = || Failure::from(Status::unavailable(format!("no endpoints available for service {:?}", place.name)));
    let known = |kind| kinds::by_kind("v1", kind).ok_or(Failure::PageNotFound);
    let endpoints = lookup::stored(&state.storage, known("Endpoints")?, Some(namespace), place.name).await.map_err(|_| nobody())?;
    let mut behind = pods_behind(&endpoints.object, wanted);
    if behind.is_empty() {
        return Err(nobody());
    }
    let index = state.identifiers.between(0, behind.len() as u64 - 1) as usize;
    let (name, port) = behind.swap_remove(index);
    Ok((lookup::stored(&state.storage, known("Pod")?, Some(namespace), name).await?, port))
}

/// The name of a Service's port, which may be asked for by its number.
fn name_of_port<'a>(service: &'a Value, place: &Place<'a>) -> Outcome<&'a str> {
    let ports = service["spec"]["ports"].as_array().map(Vec::as_slice).unwrap_or_default();
    let name = |port: &'a Value| port["name"].as_str().unwrap_or_default();
    match (place.port, ports) {
        (None, [only]) => Ok(name(only)),
        (None, _) => Ok(""),
        (Some(text), _) => {
            match text.parse::<u64>() {
                Ok(number) => ports.iter().find(|port| port["port"].as_u64() == Some(number)).map(name).ok_or_else(|| {
                    Status::unavailable(format!("no service port {number} found for service {:?}", meta::name(service))).into()
                }),
                Err(_) => Ok(text),
            }
        }
    }
}

/// Names of ready Pods that serve a port of this name, each with the port.
fn pods_behind<'a>(endpoints: &'a Value, port: &str) -> Vec<(&'a str, u16)> {
    let list = |value: &'a Value| value.as_array().into_iter().flatten();
    let mut found = Vec::new();
    for subset in list(&endpoints["subsets"]) {
        let same = |known: &&Value| known["name"].as_str().unwrap_or_default() == port;
        let Some(number) = list(&subset["ports"]).find(same).and_then(|port| port["port"].as_u64()?.try_into().ok()) else { continue };
        let pods = list(&subset["addresses"]).filter(|address| address["targetRef"]["kind"] == "Pod");
        found.extend(pods.filter_map(|address| Some((address["targetRef"]["name"].as_str()?, number))));
    }
    found
}

/// A connection to a port of a Pod, by way of its node's agent, and where that says why there is none.
async fn connect(state: &HandlerState, pod: &Value, namespace: &str, port: u16) -> Outcome<(tokio::io::DuplexStream, Incoming)> {
    let name = meta::name(pod);
    let node =
        node_of(&state.storage, pod).await?.ok_or_else(|| Status::bad_request(format!("pod {name} does not have a host assigned")))?;
    let path = format!("/portForward/{}/{}/{}?outside=1", quote(namespace), quote(name), quote(meta::uid(pod)));
    let agreed = state.node_agents.upgrade(&node.object, Method::POST, &path, ask_for_ports()).await?;
    let socket =
        hyper::upgrade::on(agreed).await.map_err(|error| Status::internal(format!("the node agent: {}", format_error_chain(&error))))?;
    Ok(connect_port(TokioIo::new(socket), port).await)
}

/// The head that the Pod gets.
fn passed(request: &mut request::Builder, exchange: &Exchange<'_>, address: &str, upgrades: bool) {
    let Some(headers) = request.headers_mut() else { return };
    for (name, value) in &exchange.request.headers {
        let ours = NOT_PASSED.contains(name) || name.as_str() == KEEP_ALIVE || name.as_str().starts_with(IMPERSONATION);
        if !ours || (upgrades && (name == header::CONNECTION || name == header::UPGRADE)) {
            headers.append(name.clone(), value.clone());
        }
    }
    if let Ok(host) = HeaderValue::from_str(address) {
        headers.insert(header::HOST, host);
    }
    if let Some(Ok(from)) = exchange.request.peer.map(|peer| HeaderValue::from_str(&peer.ip().to_string())) {
        headers.append(FORWARDED_FOR, from);
    }
}

/// The answer as the client gets it; a connection that changes its protocol is joined to the client's.
fn answered(
    exchange: &Exchange<'_>,
    (mut answer, stream): (Response<hyper::body::Incoming>, Option<Arc<Open>>),
    above: &str,
    address: &str,
) -> Response<Body> {
    let switches = answer.status() == StatusCode::SWITCHING_PROTOCOLS;
    if let (true, Some(client)) = (switches, exchange.request.upgrade.clone()) {
        let pod = hyper::upgrade::on(&mut answer);
        let framed = exchange.request.headers.contains_key(header::SEC_WEBSOCKET_KEY);
        tokio::spawn(streams::join(client, pod, framed, exchange.request.stop.clone(), stream.clone()));
    }
    let (mut parts, body) = answer.into_parts();
    if !switches {
        NOT_PASSED.iter().for_each(|name| drop(parts.headers.remove(name)));
        parts.headers.remove(KEEP_ALIVE);
    }
    OF_THE_ORIGIN.iter().for_each(|name| drop(parts.headers.remove(*name)));
    lead_back(&mut parts.headers, above, address);
    keep_cookies(&mut parts.headers, above);
    while_answered(stream, Response::from_parts(parts, exchange.request.until_stopped(Body::new(body))))
}

/// What one Pod has a browser remember is not for another one.
fn keep_cookies(headers: &mut HeaderMap, above: &str) {
    let cookies: Vec<HeaderValue> = headers.get_all(header::SET_COOKIE).iter().cloned().collect();
    headers.remove(header::SET_COOKIE);
    for cookie in cookies {
        let Ok(text) = cookie.to_str() else { continue };
        let is_path = |part: &&str| part.trim_start().to_ascii_lowercase().starts_with("path=");
        let kept: Vec<&str> = text.split(';').filter(|part| !is_path(part)).collect();
        if let Ok(cookie) = HeaderValue::from_str(&format!("{}; Path={above}/", kept.join(";"))) {
            headers.append(header::SET_COOKIE, cookie);
        }
    }
}

/// A redirection within the Pod stays below `…/proxy`.
fn lead_back(headers: &mut HeaderMap, above: &str, address: &str) {
    let Some(to) = headers.get(header::LOCATION).and_then(|to| to.to_str().ok()) else { return };
    // Nobody writes the port that goes without saying.
    let short = address.strip_suffix(":80").unwrap_or(address);
    let own = to.strip_prefix("http://").and_then(|rest| rest.strip_prefix(address).or_else(|| rest.strip_prefix(short))).unwrap_or(to);
    if own.starts_with('/')
        && !own.starts_with("//")
        && let Ok(to) = HeaderValue::from_str(&format!("{above}{own}"))
    {
        headers.insert(header::LOCATION, to);
    }
}

/// What a node's agent itself answers; it serves nothing that could be written.
async fn agent(exchange: &Exchange<'_>, kind: &Kind, place: &Place<'_>, method: &Method, asked: &str) -> Outcome<Response<Body>> {
    let node = lookup::stored(&exchange.state.storage, kind, None, place.name).await?;
    let own = node.object["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().map(|port| port.to_string());
    if place.port.is_some_and(|port| own.as_deref() != Some(port)) {
        return Err(Status::bad_request("piecework passes requests on to a node's agent only, not to other ports of the node").into());
    }
    if method != Method::GET {
        return Err(Status::method_not_allowed(&method.as_str().to_lowercase(), kind).into());
    }
    let answer = exchange.state.node_agents.call(&node.object, Method::GET, asked, HeaderMap::new()).await?;
    Ok(answer.map(|body| exchange.request.until_stopped(Body::new(body))))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn names_and_ports() {
        let kind = kinds::by_kind("v1", "Pod").unwrap();
        let cases = [
            ("web", Some(("web", None))),
            ("web:", Some(("web", None))),
            ("web:8080", Some(("web", Some("8080")))),
            ("http:web:8080", Some(("web", Some("8080")))),
            (":web:http", Some(("web", Some("http")))),
            ("https:web:8080", None),
            ("a:b:c:d", None),
        ];
        for (text, expected) in cases {
            let found = Place::parse(kind, text).ok().map(|place| (place.name, place.port));
            assert_eq!(found, expected, "{text}");
        }
        let place = |port| Place { name: "p", port };
        let pod = json!({"spec": {"containers": [{}, {"ports": [{"containerPort": 8000}]}]}});
        assert_eq!(port_of(&pod, &place(None)).ok(), Some(8000));
        assert_eq!(port_of(&json!({}), &place(None)).ok(), Some(80));
        assert_eq!(port_of(&pod, &place(Some("9"))).ok(), Some(9));
        assert!(port_of(&pod, &place(Some("http"))).is_err() && port_of(&pod, &place(Some("0"))).is_err());
    }

    #[test]
    fn pods_of_a_service() {
        let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 90}]}});
        let port = |port| name_of_port(&service, &Place { name: "s", port }).ok();
        assert_eq!([port(Some("90")), port(Some("a")), port(None), port(Some("7"))], [Some("b"), Some("a"), Some(""), None]);
        let pod = |name: &str| json!({"ip": "10.0.0.1", "targetRef": {"kind": "Pod", "name": name}});
        let endpoints = json!({"subsets": [
            {"addresses": [pod("x"), {"ip": "127.0.0.1"}], "notReadyAddresses": [pod("z")], "ports": [{"name": "a", "port": 8080}]},
            {"addresses": [pod("y")], "ports": [{"name": "b", "port": 1}, {"name": "a", "port": 8081}]},
        ]});
        assert_eq!(pods_behind(&endpoints, "a"), [("x", 8080), ("y", 8081)]);
        assert!(pods_behind(&endpoints, "").is_empty() && pods_behind(&json!({}), "a").is_empty());
    }

    #[test]
    fn redirections() {
        let above = "/api/v1/namespaces/n/pods/p:8080/proxy";
        for (sent, expected) in [
            ("/login", "/api/v1/namespaces/n/pods/p:8080/proxy/login"),
            ("http://10.0.0.1:8080/x?y", "/api/v1/namespaces/n/pods/p:8080/proxy/x?y"),
            ("next", "next"),
            ("//elsewhere/", "//elsewhere/"),
            ("https://example.com/", "https://example.com/"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::LOCATION, HeaderValue::from_static(sent));
            lead_back(&mut headers, above, "10.0.0.1:8080");
            assert_eq!(headers[header::LOCATION], expected);
        }
        let mut headers = HeaderMap::new();
        headers.insert(header::LOCATION, HeaderValue::from_static("http://10.0.0.1/x"));
        headers.append(header::SET_COOKIE, HeaderValue::from_static("a=b; Path=/; HttpOnly"));
        headers.append(header::SET_COOKIE, HeaderValue::from_static("c=d"));
        lead_back(&mut headers, "/p", "10.0.0.1:80");
        keep_cookies(&mut headers, "/p");
        assert_eq!(headers[header::LOCATION], "/p/x");
        let cookies: Vec<&HeaderValue> = headers.get_all(header::SET_COOKIE).iter().collect();
        assert_eq!(cookies, ["a=b; HttpOnly; Path=/p/", "c=d; Path=/p/"]);
    }
}
