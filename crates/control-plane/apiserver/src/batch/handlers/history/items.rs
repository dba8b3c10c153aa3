//! Lists and watches the items of a record (spec/history.md 3).
//!
//! A watch is a series of requests, so a slow reader holds nothing here. Rows are sent only
//! once they are durable: a reader must not print a result that a power failure can take back.

use std::time::Duration;

use axum::body::Body;
use http::{Response, StatusCode};
use jiff::Timestamp;
use piecework_api::status::Status;
use piecework_batch_api::{
    history::{JobOutcome, Page, PageMetadata},
    items::{ItemChanges, ItemIndexes, ItemRules},
};
use piecework_codec::from_value;
use piecework_history::{Archive, Cursor};
use tokio::time::timeout;

use super::HistoryRequest;
use crate::{
    batch::history::executor::Pool, codec::response, error::ApiResult,
    request::shutdown::wait_for_shutdown,
};

/// How long a watch waits for a change.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same if there can be other servers, whose changes wake no watch.
const SHARED_WAIT_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn get(
    request: &HistoryRequest<'_>,
    reference: &str,
) -> ApiResult<Response<Body>> {
    let response = match (request.get_parameter("indexes"), request.get_parameter("after")) {
        (Some(indexes), None) => list(request, reference, &indexes).await?,
        (None, None) if request.exchange.request.query.is_enabled("summary") => {
            summarize(request, reference).await?
        }
        (None, after) => watch(request, reference, &after.unwrap_or_default()).await?,
        _ => return Err(Status::bad_request("indexes cannot be combined with after").into()),
    };
    request.history.sync().await?;
    Ok(response)
}

async fn list(
    request: &HistoryRequest<'_>,
    reference: &str,
    indexes: &str,
) -> ApiResult<Response<Body>> {
    let indexes = ItemIndexes::parse(indexes)
        .map_err(|error| Status::bad_request(format!("invalid indexes: {error}")))?;
    request.exchange.throttle.acquire_read_seat().await?;
    let (uid, rules) = read_rules(request, reference).await?;
    let list = move |archive: &Archive| archive.list_items(&uid, &rules, &indexes);
    let items = request.history.executor.run(Pool::Download, list).await?;
    // A write that failed matters to this reader only if a result is missing.
    let is_missing = items.iter().any(|row| row.unrecorded > 0);
    let cause = request.history.executor.describe_failure(Timestamp::MIN).filter(|_| is_missing);
    let page = Page { metadata: PageMetadata::default(), items };
    let mut response = response::build_json(StatusCode::OK, &page);
    response::add_warnings(response.headers_mut(), cause.as_slice());
    Ok(response)
}

async fn summarize(request: &HistoryRequest<'_>, reference: &str) -> ApiResult<Response<Body>> {
    request.exchange.throttle.acquire_read_seat().await?;
    let (uid, _) = read_rules(request, reference).await?;
    let has_files = request.exchange.request.query.is_enabled("files");
    let summarize = move |archive: &Archive| archive.summarize_items(&uid, has_files);
    let summary = request.history.executor.run(Pool::Download, summarize).await?;
    Ok(response::build_json(StatusCode::OK, &summary))
}

async fn watch(
    request: &HistoryRequest<'_>,
    reference: &str,
    after: &str,
) -> ApiResult<Response<Body>> {
    let _permit = request.exchange.throttle.open_stream()?;
    let mut announcements = request.history.item_changes.subscribe();
    let (cursor, known_decided) = parse_cursor(after).unwrap_or_default();
    let mut may_wait = request.exchange.request.query.is_enabled("wait");
    loop {
        let (uid, rules) = read_rules(request, reference).await?;
        let decided = rules.list_decided();
        let has_ended = !rules.is_active;
        let list = {
            let uid = uid.clone();
            let cursor = cursor.clone();
            move |archive: &Archive| archive.list_changed_items(&uid, &rules, &cursor)
        };
        let (items, next, has_more) = request.history.executor.run(Pool::Download, list).await?;
        let has_news = !items.is_empty() || has_more || has_ended || decided.len() != known_decided;
        if has_news || !std::mem::take(&mut may_wait) {
            let cursor = format!("{}.{}.{}", next.archive, next.seq, decided.len());
            let decided = decided.to_string();
            let changes =
                ItemChanges { items, cursor, has_more, decided, has_ended, running: Vec::new() };
            return Ok(response::build_json(StatusCode::OK, &changes));
        }
        let is_shared = request.history.executor.archive.is_shared();
        let limit = if is_shared { SHARED_WAIT_TIMEOUT } else { WAIT_TIMEOUT };
        let changed = async { while announcements.recv().await.is_ok_and(|other| other != uid) {} };
        let mut stop = request.exchange.request.stop.clone();
        tokio::select! {
            biased;
            () = wait_for_shutdown(&mut stop) => {}
            _ = timeout(limit, changed) => {}
        }
    }
}

/// Returns the position in an archive, and the number of items that were decided then.
fn parse_cursor(text: &str) -> Option<(Cursor, u32)> {
    let mut parts = text.split('.');
    let cursor = Cursor { archive: parts.next()?.to_owned(), seq: parts.next()?.parse().ok()? };
    Some((cursor, parts.next()?.parse().ok()?))
}

/// Returns the Job's UID and the rules of its current status.
async fn read_rules(
    request: &HistoryRequest<'_>,
    reference: &str,
) -> ApiResult<(String, ItemRules)> {
    let scope = request.resolve_scope().await?;
    let (uid, job, is_active) = match request.history.find_live_job(&scope, reference).await? {
        Some((job, is_active)) => (reference.to_owned(), from_value(&job), is_active),
        None => {
            let record = request.get_record(&scope, reference).await?;
            (record.metadata.uid, from_value(&record.job), record.outcome == JobOutcome::Active)
        }
    };
    let job = job.map_err(|error| {
        Status::failure(404, "NotFound", format!("Job {reference} has no valid manifest: {error}"))
    })?;
    Ok((uid, ItemRules::new(job, is_active)))
}
