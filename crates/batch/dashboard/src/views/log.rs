//! Streams the output of an attempt from the history or from its node, in constant memory.
//!
//! A failure in mid-stream aborts the response, so that a partial log never looks complete.

use std::future::ready;

use axum::{
    Router,
    body::Body,
    extract::{Path, Query, State},
    response::{IntoResponse, Response},
    routing::get,
};
use futures::TryStreamExt;
use http::{HeaderValue, header::CONTENT_TYPE};
use piecework_api::pod::{LOG_GAP, LOG_LOSS};
use piecework_batch_api::{
    history::{AttemptEntry, ContainerRole, OutputState},
    items::{batch::BatchSize, has_item_records},
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    history::AttemptFilter,
    output::stream::{self, Chunk, Gap, OutputStream, ReadOptions},
};
use serde::Deserialize;

use super::{
    job_ref::{self, ResolvedJob},
    live_attempts::{AttemptState, ObservedAttempt, sample_pods},
};
use crate::{ApiError, Gateway};

const NOTICE_HEADER: &str = "x-log-notice";
const NOT_STARTED: &str = "The container has not started yet.";
const NEVER_STARTED: &str = "The container never started.";
const SHARED_LOG: &str = "This is the log of the whole batch, including any other items.";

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
        if has_item_records(&job.job) {
            return Ok(open_archived(&job, &entry, query.tail_lines).await?);
        }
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
    let Some((history, record)) = &job.archive else {
        return Ok(build_response(Body::empty(), None));
    };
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
    let options = ReadOptions { tail_lines, ..ReadOptions::default() };
    let output = stream::open_archived(history, record, entry, options).await?;
    Ok(build_response(build_body(output), notice))
}

/// Shows a gap in mid-log as a line. The others are known early enough for [`NOTICE_HEADER`].
fn build_body(output: OutputStream) -> Body {
    Body::from_stream(output.try_filter_map(|chunk| {
        ready(Ok(match chunk {
            Chunk::Data(_, bytes) => Some(bytes),
            Chunk::Gap(Gap::Rotated) => Some(format!("{LOG_GAP}\n").into_bytes()),
            Chunk::Gap(Gap::Lost) => Some(format!("{LOG_LOSS}\n").into_bytes()),
            Chunk::Gap(_) => None,
        }))
    }))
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
    let follow = query.follow && state == AttemptState::Running;
    let options = ReadOptions { follow, tail_lines: query.tail_lines, ..ReadOptions::default() };
    let output = stream::open_live(client, &job.namespace, &attempt, is_previous, options).await?;
    let is_shared =
        BatchSize::from_job(&job.job).is_some() && attempt.container_role == ContainerRole::Main;
    Ok(build_response(build_body(output), is_shared.then_some(SHARED_LOG)))
}
