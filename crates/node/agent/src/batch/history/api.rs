//! The requests that deliver a report.

use std::{
    io::{self, Read},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::{Request, Response, StatusCode, body::Frame, header::CONTENT_TYPE, http::request};
use kube::{Client, client::Body, core::Status};
use piecework_batch_api::history::{
    Attempt, AttemptEntry, GROUP, Page, PageMetadata, RESOURCE, VERSION,
};
use piecework_client::{error_log::format_api_error, path::escape};

use super::{Report, output::Output};
use crate::{host::disk, limits::HISTORY_REQUEST_TIMEOUT};

/// Bytes of output that an upload reads at once.
const CHUNK_BYTES: u64 = 1 << 20;

/// The failure of a history request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The record was purged, or its namespace was deleted.
    #[error("the Job record is gone")]
    Gone,
    /// Repeating the request would not help.
    #[error("{0}")]
    Rejected(String),
    /// The history's disk or a member's storage budget is full.
    #[error("{0}")]
    NoRoom(String),
    #[error("{0}")]
    Transient(String),
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

/// How long a report may take, by the size of its output.
#[derive(Clone, Copy)]
pub struct Timeouts {
    pub inline: Duration,
    pub large: Duration,
}

/// Asks discovery whether the server keeps a history. Returns `None` if it does not answer.
pub async fn is_served(client: &Client) -> Option<bool> {
    let request = Request::get(format!("/apis/{GROUP}/{VERSION}"));
    match send(client, request, Body::empty(), HISTORY_REQUEST_TIMEOUT).await {
        Ok(list) => Some(list.contains(&format!("\"{RESOURCE}/attempts\""))),
        Err(RequestError::Gone | RequestError::Rejected(_)) => Some(false),
        Err(_) => None,
    }
}

/// Sends an attempt and its output.
///
/// # Errors
///
/// Fails unless the server has acknowledged both.
pub async fn deliver(
    client: &Client,
    report: &Report,
    output: Output,
    timeouts: Timeouts,
) -> Result<(), RequestError> {
    let attempt = &report.attempt;
    let reader = match output {
        Output::Inline(bytes) => {
            return deliver_inline(client, report, &[(attempt.clone(), bytes)], timeouts.inline)
                .await;
        }
        Output::Large(reader) => reader,
    };
    let mut line =
        serde_json::to_vec(attempt).map_err(|error| RequestError::Rejected(error.to_string()))?;
    line.push(b'\n');
    let put = Request::put(format!("{}/log", build_record_path(report)))
        .header(CONTENT_TYPE, "application/octet-stream");
    let body = build_streaming_body(Box::new(io::Cursor::new(line).chain(reader)))
        .await
        .map_err(to_transient)?;
    send(client, put, body, timeouts.large).await.map(drop)
}

/// Sends attempts of the same Job as `job`, each with its compressed output, in one request.
///
/// # Errors
///
/// Fails unless the server has acknowledged them.
pub async fn deliver_inline(
    client: &Client,
    job: &Report,
    attempts: &[(Attempt, Vec<u8>)],
    timeout: Duration,
) -> Result<(), RequestError> {
    let entries = attempts.iter().map(|(attempt, output)| AttemptEntry {
        attempt: Attempt { output_bytes: output.len() as u64, ..attempt.clone() },
        inline_output: (!output.is_empty()).then(|| STANDARD.encode(output)),
    });
    let page = Page { metadata: PageMetadata::default(), items: entries.collect() };
    let body =
        serde_json::to_vec(&page).map_err(|error| RequestError::Rejected(error.to_string()))?;
    let post = Request::post(format!("{}/attempts", build_record_path(job)))
        .header(CONTENT_TYPE, "application/json");
    send(client, post, body.into(), timeout).await.map(drop)
}

fn build_record_path(report: &Report) -> String {
    let namespace = escape(&report.namespace);
    let job = escape(&report.job_uid);
    format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/{RESOURCE}/{job}")
}

async fn send(
    client: &Client,
    request: request::Builder,
    body: Body,
    timeout: Duration,
) -> Result<String, RequestError> {
    let request = request.body(body).map_err(|error| RequestError::Rejected(error.to_string()))?;
    let exchange = async {
        let response = client.send(request).await?;
        Ok((response.status(), response.into_body().collect_bytes().await?))
    };
    let (status, body) = tokio::time::timeout(timeout, exchange)
        .await
        .map_err(|_| RequestError::TimedOut(timeout))?
        .map_err(to_transient)?;
    let text = String::from_utf8_lossy(&body);
    if status.is_success() {
        return Ok(text.into_owned());
    }
    let text = serde_json::from_slice::<Status>(&body).map_or(text, |error| error.message.into());
    match status {
        StatusCode::INSUFFICIENT_STORAGE => Err(RequestError::NoRoom(text.into_owned())),
        StatusCode::GONE => Err(RequestError::Gone),
        StatusCode::BAD_REQUEST
        | StatusCode::FORBIDDEN
        | StatusCode::NOT_FOUND
        | StatusCode::METHOD_NOT_ALLOWED
        | StatusCode::PAYLOAD_TOO_LARGE
        | StatusCode::UNPROCESSABLE_ENTITY => {
            Err(RequestError::Rejected(format!("{status}: {text}")))
        }
        _ => Err(RequestError::Transient(format!("{status}: {text}"))),
    }
}

fn to_transient(error: kube::Error) -> RequestError {
    RequestError::Transient(format_api_error(&error))
}

/// Streams `reader` as a request body.
///
/// kube has no public constructor for a streaming `Body`, but a `Client` wraps any response body in
/// one.
async fn build_streaming_body(reader: Box<dyn Read + Send>) -> kube::Result<Body> {
    let chunks = futures::stream::try_unfold(reader, |mut reader| async move {
        let read = move || -> io::Result<_> {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            (&mut reader).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            Ok((!chunk.is_empty()).then(|| (Frame::data(Bytes::from(chunk)), reader)))
        };
        disk::run_blocking(read).await?
    });
    let mut response = Some(Response::new(StreamBody::new(chunks)));
    let service = tower::service_fn(move |_: Request<Body>| {
        std::future::ready(response.take().ok_or("the body was already taken"))
    });
    Ok(Client::new(service, "").send(Request::new(Body::empty())).await?.into_body())
}
