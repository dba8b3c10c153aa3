//! Serves `jobrecords` and `usage` from the history archive (spec/history.md 3).

mod attempts;
mod items;
mod lease;
mod output;
mod parameters;
mod purge;
mod records;
mod report;
mod usage;

use std::sync::Arc;

use axum::body::Body;
use http::Response;
use jiff::Timestamp;
use piecework_api::status::{Cause, Status};
use piecework_batch_api::{
    history::JobRecord,
    kinds::{JOB_RECORD, STORAGE, USAGE},
    usage::storage::StorageKind,
};
use piecework_history::{PageRequest, Scope};

use crate::{
    batch::history::{History, executor::Pool},
    codec::response,
    error::ApiResult,
    handlers::Exchange,
    request::{path::ResourcePath, verb::Verb},
};

/// An authorized request to a server that keeps history.
struct HistoryRequest<'a> {
    exchange: &'a Exchange<'a>,
    history: &'a Arc<History>,
    namespace: Option<&'a str>,
}

pub(crate) async fn route(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    verb: Verb,
    body: Body,
) -> ApiResult<Response<Body>> {
    let Some(history) = exchange.state.registry.history.get() else {
        return Err(Status::failure(404, "NotFound", "this server keeps no history").into());
    };
    parameters::reject_unknown(path, &exchange.request.query)?;
    let request = &HistoryRequest { exchange, history, namespace: path.namespace.as_deref() };
    if std::ptr::eq(&*path.kind, &STORAGE) && verb == Verb::List {
        return usage::report_storage(request).await;
    }
    let is_purge = matches!(verb, Verb::Delete | Verb::DeleteCollection);
    let result = dispatch(request, path, verb, body).await;
    if is_purge
        && result.is_ok()
        && let Some(content) = exchange.state.registry.admission.content.get()
    {
        content.request_collection(request.namespace).await;
    }
    result
}

async fn dispatch(
    request: &HistoryRequest<'_>,
    path: &ResourcePath,
    verb: Verb,
    body: Body,
) -> ApiResult<Response<Body>> {
    if std::ptr::eq(&*path.kind, &USAGE) || std::ptr::eq(&*path.kind, &STORAGE) {
        return match verb {
            Verb::List => usage::report(request).await,
            _ => Err(Status::method_not_allowed(verb.name(), &path.kind).into()),
        };
    }
    match (verb, path.name.as_deref(), path.subresource.as_deref()) {
        (Verb::List, ..) => records::list(request).await,
        (Verb::Get, Some(reference), Some("items")) => items::get(request, reference).await,
        (Verb::Get, Some(reference), subresource) => get(request, reference, subresource).await,
        (Verb::Delete, Some(reference), None) => purge::delete(request, reference, body).await,
        (Verb::Update, Some(uid), Some("lease")) => lease::update(request, uid, body).await,
        (Verb::DeleteCollection, ..) => purge::delete_collection(request, body).await,
        (Verb::Create, Some(uid), Some("attempts")) => report::create(request, uid, body).await,
        (Verb::Update, Some(uid), Some("log")) => output::upload(request, uid, body).await,
        _ => Err(Status::method_not_allowed(verb.name(), &path.kind).into()),
    }
}

async fn get(
    request: &HistoryRequest<'_>,
    reference: &str,
    subresource: Option<&str>,
) -> ApiResult<Response<Body>> {
    request.exchange.throttle.acquire_read_seat().await?;
    let record = request.get_record(&request.resolve_scope().await?, reference).await?;
    let uid = record.metadata.uid.clone();
    let mut response = match (subresource, request.get_parameter("attempt")) {
        (None, _) => records::render_record(request, &record)?,
        (Some("log"), Some(attempt)) => output::download(request, uid, attempt).await?,
        (Some("attempts"), Some(attempt)) => attempts::get(request, uid, attempt).await?,
        (Some("statistics"), _) => attempts::get_statistics(request, uid).await?,
        (Some("failures"), _) => attempts::list_failures(request, uid, reference).await?,
        (Some("inputs"), _) => records::get_input(request, uid).await?,
        (Some("log"), None) => attempts::list(request, uid, true).await?,
        (Some(_), _) => attempts::list(request, uid, false).await?,
    };
    let executor = &request.history.executor;
    let created = record.metadata.creation_timestamp;
    let uid = record.metadata.uid.clone();
    let (loss, skipped) = executor
        .run(Pool::Read, move |archive| {
            Ok((archive.loss_notice(created), archive.skip_notice(&Scope::ALL, Some(&uid))))
        })
        .await?;
    response::add_warnings(response.headers_mut(), skipped.as_slice());
    response::add_warnings(response.headers_mut(), loss.as_slice());
    // The readers of results see for themselves whether one is missing, but nothing shows that a
    // list of attempts lacks some.
    let is_list = request.get_parameter("attempt").is_none();
    if is_list && matches!(subresource, Some("attempts" | "log" | "failures")) {
        let warning = record.describe_abandonment().or_else(|| executor.describe_failure(created));
        response::add_warnings(response.headers_mut(), warning.as_slice());
    }
    Ok(response)
}

