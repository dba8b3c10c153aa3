//! Streams the output of an attempt into and out of the archive.
//!
//! A thread is used for one chunk at a time, so a slow client does not occupy one.

use std::{
    io::{Read, Write},
    time::Duration,
};

use axum::body::Body;
use futures::{StreamExt, stream};
use http::{Response, StatusCode};
use piecework_api::{history::OutputState, status::Status};
use piecework_history::{Archive, Error};
use piecework_logs::TextReader;
use tokio::time::timeout;

use super::{HistoryRequest, report};
use crate::{
    codec::response, error::ApiResult, flow_control::long_running, history::executor::Pool,
};

/// How long an upload may make no progress. It has no overall deadline.
pub const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the chunks of a download, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Rejects a client that would take a multiline record for one line, and print wrong bytes.
pub(super) fn require_multiline(request: &HistoryRequest<'_>) -> ApiResult<()> {
    if request.exchange.request.query.is_enabled("multiline") {
        return Ok(());
    }
    let message = "the output may have multiline records; upgrade piecework, or set multiline=true";
    Err(Status::bad_request(message).into())
}

pub(super) async fn download(
    request: &HistoryRequest<'_>,
    uid: String,
    id: String,
) -> ApiResult<Response<Body>> {
    let (is_text, content_type) = match request.get_parameter("format").as_deref() {
        None | Some("zstd") => {
            require_multiline(request)?;
            (false, "application/zstd")
        }
        Some("text") => (true, "text/plain"),
        Some(_) => return Err(Status::bad_request("format must be zstd or text").into()),
    };
    let permit = request.exchange.throttle.open_stream()?;
    let executor = request.history.executor.clone();
    let open = move |archive: &Archive| {
        let (attempt, frames) = archive.open_output(&uid, &id)?;
        let reader: Box<dyn Read + Send> =
            if is_text { Box::new(TextReader::new(frames)?) } else { Box::new(frames) };
        Ok((attempt, reader))
    };
    let (attempt, reader) = executor.run(Pool::Read, open).await?;
    let body = stream_body(request, reader);
    let mut response = response::from_body(StatusCode::OK, content_type, body);
    let warning =
        describe_gap(attempt.output).map(|gap| format!("the output of {} {gap}", attempt.pod));
    response::add_warnings(response.headers_mut(), warning.as_slice());
    Ok(long_running::hold_during_response(permit, response))
}

pub(super) fn stream_body(request: &HistoryRequest<'_>, reader: Box<dyn Read + Send>) -> Body {
    let executor = request.history.executor.clone();
    let chunks = stream::try_unfold(reader, move |mut reader| {
        let executor = executor.clone();
        let read = move |_: &Archive| {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let length = reader.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            Ok((length > 0).then_some((chunk, reader)))
        };
        async move { executor.run(Pool::Download, read).await }
    });
    request.exchange.request.abort_on_shutdown(Body::from_stream(chunks))
}

fn describe_gap(output: OutputState) -> Option<&'static str> {
    match output {
        OutputState::Complete => None,
        OutputState::Truncated => Some("exceeded the node's limit, so its beginning is missing"),
        OutputState::Unreported => Some("has not been reported by its node"),
        OutputState::Dropped => Some("was dropped by retention"),
        OutputState::Lost => Some("was lost to a full disk or a damaged file"),
    }
}

pub(super) async fn upload(
    request: &HistoryRequest<'_>,
    uid: &str,
    body: Body,
) -> ApiResult<Response<Body>> {
    report::reject_dry_run(request)?;
    let id = request
        .get_parameter("attempt")
        .ok_or_else(|| Status::bad_request("the attempt parameter is required"))?;
    let truncated = request.exchange.request.query.is_enabled("truncated");
    let _permit = request.exchange.throttle.open_stream()?;
    let origin = request.history.resolve_origin(request.namespace.unwrap_or_default()).await?;
    let (executor, job) = (&request.history.executor, uid.to_owned());
    let find = move |archive: &Archive| match archive.get_summary(&job) {
        Ok(summary) if summary.origin == origin => archive.find_attempt(&job, &id),
        Ok(_) => Err(Error::Gone(job)),
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    };
    // The announcement may have gone to another server, or to an archive that was then replaced.
    let attempt = wait_for_progress(executor.run(Pool::Read, find)).await??.ok_or_else(|| {
        Status::unavailable("the attempt is not in the history; report it before its output")
    })?;
    report::check_node(request, uid, &attempt.node)?;

    let job = uid.to_owned();
    let create = move |archive: &Archive| archive.create_output(&job, &attempt.id(), truncated);
    let created = wait_for_progress(executor.run(Pool::Upload, create)).await?;
    let mut writer = created.map_err(report::stop_retries)?;
    let mut chunks = request.exchange.request.abort_on_shutdown(body).into_data_stream();
    while let Some(chunk) = wait_for_progress(chunks.next()).await? {
        let chunk = chunk
            .map_err(|error| Status::unavailable(format!("the upload was interrupted: {error}")))?;
        let write = move |_: &Archive| Ok(writer.write_all(&chunk).map(|()| writer)?);
        writer = wait_for_progress(executor.run(Pool::Upload, write)).await??;
    }
    let committed = executor.run(Pool::Upload, move |_| writer.commit()).await;
    committed.map_err(report::stop_retries)?;
    executor.written.notify_one();
    Ok(response::build_json(StatusCode::OK, &Status::ok(200)))
}

async fn wait_for_progress<T>(step: impl Future<Output = T>) -> ApiResult<T> {
    let result = timeout(UPLOAD_IDLE_TIMEOUT, step).await;
    Ok(result.map_err(|_| Status::timeout("the upload is making no progress", None))?)
}
