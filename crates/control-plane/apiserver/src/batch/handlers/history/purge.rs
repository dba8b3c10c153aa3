//! Erases records.
//!
//! A rerun is never erased before the earlier runs of its sweep. Otherwise the results that it
//! replaced would count again.

use std::collections::BTreeSet;

use axum::body::Body;
use http::{Response, StatusCode};
use piecework_api::status::Status;
use piecework_batch_api::{
    history::{JobOutcome, JobRecord, Page},
    kinds::JOB_RECORD,
};
use piecework_history::{Archive, PageRequest, RecordQuery, Scope};
use piecework_json::json;

use super::{
    HistoryRequest,
    records::{self, RecordSelector},
};
use crate::{
    batch::history::executor::Pool, codec::response, error::ApiResult, handlers::delete_options,
    registry::delete::check_preconditions, storage::deletion::DeleteOptions,
};

const DAMAGED_COPY: &str = "older records may remain in history/damaged in the data directory; \
    delete it, or purge all records of all namespaces as an administrator";
const STILL_ACTIVE: &str = "the Job is still active; cancel or delete it first";
const SUPERSEDES: &str = "it supersedes the results of an earlier run; purge that first, or all \
    runs with `piecework history JOB --purge`";

pub(super) async fn delete(
    request: &HistoryRequest<'_>,
    reference: &str,
    body: Body,
) -> ApiResult<Response<Body>> {
    let options = read_options(request, body).await?;
    let scope = request.resolve_scope().await?;
    let record = request.get_record(&scope, reference).await?;
    if record.outcome == JobOutcome::Active {
        return Err(Status::conflict(&JOB_RECORD, reference, STILL_ACTIVE).into());
    }
    if !list_earlier_runs(request, &scope, &record).await?.is_empty() {
        return Err(Status::conflict(&JOB_RECORD, reference, SUPERSEDES).into());
    }
    purge(request, std::slice::from_ref(&record), &options).await?;
    let status = Status::success(&JOB_RECORD, &record.metadata.name, &record.metadata.uid);
    let warning = describe_damaged_copy(request).await?;
    let mut response = response::build_json(StatusCode::OK, &status);
    response::add_warnings(response.headers_mut(), warning.as_slice());
    Ok(response)
}

/// Erases the matching records that are not active, and returns them.
pub(super) async fn delete_collection(
    request: &HistoryRequest<'_>,
    body: Body,
) -> ApiResult<Response<Body>> {
    let options = read_options(request, body).await?;
    let selector = RecordSelector::parse(request)?;
    let scope = request.resolve_scope().await?;
    let mut purged = Page::<JobRecord>::default();
    let mut warnings = Vec::new();
    let mut page = request.parse_page()?;
    let mut reruns = Vec::new();
    loop {
        let Page { metadata, items } = selector.list(request, &scope, page.clone()).await?;
        let (active, ended): (Vec<_>, Vec<_>) =
            items.into_iter().partition(|record| record.outcome == JobOutcome::Active);
        for record in active {
            warnings.push(format!("{} was not purged: {STILL_ACTIVE}", record.metadata.name));
        }
        let (originals, later): (Vec<_>, Vec<_>) =
            ended.into_iter().partition(|record| record.rerun_of.is_none());
        purge(request, &originals, &options).await?;
        purged.items.extend(originals);
        reruns.extend(later);
        if page.limit > 0 || metadata.continue_token.is_none() {
            purged.metadata = metadata;
            break;
        }
        page = PageRequest { limit: 0, continue_token: metadata.continue_token };
    }
    let selected = purged.items.iter().chain(&reruns).map(|record| record.metadata.uid.clone());
    let selected: BTreeSet<_> = selected.collect();
    let mut free = Vec::new();
    for record in reruns {
        if list_earlier_runs(request, &scope, &record).await?.is_subset(&selected) {
            free.push(record);
        } else {
            warnings.push(format!("{} was not purged: {SUPERSEDES}", record.metadata.name));
        }
    }
    purge(request, &free, &options).await?;
    purged.items.extend(free);
    if selector.selects_by_name_only() && !options.dry_run {
        // The damaged copy can hold any record, so only a purge of all of them erases it.
        let is_everything = scope.namespace.is_none()
            && scope.local
            && selector.fields.name().is_none()
            && purged.metadata.continue_token.is_none();
        let erase = move |archive: &Archive| {
            if is_everything {
                archive.purge_damaged_copy()?;
            }
            if selector.fields.name().is_none() {
                archive.purge_undecodable(&scope)?;
            }
            archive.purge_dropped(&scope, selector.fields.name())
        };
        request.history.executor.run(Pool::Maintenance, erase).await?;
    }
    warnings.extend(describe_damaged_copy(request).await?);
    records::render_list(request, &purged, warnings)
}

/// Returns the UIDs of the records that precede `record` in its sweep.
async fn list_earlier_runs(
    request: &HistoryRequest<'_>,
    scope: &Scope,
    record: &JobRecord,
) -> ApiResult<BTreeSet<String>> {
    let Some(original) = record.rerun_of.clone() else { return Ok(BTreeSet::new()) };
    let read_number = |record: &JobRecord| record.sweep.as_ref().map_or(0, |sweep| sweep.number);
    let number = read_number(record);
    let scope = Scope { namespace: Some(record.metadata.namespace.clone()), ..scope.clone() };
    let list = move |archive: &Archive| {
        let first = archive.find_record(&scope, &original)?;
        let query = RecordQuery { rerun_of: Some(original), ..RecordQuery::default() };
        let reruns = archive.list_records(&scope, &query, |other| read_number(other) < number)?;
        Ok(first.into_iter().chain(reruns.items).map(|other| other.metadata.uid).collect())
    };
    request.history.executor.run(Pool::Read, list).await
}

async fn describe_damaged_copy(request: &HistoryRequest<'_>) -> ApiResult<Option<String>> {
    let check = |archive: &Archive| Ok(archive.has_damaged_copy().then(|| DAMAGED_COPY.to_owned()));
    request.history.executor.run(Pool::Read, check).await
}

async fn read_options(request: &HistoryRequest<'_>, body: Body) -> ApiResult<DeleteOptions> {
    let bytes = request.exchange.throttle.read_body(body).await?;
    let head = request.exchange.request;
    delete_options::parse(&head.headers, &head.query, &bytes)
}

async fn purge(
    request: &HistoryRequest<'_>,
    records: &[JobRecord],
    options: &DeleteOptions,
) -> ApiResult<()> {
    let mut uids = Vec::new();
    for JobRecord { metadata, .. } in records {
        let object = json!({"metadata": {"uid": metadata.uid}});
        check_preconditions(&JOB_RECORD, &metadata.name, options, &object)?;
        uids.push(metadata.uid.clone());
    }
    if options.dry_run || uids.is_empty() {
        return Ok(());
    }
    request.history.executor.run(Pool::Maintenance, move |archive| archive.purge(&uids)).await
}
