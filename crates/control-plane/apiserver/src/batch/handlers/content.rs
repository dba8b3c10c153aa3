//! Serves `blobs` and `tags` from the content store (spec/content.md).
//!
//! Flow control counts these requests as streams, so a slow client or bucket does not use up the
//! limit on concurrent requests.

use std::io;

use axum::body::Body;
use futures::{StreamExt, TryStreamExt, stream};
use http::{Response, StatusCode, header::CONTENT_LENGTH};
use piecework_api::status::Status;
use piecework_batch_api::kinds::TAG;
use piecework_content::{
    Blob, BlobStore, BlobStream, Digest, Error, IDLE_TIMEOUT, Repository, Tag,
    api::{List, TagRequest},
};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::{range, tag_filter};
use crate::{
    batch::content::build_not_found_error,
    codec::response::{self, build_json},
    error::ApiResult,
    flow_control::long_running::hold_during_response,
    handlers::Exchange,
    request::{path::ResourcePath, verb::Verb},
};

pub(crate) async fn route(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    verb: Verb,
    body: Body,
) -> ApiResult<Response<Body>> {
    let content = exchange.state.registry.admission.content.get().ok_or(Error::Unsupported)?;
    let Some(namespace) = path.namespace.as_deref() else {
        return Err(Status::bad_request("content is served only by namespace").into());
    };
    let name = path.name.as_deref().map(str::parse::<Digest>).transpose()?;
    let permit = exchange.throttle.open_stream()?;
    let mut repository = content.resolve(&exchange.request.caller, namespace).await?;
    if matches!(verb, Verb::Create | Verb::Update) {
        content.check_writable()?;
        repository = repository.start_request(exchange.state.storage.real_now());
    }
    let no_such_tag = || build_not_found_error(format!("namespace {namespace} has no such tag"));
    let is_tag = std::ptr::eq(&*path.kind, &TAG);
    let response = match (verb, name) {
        (Verb::List, None) if is_tag => {
            build_json(StatusCode::OK, &List { items: repository.list_tags().await? })
        }
        (Verb::Get, Some(id)) if is_tag => {
            let tag = if content.is_remote() {
                Box::pin(tag_filter::find_tag(exchange, &repository, namespace, &id)).await?
            } else {
                repository.get_tag(&id).await?
            };
            build_json(StatusCode::OK, &tag.ok_or_else(no_such_tag)?)
        }
        (Verb::Create, None) if is_tag => {
            let (bytes, _reservation) = exchange.throttle.buffer_body(body).await?;
            let TagRequest { name, root } = parse(&bytes)?;
            let tag = Tag { name, root, created: exchange.state.storage.real_now() };
            // The filter is kept even without a bucket, because the content may later move to one.
            Box::pin(tag_filter::insert(exchange, namespace, &Tag::compute_id(&tag.name))).await?;
            repository.set_tag(&tag).await?;
            build_json(StatusCode::CREATED, &tag)
        }
        (Verb::Delete, Some(id)) if is_tag => {
            if !repository.delete_tag(&id).await? {
                return Err(no_such_tag());
            }
            content.request_collection(Some(namespace)).await;
            Response::new(Body::empty())
        }
        (Verb::List, None) => build_json(StatusCode::OK, &repository.limits().await?),
        (Verb::Get, Some(digest)) => match range::parse_offset(exchange) {
            0 => send_blob(exchange, repository.get(&digest).await?, 0),
            offset => send_blob(exchange, repository.get_rest(&digest, offset).await?, offset),
        },
        (Verb::Create, None) => {
            let (bytes, _reservation) = exchange.throttle.buffer_body(body).await?;
            let digests: List<Digest> = parse(&bytes)?;
            let items = match exchange.request.query.get_non_empty("holdFor") {
                Some(job_uid) => hold_root(&repository, job_uid, &digests.items).await?,
                None => repository.find_missing(&digests.items).await?,
            };
            build_json(StatusCode::OK, &List { items })
        }
        (Verb::Update, Some(digest)) if !is_tag => {
            let (size, stream) = receive_blob(exchange, body)?;
            let stored = repository.put(&digest, size, stream).await;
            if matches!(stored, Err(Error::Full(_))) {
                content.request_collection(Some(namespace)).await;
            }
            stored.map(|()| Response::new(Body::empty()))?
        }
        _ => return Err(Status::method_not_allowed(verb.name(), &path.kind).into()),
    };
    Ok(hold_during_response(permit, response))
}

/// Protects a snapshot from garbage collection on behalf of a Job. If one of its blobs is missing,
/// returns that instead: a collection can remove blobs while their upload pauses.
async fn hold_root(
    repository: &Repository,
    job_uid: &str,
    roots: &[Digest],
) -> ApiResult<Vec<Digest>> {
    let [root] = roots else {
        return Err(Status::bad_request("holdFor needs exactly one root").into());
    };
    match repository.check_root(root).await {
        Err(Error::NotFound(missing)) => return Ok(vec![missing]),
        result => result?,
    }
    repository.hold(job_uid, root).await?;
    Ok(Vec::new())
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| Error::Invalid(format!("invalid body: {error}")))
}

fn receive_blob(exchange: &Exchange<'_>, body: Body) -> ApiResult<(u64, BlobStream)> {
    let size = exchange.request.query.get_non_empty("size").and_then(|size| size.parse().ok());
    let size = size.ok_or_else(|| Status::bad_request("size must be the length in bytes"))?;
    let chunks = exchange.request.abort_on_shutdown(body).into_data_stream();
    Ok((size, chunks.map_err(io::Error::other).boxed()))
}

fn send_blob(exchange: &Exchange<'_>, mut blob: Blob, offset: u64) -> Response<Body> {
    let (size, (sender, mut receiver)) = (blob.size, mpsc::channel(1));
    // Only a task can close the blob when the client stops reading.
    tokio::spawn(async move {
        while let Some(chunk) = blob.stream.next().await {
            if sender.send_timeout(chunk, IDLE_TIMEOUT).await.is_err() {
                drop(blob);
                let _ = sender.send(Err(io::ErrorKind::TimedOut.into())).await;
                break;
            }
        }
    });
    let body = Body::from_stream(stream::poll_fn(move |context| receiver.poll_recv(context)));
    let body = exchange.request.abort_on_shutdown(body);
    let mut response = response::from_body(StatusCode::OK, "application/octet-stream", body);
    response.headers_mut().insert(CONTENT_LENGTH, size.saturating_sub(offset).into());
    range::mark_partial(&mut response, offset, size);
    response
}
