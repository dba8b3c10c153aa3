//! Serves the attempts, failures and statistics of a record.

use axum::body::Body;
use http::{Response, StatusCode};
use piecework_api::status::Status;
use piecework_batch_api::kinds::JOB_RECORD;
use piecework_history::{Archive, AttemptQuery};

use super::HistoryRequest;
use crate::{
    authz::{self, Attributes, ResourceAttributes},
    batch::history::executor::Pool,
    codec::response,
    error::ApiResult,
    request::path::ResourcePath,
};

pub(super) async fn list(
    request: &HistoryRequest<'_>,
    uid: String,
    inline_output: bool,
) -> ApiResult<Response<Body>> {
    if request.get_parameter("format").is_some() {
        return Err(Status::bad_request("format applies only to log?attempt=ID").into());
    }
    let newest_first = match request.get_parameter("order").as_deref() {
        None | Some("index") => false,
        Some("newest") => true,
        Some(_) => return Err(Status::bad_request("order must be index or newest").into()),
    };
    if request.exchange.request.query.is_enabled("synced") {
        // Later reports see that their Pod has failed, and add no success.
        drop(request.history.reports.write().await);
        if request.history.executor.archive.is_shared() {
            let uid = uid.clone();
            request
                .history
                .executor
                .run(Pool::Write, move |archive| archive.advance_fence(&uid))
                .await?;
        }
        request.history.sync().await?;
    }
    let query = AttemptQuery {
        index: request.parse_number("index")?,
        pod: request.get_parameter("pod"),
        container: request.get_parameter("container"),
        failed_only: request.exchange.request.query.is_enabled("failed"),
        newest_first,
        inline_output,
        page: request.parse_page()?,
    };
    let list = move |archive: &Archive| archive.list_attempts(&uid, &query);
    Ok(response::build_json(StatusCode::OK, &request.history.executor.run(Pool::Read, list).await?))
}

pub(super) async fn get(
    request: &HistoryRequest<'_>,
    uid: String,
    id: String,
) -> ApiResult<Response<Body>> {
    let missing = Status::failure(404, "NotFound", format!("attempt {id:?} is not in the history"));
    let find = move |archive: &Archive| archive.find_attempt(&uid, &id);
    let attempt = request.history.executor.run(Pool::Read, find).await?.ok_or(missing)?;
    Ok(response::build_json(StatusCode::OK, &attempt))
}

pub(super) async fn get_statistics(
    request: &HistoryRequest<'_>,
    uid: String,
) -> ApiResult<Response<Body>> {
    let get = move |archive: &Archive| archive.get_statistics(&uid);
    Ok(response::build_json(StatusCode::OK, &request.history.executor.run(Pool::Scan, get).await?))
}

/// Lists failure groups. Their last lines are output, and so need access to `jobrecords/log`.
pub(super) async fn list_failures(
    request: &HistoryRequest<'_>,
    uid: String,
    reference: &str,
) -> ApiResult<Response<Body>> {
    let page = request.parse_page()?;
    let exchange = request.exchange;
    let list = move |archive: &Archive| archive.list_failures(&uid, &page);
    let mut groups = request.history.executor.run(Pool::Scan, list).await?;
    let log = ResourcePath {
        kind: (&JOB_RECORD).into(),
        namespace: request.namespace.map(str::to_owned),
        name: Some(reference.to_owned()),
        subresource: Some("log".to_owned()),
    };
    let read_log = Attributes::Resource(ResourceAttributes::new("get", &log, None));
    let authorizer = &exchange.state.authorizer;
    let caller = &exchange.request.caller;
    let mut warnings = Vec::new();
    if authz::check_access(authorizer, caller, &read_log).await?.is_none() {
        for group in &mut groups.items {
            group.last_lines = Vec::new();
            group.error_line = None;
        }
        warnings.push("output is omitted, because you cannot get jobrecords/log".to_owned());
    }
    let mut response = response::build_json(StatusCode::OK, &groups);
    response::add_warnings(response.headers_mut(), &warnings);
    Ok(response)
}
