//! Runs a request through authentication, authorization, flow control and its handler.
//!
//! Every request gets a response and an audit event. A panic becomes 500 and a timeout 504.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock},
};

use axum::body::Body;
use futures::FutureExt;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use jiff::Timestamp;
use piecework_api::status::Status;
use tokio::time::Instant;

use super::{
    audit::{self, AuditLog, Finished},
    body_drain, deadline,
};
use crate::{
    authn::{self, Authenticator},
    authz::{Authorizer, filter, impersonation},
    clock::Clock,
    codec::{body, compression, pretty, response},
    error::{Failure, Outcome},
    flow_control::{FlowControl, rejection_pacing, seats::Place},
    handlers::{Exchange, HandlerState, router},
    identity::Identity,
    metrics::Metrics,
    offload,
    random::Identifiers,
    request::{Origin, RequestInfo, path::Target, query::Query, route::Asked, verb::Verb},
    strategy::KindStrategy,
};

/// Longest `Audit-ID` of a client that is echoed, in bytes.
const MAX_AUDIT_ID_BYTES: usize = 64;

/// The stages of request processing.
pub(crate) struct Pipeline {
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) flow_control: FlowControl,
    pub(crate) handlers: HandlerState,
    pub(crate) audit: OnceLock<AuditLog>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) identifiers: Arc<Identifiers>,
    pub(crate) clock: Clock,
}

impl Pipeline {
    pub(super) fn now(&self) -> Timestamp {
        (self.clock)()
    }
}

/// A request that the audit log hears of once: with its answer, or when nobody waits for one any more. What it asked for may have happened
/// all the same, and whoever hangs up at once must not escape the log.
struct Audited<'a> {
    pipeline: &'a Pipeline,
    request: RequestInfo,
    asked: Asked,
    id: HeaderValue,
    /// None: there was no log when it came, or the log has heard of it.
    received: Option<Timestamp>,
}

impl Audited<'_> {
    fn record(&mut self, code: u16) {
        let Audited { pipeline, request, asked, id, received } = self;
        let (Some(log), Some(received)) = (pipeline.audit.get(), received.take()) else { return };
        log.record(&Finished {
            id: id.to_str().unwrap_or_default(),
            uri: asked.uri.path_and_query().map_or(asked.uri.path(), |whole| whole.as_str()),
            verb: audit::verb(&asked.target, asked.verb, &asked.method),
            target: &asked.target,
            headers: &request.headers,
            address: request.peer.map(|peer| peer.ip()),
            caller: &request.caller,
            impersonator: request.impersonator.as_deref(),
            reason: request.reason.as_deref(),
            code,
            received,
            finished: pipeline.now(),
        });
    }
}

impl Drop for Audited<'_> {
    fn drop(&mut self) {
        // "Client closed request", as many servers have it.
        self.record(499);
    }
}

pub(crate) async fn handle(pipeline: Arc<Pipeline>, origin: Origin, request: Request<Body>) -> Response<Body> {
    let began = Instant::now();
    let received = pipeline.audit.get().map(|_| pipeline.now());
    let (mut parts, body) = request.into_parts();
    let (body, unread) = body_drain::hold(body);
    let mut query = Query::parse(parts.uri.query());
    let asked = Asked::read(parts.method, parts.uri, &mut query);
    let id = audit_id(&pipeline, &parts.headers);
    let Origin { caller: vouched, peer, connection, stop } = origin;
    let request = RequestInfo {
        caller: Arc::default(),
        impersonator: None,
        reason: None,
        headers: parts.headers,
        query,
        stop,
        upgrade: parts.extensions.remove(),
        peer,
        connection,
    };
    let mut seat = OnceLock::new();
    let mut audited = Audited { pipeline: &pipeline, request, asked, id, received };
    let outcome = outcome(&pipeline, &mut audited.request, &seat, vouched, &audited.asked, body).await;
    let (request, asked) = (&audited.request, &audited.asked);
    // What a Pod gets is read by that one, also after its answer has begun.
    if let Some(unread) = unread.filter(|_| outcome.is_err() || asked.passed_on().is_none()) {
        unread.discard(body::asks(&request.headers));
    }
    let mut response = outcome.unwrap_or_else(|failure| build_error_response(&failure, &request.headers));
    audited.record(response.status().as_u16());
    let Audited { request, asked, id, .. } = &mut audited;
    if request.reason.is_some()
        && let Target::Resource(path) = &asked.target
        && let Some(warning) = KindStrategy::for_kind(path.kind).deprecation_warning
    {
        response::warn(response.headers_mut(), &[warning.to_owned()]);
    }
    response::decorate(response.headers_mut(), std::mem::replace(id, HeaderValue::from_static("")));
    if asked.verb != Verb::Watch && pretty::wanted(&request.query, &request.headers) {
        response = pretty::indent(response).await;
    }
    if matches!(asked.verb, Verb::Get | Verb::List) && compression::wanted(&request.headers) {
        response = compression::compress(response, &mut seat).await;
    }
    if asked.method == Method::HEAD {
        response::head_only(&mut response);
    }
    pipeline.metrics.observe(&asked.target, asked.verb, response.status().as_u16(), began.elapsed());
    pipeline.flow_control.throttle(request, &seat).unsent_response(response).await
}

/// What comes of the request in the time that it may take.
async fn outcome(
    pipeline: &Pipeline,
    request: &mut RequestInfo,
    seat: &OnceLock<Place>,
    vouched: Option<Arc<Identity>>,
    asked: &Asked,
    body: Body,
) -> Outcome<Response<Body>> {
    let limit = deadline::of(&request.query);
    // In a box: it has room for every kind of request, and each future around it would hold it twice and move it once more.
    let work = AssertUnwindSafe(offload::run(Box::pin(dispatch(pipeline, request, seat, vouched, asked, body)))).catch_unwind();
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
fn audit_id(pipeline: &Pipeline, headers: &http::HeaderMap) -> HeaderValue {
    match headers.get(response::AUDIT_ID) {
        Some(sent) if !sent.is_empty() && sent.len() <= MAX_AUDIT_ID_BYTES => sent.clone(),
        _ => HeaderValue::from_str(&pipeline.identifiers.uid()).unwrap_or(HeaderValue::from_static("-")),
    }
}

async fn dispatch(
    pipeline: &Pipeline,
    request: &mut RequestInfo,
    seat: &OnceLock<Place>,
    vouched: Option<Arc<Identity>>,
    asked: &Asked,
    body: Body,
) -> Outcome<Response<Body>> {
    let Asked { method, uri, target, verb } = asked;

    authn::take_protocol_token(&mut request.headers);
    request.caller = authn::authenticate(&pipeline.authenticator, vouched, &request.headers).await?;

    if let Some(other) = impersonation::apply(&pipeline.authorizer, &request.caller, &request.headers).await? {
        request.impersonator = Some(std::mem::replace(&mut request.caller, Arc::new(other)));
    }
    request.reason = Some(filter::authorize(&pipeline.authorizer, request, target, *verb, method, uri.path()).await?);

    let mut throttle = pipeline.flow_control.throttle(request, seat);
    throttle.weigh(&*pipeline.handlers.storage.store, target, *verb);

    router::route(&Exchange { state: &pipeline.handlers, request, throttle }, asked, body).await
}

/// Encodes a failure, and marks overload rejections so that the listener can pace them.
fn build_error_response(failure: &Failure, headers: &HeaderMap) -> Response<Body> {
    let mut response = response::failure(failure, headers);
    if let Failure::Status(status) = failure {
        rejection_pacing::mark(&mut response, status);
    }
    response
}