impl HistoryRequest<'_> {
    fn get_parameter(&self, name: &str) -> Option<String> {
        self.exchange.request.query.get_non_empty(name).map(str::to_owned)
    }

    fn parse_number(&self, name: &str) -> ApiResult<Option<u32>> {
        let number = self.get_parameter(name).map(|text| text.parse()).transpose();
        Ok(number.map_err(|_| Status::bad_request(format!("{name} must be a whole number")))?)
    }

    /// Says what to delete if the namespace is a member's, and has no room for results. Pods do not
    /// count, because the results come from there.
    async fn describe_full_budget(&self) -> ApiResult<Option<String>> {
        let content = self.exchange.state.registry.admission.content.get();
        let Some((content, namespace)) = content.zip(self.namespace) else { return Ok(None) };
        let member = content.find_member(namespace).await?.map(|found| found.select_budget(None));
        let full = member.filter(|found| found.sum_without(StorageKind::Pods) > found.budget_bytes);
        Ok(full.map(|member| member.describe()))
    }

    fn parse_page(&self) -> ApiResult<PageRequest> {
        let limit = self.parse_number("limit")?.unwrap_or_default() as usize;
        Ok(PageRequest { limit, continue_token: self.get_parameter("continue") })
    }

    async fn resolve_scope(&self) -> ApiResult<Scope> {
        self.history.resolve_scope(&self.exchange.request.caller, self.namespace).await
    }

    /// Returns a record, or fails with a 404 that says why it may be missing. Fails with 503 if it
    /// may still be written.
    async fn get_record(&self, scope: &Scope, reference: &str) -> ApiResult<JobRecord> {
        // Read before the archive, because the recording can finish during the lookup.
        let was_behind = self.history.executor.is_behind();
        let namespace = self.namespace.unwrap_or_default();
        // The archive could otherwise answer with an earlier Job of the same name.
        let was_deferred = self.history.backlog.contains_job(namespace, reference);
        let record = self.history.find_record(scope, reference).await?;
        let is_current = |record: &JobRecord| {
            !was_deferred
                || record.deleted_at.is_none()
                || self.history.backlog.affects(&record.metadata.uid)
        };
        if let Some(record) = record.filter(is_current) {
            return Ok(record);
        }
        if was_behind || was_deferred {
            let message =
                format!("Job {reference} may not have reached the history yet; try again");
            return Err(Status::unavailable(message).into());
        }
        let mut status = Status::not_found(&JOB_RECORD, reference);
        let failure = self.history.executor.describe_failure(Timestamp::MIN);
        for gap in self.describe_gaps(scope, Some(reference)).await?.into_iter().chain(failure) {
            status.message = format!("{}; {gap}", status.message);
            status = status.with_cause(Cause::new("HistoryGap", gap));
        }
        Err(status.into())
    }

    /// Returns the reasons why records, or those with a given name or UID, may be missing.
    async fn describe_gaps(
        &self,
        scope: &Scope,
        reference: Option<&str>,
    ) -> ApiResult<Vec<String>> {
        let scope = scope.clone();
        let reference = reference.map(str::to_owned);
        let executor = &self.history.executor;
        let (dropped, skipped, damage, loss) = executor
            .run(Pool::Read, move |archive| {
                let dropped = archive.list_dropped(&scope, reference.as_deref())?;
                let skipped = archive.skip_notice(&scope, reference.as_deref());
                Ok((dropped, skipped, archive.damage_notice(), archive.loss_notice(Timestamp::MIN)))
            })
            .await?;
        let dropped = (dropped.count > 0).then(|| {
            let plural = if dropped.count == 1 { "" } else { "s" };
            format!(
                "retention has dropped {} record{plural} (most recently {}); raise \
                 --history-max-age or --history-max-size to keep more",
                dropped.count,
                dropped.names.join(", ")
            )
        });
        Ok([dropped, skipped, damage, loss].into_iter().flatten().collect())
    }
}
