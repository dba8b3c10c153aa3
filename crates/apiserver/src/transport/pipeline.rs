//! One request from head to answer.
//!
//! In: an HTTP request and where it comes from. Out: always a response. Never: a dropped connection: a panic becomes 500, a
//! request that takes too long 504.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock},
};

use axum::body::Body;
use futures::FutureExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use jiff::Timestamp;
use piecework_api::status::Status;
use tokio::time::Instant;

use crate::{
    aside,
    audit::{self, Finished},
    authentication::{self, Identity},
    authorization, binding, body, capacity, compression, create, deadline, delete, discovery, eviction,
    failure::{Failure, Outcome},
    get, health, impersonation, indentation, list, log, openapi, patch,
    path::{self, ResourcePath, Target},
    proxy,
    query::Query,
    respond, reviews,
    state::{Exchange, Origin, State},
    streams, tokens, unread,
    update::{self, Part},
    verb::{self, Verb},
    version, watch,
};

/// Longest `Audit-ID` of a client that is echoed, in bytes.
const MAX_AUDIT_ID_BYTES: usize = 64;

/// Upstream's words, with every answer about Endpoints.
const ENDPOINTS_DEPRECATED: &str = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";

/// What a request asks for.
struct Asked {
    method: Method,
    uri: Uri,
    target: Target,
    verb: Verb,
}

impl Asked {
    /// The legacy prefix of watches becomes a word of the query.
    fn read(method: Method, uri: Uri, query: &mut Query) -> Self {
        let legacy_watch = path::legacy_watch(uri.path());
        if legacy_watch.is_some() {
            query.put_first("watch", "true");
        }
        let target = path::parse(legacy_watch.as_deref().unwrap_or(uri.path()));
        let verb = verb::of(&method, &target, query, legacy_watch.is_some());
        Asked { method, uri, target, verb }
    }

    /// What somebody else answers: a program in a Pod, or a node's agent.
    fn passed_on(&self) -> Option<&ResourcePath> {
        match &self.target {
            Target::Resource(path) if path.subresource.as_deref() == Some("proxy") => Some(path),
            _ => None,
        }
    }
}

/// A request that the audit log hears of once: with its answer, or when nobody waits for one any more. What it asked for may have happened
/// all the same, and whoever hangs up at once must not escape the log.
struct Audited {
    exchange: Exchange,
    asked: Asked,
    id: HeaderValue,
    /// None: there was no log when it came, or the log has heard of it.
    received: Option<Timestamp>,
}

impl Audited {
    fn record(&mut self, code: u16) {
        let Audited { exchange, asked, id, received } = self;
        let (Some(log), Some(received)) = (exchange.state.audit.get(), received.take()) else { return };
        log.record(&Finished {
            id: id.to_str().unwrap_or_default(),
            uri: asked.uri.path_and_query().map_or(asked.uri.path(), |whole| whole.as_str()),
            verb: audit::verb(&asked.target, asked.verb, &asked.method),
            target: &asked.target,
            headers: &exchange.headers,
            address: exchange.peer.map(|peer| peer.ip()),
            caller: &exchange.caller,
            impersonator: exchange.impersonator.as_deref(),
            reason: exchange.reason.as_deref(),
            code,
            received,
            finished: exchange.state.now(),
        });
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        // "Client closed request", as many servers have it.
        self.record(499);
    }
}

pub(crate) async fn handle(state: Arc<State>, origin: Origin, request: Request<Body>) -> Response<Body> {
    let began = Instant::now();
    let received = state.audit.get().map(|_| state.now());
    let (mut parts, body) = request.into_parts();
    let (body, unread) = unread::hold(body);
    let mut query = Query::parse(parts.uri.query());
    let asked = Asked::read(parts.method, parts.uri, &mut query);
    let id = audit_id(&state, &parts.headers);
    let Origin { caller: vouched, peer, connection, stop } = origin;
    let exchange = Exchange {
        state: state.clone(),
        caller: Arc::default(),
        impersonator: None,
        reason: None,
        headers: parts.headers,
        query,
        stop,
        upgrade: parts.extensions.remove(),
        peer,
        connection,
        heavy: None,
        seat: OnceLock::new(),
    };
    let mut audited = Audited { exchange, asked, id, received };
    let outcome = outcome(&mut audited.exchange, vouched, &audited.asked, body).await;
    let (exchange, asked) = (&audited.exchange, &audited.asked);
    // What a Pod gets is read by that one, also after its answer has begun.
    if let Some(unread) = unread.filter(|_| outcome.is_err() || asked.passed_on().is_none()) {
        unread.discard(body::asks(&exchange.headers));
    }
    let mut response = outcome.unwrap_or_else(|failure| respond::failure(&failure, &exchange.headers));
    audited.record(response.status().as_u16());
    let Audited { exchange, asked, id, .. } = &mut audited;
    if exchange.reason.is_some()
        && matches!(&asked.target, Target::Resource(path) if path.kind.group.is_empty() && path.kind.kind == "Endpoints")
    {
        respond::warn(response.headers_mut(), &[ENDPOINTS_DEPRECATED.to_owned()]);
    }
    respond::decorate(response.headers_mut(), std::mem::replace(id, HeaderValue::from_static("")));
    if asked.verb != Verb::Watch && indentation::wanted(&exchange.query, &exchange.headers) {
        response = indentation::indent(response).await;
    }
    if matches!(asked.verb, Verb::Get | Verb::List) && compression::wanted(&exchange.headers) {
        response = compression::compress(response, &mut exchange.seat).await;
    }
    if asked.method == Method::HEAD {
        respond::head_only(&mut response);
    }
    state.metrics.observe(&asked.target, asked.verb, response.status().as_u16(), began.elapsed());
    exchange.unsent_response(response).await
}

