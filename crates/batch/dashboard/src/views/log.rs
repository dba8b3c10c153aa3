//! Streams the output of an attempt in constant memory.
//!
//! A failure in mid-stream aborts the response, so that a partial log never looks complete.

use std::{future::ready, io};

use axum::{
    body::Body,
    extract::{Path, Query, State},
    response::{IntoResponse, Response},
};
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, StatusCode, header::CONTENT_TYPE};
use piecework_api::pod::{LOG_GAP, LOG_LOSS};
use piecework_batch_api::history::AttemptEntry;
use piecework_client::untyped::ApiClient;
use piecework_jobs::{
    history::AttemptFilter,
    results::source::{Chunk, Gap, JobSource, Output, ReadOptions, Stage, count_lines, skip_lines},
};
use serde::Deserialize;

use super::{
    job_ref::{self, ResolvedJob},
    live_attempts::{AttemptState, ObservedAttempt, sample_pods},
};
use crate::{ApiError, Gateway};

const NOTICE_HEADER: &str = "x-log-notice";
const SKIPPED_HEADER: &str = "x-log-skipped-lines";
const NOT_STARTED: &str = "The container has not started yet.";
const NEVER_STARTED: &str = "The container never started.";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LogQuery {
    attempt: String,
    /// The UID of the attempt's run. The default is the newest.
    run: Option<String>,
    /// The name of the attempt's Pod, because the API cannot select Pods by UID.
    pod: Option<String>,
    #[serde(default)]
    follow: bool,
    tail_lines: Option<usize>,
}

pub(super) async fn get_log(
    State(gateway): State<Gateway>,
    Path(target): Path<(String, String)>,
    Query(query): Query<LogQuery>,
) -> Result<Response, ApiError> {
    if query.attempt.is_empty() {
        return Err(ApiError::bad_request("the attempt parameter is required"));
    }
    let job = job_ref::resolve(&gateway, target, query.run.clone()).await?;
    let source = job.open_source().await?;
    let options = ReadOptions { merges_streams: true, ..ReadOptions::default() };
    let (entry, stage) = match find_finished(&source, &query).await? {
        Some(entry) => (entry, Stage::Finished),
        None => match find_live(&job, &query).await {
            Ok(ObservedAttempt { state: AttemptState::Waiting, .. }) => {
                return Ok(build_response(Body::empty(), Some(NOT_STARTED)));
            }
            Ok(live) => (live.attempt.into(), Stage::Running),
            // The attempt may have been recorded, and its Pod removed, in the meantime.
            Err(error) => (find_finished(&source, &query).await?.ok_or(error)?, Stage::Finished),
        },
    };
    if entry.attempt.started_at.is_none() && entry.attempt.output_bytes == 0 {
        return Ok(build_response(Body::empty(), Some(NEVER_STARTED)));
    }
    let is_running = matches!(stage, Stage::Running);
    let follows = query.follow && is_running && entry.attempt.exit_code.is_none();
    let read = || {
        let stage = if is_running { Stage::Running } else { Stage::Finished };
        source.read_output(entry.clone(), stage, options)
    };
    // The source could skip these lines itself, but the page numbers the rest.
    let skipped = match query.tail_lines {
        Some(tail) => count_lines(read()).await.saturating_sub(tail),
        None => 0,
    };
    let output = if follows { source.follow_output(entry.attempt, options) } else { read() };
    let mut response =
        respond(&job.sweep.reader.client, skip_lines(output, skipped), !follows).await?;
    response.headers_mut().insert(SKIPPED_HEADER, skipped.into());
    Ok(response)
}

impl LogQuery {
    /// An ID is POD_UID.CONTAINER.RESTART[.INDEX].
    fn find_index(&self) -> Option<u32> {
        self.attempt.split('.').nth(3)?.parse().ok()
    }
}

async fn find_finished(
    source: &JobSource,
    query: &LogQuery,
) -> Result<Option<AttemptEntry>, ApiError> {
    let rows = source.list_rows(&[query.find_index().unwrap_or(0)]).await?;
    Ok(rows.into_iter().flat_map(|row| row.attempts).find(|one| one.attempt.id() == query.attempt))
}

/// With `checks_start`, a gap at the start becomes a notice or an error. That delays the response
/// until the first chunk, which a followed log may not have for a long time.
async fn respond(
    client: &ApiClient,
    mut output: Output,
    checks_start: bool,
) -> Result<Response, ApiError> {
    let first = if checks_start { output.next().await } else { None };
    let notice = match first {
        Some(Chunk::Gap(gap)) if gap.is_failure() => {
            return Err(ApiError::new(
                StatusCode::BAD_GATEWAY,
                "Unreachable",
                client.warnings().join("; "),
            ));
        }
        Some(Chunk::Gap(Gap::Truncated)) => {
            Some("The beginning is missing: it exceeded the node's limit.")
        }
        Some(Chunk::Gap(Gap::Unreported)) => Some("The node has not delivered this output."),
        Some(Chunk::Gap(Gap::Dropped)) => Some("History retention has dropped this output."),
        Some(Chunk::Gap(Gap::Lost)) => {
            Some("This output was lost to a full disk or a damaged file.")
        }
        _ => None,
    };
    let pieces = stream::iter(first).chain(output).map(|chunk| match chunk {
        Chunk::Data(_, bytes) => Ok(bytes),
        Chunk::Gap(Gap::Rotated) => Ok(format!("{LOG_GAP}\n").into_bytes()),
        Chunk::Gap(Gap::Lost) => Ok(format!("{LOG_LOSS}\n").into_bytes()),
        Chunk::Gap(Gap::Truncated | Gap::Unreported | Gap::Dropped) => Ok(Vec::new()),
        Chunk::Gap(gap) => Err(io::Error::other(format!("the output {}", gap.describe()))),
    });
    let body = Body::from_stream(pieces.try_filter(|bytes| ready(!bytes.is_empty())));
    Ok(build_response(body, notice))
}

fn build_response(body: Body, notice: Option<&'static str>) -> Response {
    let mut response = ([(CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response();
    if let Some(notice) = notice {
        response.headers_mut().insert(NOTICE_HEADER, HeaderValue::from_static(notice));
    }
    response
}

async fn find_live(job: &ResolvedJob, query: &LogQuery) -> Result<ObservedAttempt, ApiError> {
    let pod = query.pod.clone().filter(|name| !name.is_empty());
    let filter = AttemptFilter { index: query.find_index(), pod, ..AttemptFilter::default() };
    for fields in ["", "status.phase=Pending", "status.phase=Running", "status.phase=Failed"] {
        let sample = sample_pods(job, &filter, fields).await?;
        match sample.attempts.into_iter().find(|live| live.attempt.id() == query.attempt) {
            Some(live) => return Ok(live),
            None if sample.has_more => {}
            None => break,
        }
    }
    Err(ApiError::not_found(format!(
        "attempt {} of Job {} was not found in its Pods or in the history",
        query.attempt,
        job.sweep.name()
    )))
}
