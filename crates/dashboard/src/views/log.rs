//! Streams the output of an attempt from the history or from its node, in constant memory.
//!
//! A failure in mid-stream aborts the response, so that a partial log never looks complete.

use std::io;

use axum::{
    Router,
    body::Body,
    extract::{Path, Query, State},
    response::{IntoResponse, Response},
    routing::get,
};
use futures::{
    AsyncBufReadExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderValue, header::CONTENT_TYPE};
use piecework_api::{
    history::{AttemptEntry, ContainerRole, OutputState},
    items::batch::BatchSize,
};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, append_query},
};
use piecework_jobs::history::AttemptFilter;
use piecework_logs::{TextDecoder, TextOptions};
use serde::Deserialize;

use super::{
    job_ref::{self, ResolvedJob},
    live_attempts::{AttemptState, ObservedAttempt, sample_pods},
};
use crate::{ApiError, Gateway};

const NOTICE_HEADER: &str = "x-log-notice";
const NOT_STARTED: &str = "The container has not started yet.";
const NEVER_STARTED: &str = "The container never started.";
const SHARED_LOG: &str = "This is the log of the whole batch, including its other items.";

/// Returns the route of an attempt's log.
pub fn routes() -> Router<Gateway> {
    Router::new().route("/namespaces/{namespace}/jobs/{job}/log", get(get_log))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LogQuery {
    attempt: String,
    /// The name of the attempt's Pod, because the API cannot select Pods by UID.
    pod: Option<String>,
    #[serde(default)]
    follow: bool,
    tail_lines: Option<usize>,
}

async fn get_log(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
    Query(mut query): Query<LogQuery>,
) -> Result<Response, ApiError> {
    if query.attempt.is_empty() {
        return Err(ApiError::bad_request("the attempt parameter is required"));
    }
    let job = job_ref::resolve(&gateway, &namespace, &reference).await?;
    if let Ok(Some(entry)) = find_archived(&job, &query.attempt).await {
        if matches!(entry.attempt.output, OutputState::Complete | OutputState::Truncated)
            && let Ok(response) = open_archived(&job, &entry, query.tail_lines).await
        {
            return Ok(response);
        }
        query.pod = Some(entry.attempt.pod);
    }
    let client = gateway.api();
    let live_error = match open_live(&client, &job, &query).await {
        Ok(response) => return Ok(response),
        Err(error) => error,
    };
    // The attempt may have been archived, and its Pod removed, in the meantime.
    let entry = find_archived(&job, &query.attempt).await?.ok_or(live_error)?;
    Ok(open_archived(&job, &entry, query.tail_lines).await?)
}

fn build_response(body: Body, notice: Option<&'static str>) -> Response {
    let mut response = ([(CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response();
    if let Some(notice) = notice {
        response.headers_mut().insert(NOTICE_HEADER, HeaderValue::from_static(notice));
    }
    response
}

async fn find_archived(job: &ResolvedJob, id: &str) -> Result<Option<AttemptEntry>, Failure> {
    let Some((history, record)) = &job.archive else { return Ok(None) };
    match history.get_attempt(record, id).await {
        Err(failure) if failure.is_not_found() => Ok(None),
        entry => entry.map(Some),
    }
}

async fn open_archived(
    job: &ResolvedJob,
    entry: &AttemptEntry,
    tail_lines: Option<usize>,
) -> Result<Response, Failure> {
    let mut skipped = 0;
    if let Some(tail) = tail_lines {
        // Reading twice needs no memory for the lines.
        skipped = count_lines(read_text(job, entry).await?).await?.saturating_sub(tail);
    }
    let notice = match entry.attempt.output {
        _ if entry.attempt.started_at.is_none() && entry.attempt.output_bytes == 0 => {
            Some(NEVER_STARTED)
        }
        OutputState::Complete => None,
        OutputState::Truncated => Some("The beginning is missing: it exceeded the node's limit."),
        OutputState::Unreported => Some("The node has not delivered this output."),
        OutputState::Dropped => Some("History retention has dropped this output."),
        OutputState::Lost => Some("This output was lost to a full disk or a damaged file."),
    };
    let text = skip_lines(read_text(job, entry).await?, skipped);
    Ok(build_response(Body::from_stream(text), notice))
}

type TextStream = BoxStream<'static, Result<Vec<u8>, Failure>>;

async fn read_text(job: &ResolvedJob, entry: &AttemptEntry) -> Result<TextStream, Failure> {
    let Some((history, record)) = &job.archive else { return Ok(stream::empty().boxed()) };
    let state =
        (history.open_output(record, entry).await?, TextDecoder::new(TextOptions::default()));
    let text = stream::try_unfold(Some(state), |state| async move {
        let Some((mut output, mut decoder)) = state else { return Ok(None) };
        // A small input can expand to a lot of text without ever waiting for the network.
        tokio::task::yield_now().await;
        Ok(Some(match output.next().await? {
            Some(chunk) => (decoder.decode(chunk), Some((output, decoder))),
            None => (decoder.flush(), None),
        }))
    });
    Ok(text.boxed())
}

async fn count_lines(mut text: TextStream) -> Result<usize, Failure> {
    let (mut lines, mut is_mid_line) = (0, false);
    while let Some(chunk) = text.try_next().await? {
        lines += chunk.iter().filter(|byte| **byte == b'\n').count();
        is_mid_line = chunk.last().map_or(is_mid_line, |last| *last != b'\n');
    }
    Ok(lines + usize::from(is_mid_line))
}

fn skip_lines(text: TextStream, mut remaining: usize) -> TextStream {
    let skip = move |mut chunk: Vec<u8>| {
        let mut start = 0;
        for line in chunk.split_inclusive(|byte| *byte == b'\n').take(remaining) {
            start += line.len();
            remaining -= usize::from(line.ends_with(b"\n"));
        }
        chunk.drain(..start);
        chunk
    };
    text.map_ok(skip).boxed()
}

async fn find_live(
    client: &ApiClient,
    job: &ResolvedJob,
    query: &LogQuery,
) -> Result<ObservedAttempt, ApiError> {
    // An ID is POD_UID.CONTAINER.RESTART[.INDEX].
    let index = query.attempt.split('.').nth(3).and_then(|index| index.parse().ok());
    let pod = query.pod.clone().filter(|name| !name.is_empty());
    let filter = AttemptFilter { index, pod, ..AttemptFilter::default() };
    for fields in ["", "status.phase=Pending", "status.phase=Running", "status.phase=Failed"] {
        let sample = sample_pods(client, job, &filter, fields).await?;
        match sample.attempts.into_iter().find(|live| live.attempt.id() == query.attempt) {
            Some(live) => return Ok(live),
            None if sample.has_more => {}
            None => break,
        }
    }
    Err(ApiError::not_found(format!(
        "attempt {} of Job {} was not found in its Pods or in the history",
        query.attempt, job.name
    )))
}

/// The node marks missing output with a line in the log itself.
async fn open_live(
    client: &ApiClient,
    job: &ResolvedJob,
    query: &LogQuery,
) -> Result<Response, ApiError> {
    let ObservedAttempt { attempt, state, is_previous } = find_live(client, job, query).await?;
    if attempt.started_at.is_none() {
        let notice = if state == AttemptState::Waiting { NOT_STARTED } else { NEVER_STARTED };
        return Ok(build_response(Body::empty(), Some(notice)));
    }
    let path = append_query(
        &format!("/api/v1/namespaces/{}/pods/{}/log", escape(&job.namespace), escape(&attempt.pod)),
        &[
            ("container", &attempt.container),
            ("attempt", &attempt.restart.to_string()),
            ("previous", &is_previous.to_string()),
            ("follow", &(query.follow && state == AttemptState::Running).to_string()),
            ("tailLines", &query.tail_lines.map(|lines| lines.to_string()).unwrap_or_default()),
        ],
    );
    let chunks = stream::try_unfold(client.open_stream(&path).await?, |mut source| async move {
        let chunk = source.fill_buf().await?.to_vec();
        source.consume_unpin(chunk.len());
        Ok::<_, io::Error>((!chunk.is_empty()).then_some((chunk, source)))
    });
    let is_shared =
        BatchSize::from_job(&job.job).is_some() && attempt.container_role == ContainerRole::Main;
    Ok(build_response(Body::from_stream(chunks), is_shared.then_some(SHARED_LOG)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn counts_and_skips_lines_across_chunks() {
        for size in 1..9 {
            let open = || {
                stream::iter(b"ab\n\ncd\ne".chunks(size)).map(|chunk| Ok(chunk.to_vec())).boxed()
            };
            assert_eq!(count_lines(open()).await.unwrap(), 4);
            for (skipped, rest) in [(0, "ab\n\ncd\ne"), (2, "cd\ne"), (3, "e"), (4, "")] {
                assert_eq!(
                    skip_lines(open(), skipped).try_concat().await.unwrap(),
                    rest.as_bytes()
                );
            }
        }
    }
}