/// What comes of the request in the time that it may take.
async fn outcome(exchange: &mut Exchange, vouched: Option<Arc<Identity>>, asked: &Asked, body: Body) -> Outcome<Response<Body>> {
    let limit = deadline::of(&exchange.query);
    // In a box: it has room for every kind of request, and each future around it would hold it twice and move it once more.
    let work = AssertUnwindSafe(aside::run(Box::pin(dispatch(exchange, vouched, asked, body)))).catch_unwind();
    // A watch sends its head at once; a log's head waits for the node agent, which has its own limit. A program in a Pod has as long as it
    // takes.
    let finished =
        if asked.verb == Verb::Watch || asked.passed_on().is_some() { Ok(work.await) } else { tokio::time::timeout(limit?, work).await };
    match finished {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => {
            tracing::error!(path = asked.uri.path(), "a request handler panicked");
            Err(Status::internal("this request caused a panic in the server; see its log").into())
        }
        Err(_) => Err(Status::timeout("request did not complete within the allotted timeout", None).into()),
    }
}

/// The client's `Audit-ID`, or a new one.
fn audit_id(state: &State, headers: &http::HeaderMap) -> HeaderValue {
    match headers.get(respond::AUDIT_ID) {
        Some(sent) if !sent.is_empty() && sent.len() <= MAX_AUDIT_ID_BYTES => sent.clone(),
        _ => HeaderValue::from_str(&state.identifiers.uid()).unwrap_or(HeaderValue::from_static("-")),
    }
}

async fn dispatch(exchange: &mut Exchange, vouched: Option<Arc<Identity>>, asked: &Asked, body: Body) -> Outcome<Response<Body>> {
    let Asked { method, uri, target, verb } = asked;
    let (path, verb) = (uri.path(), *verb);
    authentication::take_protocol_token(&mut exchange.headers);
    exchange.caller = authentication::authenticate(&exchange.state, vouched, &exchange.headers).await?;
    if let Some(other) = impersonation::apply(&exchange.state, &exchange.caller, &exchange.headers).await? {
        exchange.impersonator = Some(std::mem::replace(&mut exchange.caller, Arc::new(other)));
    }
    exchange.reason = Some(authorization::authorize(exchange, target, verb, method, path).await?);
    exchange.weigh(target, verb);
    let exchange = &*exchange;
    if let Some(resource) = asked.passed_on() {
        return proxy::proxy(exchange, resource, (method, uri), body).await;
    }
    body::expected(&exchange.headers, &body)?;
    match target {
        Target::Resource(resource) => return resource_request(exchange, resource, verb, body).await,
        Target::CreateOnly { resource, namespace } => {
            if verb != Verb::Create {
                return Err(method_not_allowed(verb, resource.plural));
            }
            return Ok(reviews::create(exchange, resource, namespace.as_deref(), body).await?.into_response(&exchange.headers));
        }
        Target::Unknown => return Err(discovery::nothing_at(path)),
        _ if verb != Verb::Get => return Err(method_not_allowed(verb, path)),
        _ => {}
    }
    if matches!(target, Target::OpenApiV2 | Target::OpenApiV3(_)) {
        exchange.sit_to_read().await?;
    }
    let headers = &exchange.headers;
    match target {
        Target::Root => Ok(respond::json(StatusCode::OK, &discovery::paths())),
        Target::Version => Ok(respond::json(StatusCode::OK, &version::document())),
        Target::Health { endpoint, check } => {
            health::answer(endpoint, check.as_deref(), &exchange.query, exchange.state.store.as_ref()).await
        }
        Target::Metrics => {
            let revision = exchange.state.store.revision().await.ok();
            let mut text = exchange.state.metrics.text(revision) + &exchange.state.store.metrics() + &capacity::metrics(&exchange.state);
            if let Some(more) = exchange.state.more_metrics.get() {
                text.push_str(&more());
            }
            Ok(respond::with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text.into()))
        }
        Target::CoreVersions => exchange.state.documents.core(headers),
        Target::Groups => exchange.state.documents.groups(headers),
        Target::Group(group) => discovery::group(group),
        Target::Resources { group, version } => discovery::resources(group, version),
        Target::OpenApiV2 => openapi::v2(headers),
        Target::OpenApiV3Index => Ok(openapi::v3_index(headers)),
        Target::OpenApiV3(document) => openapi::v3(document, headers, &exchange.query),
        Target::OpenIdConfiguration => Ok(tokens::configuration(&exchange.state.advertise)),
        Target::OpenIdKeys => Ok(tokens::keys(&exchange.state.token_key)),
        Target::Resource(_) | Target::CreateOnly { .. } | Target::Unknown => Err(Failure::PageNotFound),
    }
}

