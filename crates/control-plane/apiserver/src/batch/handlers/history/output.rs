//! Streams the output of an attempt into and out of the archive.
//!
//! A thread is used for one chunk at a time, so a slow client does not occupy one.

use std::{
    io::{Read, Write},
    time::Duration,
};

use axum::body::{Body, BodyDataStream, Bytes};
use futures::{StreamExt, future::try_join, stream};
use http::{Response, StatusCode};
use piecework_api::status::Status;
use piecework_batch_api::history::{AttemptEntry, OutputState};
use piecework_history::{Archive, Fence};
use piecework_logs::TextReader;
use tokio::time::timeout;

use super::{HistoryRequest, report};
use crate::{
    batch::{handlers::range, history::executor::Pool},
    codec::response,
    error::ApiResult,
    flow_control::long_running,
};

/// How long an upload may make no progress. It has no overall deadline.
pub const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the attempt that starts an upload, in bytes.
const MAX_ATTEMPT_BYTES: usize = 1 << 20;
/// The size of the chunks of a download, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) async fn download(
    request: &HistoryRequest<'_>,
    uid: String,
    id: String,
) -> ApiResult<Response<Body>> {
    let (is_text, content_type) = match request.get_parameter("format").as_deref() {
        None | Some("zstd") => (false, "application/zstd"),
        Some("text") => (true, "text/plain"),
        Some(_) => return Err(Status::bad_request("format must be zstd or text").into()),
    };
    let permit = request.exchange.throttle.open_stream()?;
    let executor = request.history.executor.clone();
    let offset = if is_text { 0 } else { range::parse_offset(request.exchange) };
    let open = move |archive: &Archive| {
        let (attempt, frames) = archive.open_output_from(&uid, &id, offset)?;
        let reader: Box<dyn Read + Send> =
            if is_text { Box::new(TextReader::new(frames)?) } else { Box::new(frames) };
        Ok((attempt, reader))
    };
    let (attempt, reader) = executor.run(Pool::Read, open).await?;
    let gap =
        describe_gap(attempt.output).map(|gap| format!("the output of {} {gap}", attempt.pod));
    if attempt.output != OutputState::Truncated
        && let Some(message) = gap
    {
        return Err(Status::failure(404, "NotFound", message).into());
    }
    let body = stream_body(request, reader);
    let mut response = response::from_body(StatusCode::OK, content_type, body);
    range::mark_partial(&mut response, offset, attempt.output_bytes);
    response::add_warnings(response.headers_mut(), gap.as_slice());
    Ok(long_running::hold_during_response(permit, response))
}

fn stream_body(request: &HistoryRequest<'_>, reader: Box<dyn Read + Send>) -> Body {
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

/// Stores an attempt, which is the first line of the body, together with the output that follows.
pub(super) async fn upload(
    request: &HistoryRequest<'_>,
    uid: &str,
    body: Body,
) -> ApiResult<Response<Body>> {
    report::reject_dry_run(request)?;
    let _permit = request.exchange.throttle.open_stream()?;
    let mut body = request.exchange.request.abort_on_shutdown(body).into_data_stream();
    let (entry, start) = read_attempt(&mut body).await?;
    // Only a caller that may report the attempt gets to use the disk.
    let admitted = wait_for_progress(report::admit(request, uid, vec![entry.clone()])).await??;
    let stored = report::store(request, uid, Vec::new(), admitted.job_name, Fence::default());
    wait_for_progress(stored).await??;

    let executor = &request.history.executor;
    let job = uid.to_owned();
    let create = move |archive: &Archive| archive.create_output(&job);
    let created = wait_for_progress(executor.run(Pool::Upload, create)).await?;
    let mut writer = created.map_err(report::stop_retries)?;
    let mut next = Some(start);
    while let Some(chunk) = next {
        let write = move |_: &Archive| Ok(writer.write_all(&chunk).map(|()| writer)?);
        let writing = async { wait_for_progress(executor.run(Pool::Upload, write)).await? };
        // An agent in this process reads its next chunk only when that is asked for.
        (writer, next) = try_join(writing, read_chunk(&mut body)).await?;
    }
    let writer = executor.run(Pool::Upload, move |_| writer.finish().map(|()| writer)).await?;

    // Check again, because the Pod may have been declared failed during the upload.
    let in_progress = request.history.reports.read().await;
    let mut admitted = report::admit(request, uid, vec![entry]).await?;
    if let Some(mut entry) = admitted.entries.pop() {
        request.history.normalize(&mut entry.attempt);
        let commit = move |_: &Archive| writer.commit_fenced(entry.attempt, admitted.fence);
        executor.run(Pool::Upload, commit).await.map_err(report::stop_retries)?;
    }
    drop(in_progress);
    executor.written.notify_one();
    report::acknowledge(request, uid).await
}

/// Returns the attempt at the start of an upload, and the output that was read with it.
async fn read_attempt(body: &mut BodyDataStream) -> ApiResult<(AttemptEntry, Bytes)> {
    let mut line = Vec::new();
    while line.len() <= MAX_ATTEMPT_BYTES
        && let Some(chunk) = read_chunk(body).await?
    {
        let end = chunk.iter().position(|byte| *byte == b'\n');
        line.extend_from_slice(&chunk[..end.unwrap_or(chunk.len())]);
        if let Some(end) = end {
            let attempt = serde_json::from_slice(&line)
                .map_err(|error| Status::bad_request(format!("invalid attempt: {error}")))?;
            return Ok((AttemptEntry { attempt, inline_output: None }, chunk.slice(end + 1..)));
        }
    }
    Err(Status::bad_request("the body must start with an attempt as one line of JSON").into())
}

async fn read_chunk(body: &mut BodyDataStream) -> ApiResult<Option<Bytes>> {
    let chunk = wait_for_progress(body.next()).await?.transpose();
    Ok(chunk
        .map_err(|error| Status::unavailable(format!("the upload was interrupted: {error}")))?)
}

async fn wait_for_progress<T>(step: impl Future<Output = T>) -> ApiResult<T> {
    let result = timeout(UPLOAD_IDLE_TIMEOUT, step).await;
    Ok(result.map_err(|_| Status::timeout("the upload is making no progress", None))?)
}