fn method_not_allowed(verb: Verb, what: &str) -> Failure {
    Status::failure(405, "MethodNotAllowed", format!("{} is not supported on {what:?}", verb.name())).into()
}

/// Handles a write to a kind that never has objects. Only requests that would create one are 405.
/// The others behave as for any absent object: clients that clean up, such as `helm uninstall`,
/// tolerate no error but 404.
async fn write_empty_kind(exchange: &Exchange, path: &ResourcePath, verb: Verb, body: Body) -> Outcome<Response<Body>> {
    let status = match (verb, path.name.as_deref()) {
        (Verb::DeleteCollection, _) => return delete::delete_collection(exchange, path, body).await,
        (Verb::Patch, Some(_)) if body::media_type(&exchange.headers) == patch::APPLY => Status::method_not_allowed("create", path.kind),
        (Verb::Delete | Verb::Patch | Verb::Update, Some(name)) => Status::not_found(path.kind, name),
        _ => Status::method_not_allowed(verb.name(), path.kind),
    };
    Err(status.into())
}

async fn resource_request(exchange: &Exchange, path: &ResourcePath, verb: Verb, body: Body) -> Outcome<Response<Body>> {
    let kind = path.kind;
    let not_allowed = || Err(Status::method_not_allowed(verb.name(), kind).into());
    if path.subresource.is_none() && !kind.verbs.contains(&verb.name()) {
        return if kind.is_always_empty() { write_empty_kind(exchange, path, verb, body).await } else { not_allowed() };
    }
    let Some(name) = path.name.as_deref() else {
        return match verb {
            Verb::Watch => watch::watch(exchange, path).await,
            Verb::List => list::list(exchange, path).await,
            Verb::Create => Ok(create::create(exchange, kind, path.namespace.as_deref(), body).await?.into_response(&exchange.headers)),
            Verb::DeleteCollection => delete::delete_collection(exchange, path, body).await,
            _ => not_allowed(),
        };
    };
    if verb == Verb::Watch {
        return watch::watch(exchange, path).await;
    }
    let answer = match path.subresource.as_deref() {
        Some("log") if verb == Verb::Get => {
            return log::log(exchange, kind, path.namespace.as_deref().unwrap_or_default(), name).await;
        }
        Some(what @ ("attach" | "exec" | "portforward")) if matches!(verb, Verb::Get | Verb::Create) => {
            let namespace = path.namespace.as_deref().unwrap_or_default();
            return streams::connect(exchange, kind, namespace, name, what).await;
        }
        Some("binding") if verb == Verb::Create => {
            binding::bind(exchange, path.namespace.as_deref().unwrap_or_default(), Some(name), body).await?
        }
        Some("eviction") if verb == Verb::Create => {
            eviction::evict(exchange, path.namespace.as_deref().unwrap_or_default(), name, body).await?
        }
        Some("token") if verb == Verb::Create => {
            tokens::create(exchange, kind, path.namespace.as_deref().unwrap_or_default(), name, body).await?
        }
        subresource => {
            let Some(part) = Part::of(subresource) else { return not_allowed() };
            match verb {
                Verb::Get if part != Part::Finalize => get::get(exchange, path, name).await?,
                Verb::Update => update::put(exchange, path, name, part, body).await?,
                Verb::Patch if part != Part::Finalize => patch::patch(exchange, path, name, part, body).await?,
                Verb::Delete if part == Part::Main => delete::delete(exchange, path, name, body).await?,
                _ => return not_allowed(),
            }
        }
    };
    Ok(answer.into_response(&exchange.headers))
}
