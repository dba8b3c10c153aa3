//! Serves `usage` (spec/usage.md 3).

use axum::body::Body;
use http::{Response, StatusCode};
use jiff::Timestamp;
use piecework_api::status::Status;

use super::HistoryRequest;
use crate::{codec::response, error::ApiResult, history::executor::Pool, identity::is_superuser};

pub(super) async fn report(request: &HistoryRequest<'_>) -> ApiResult<Response<Body>> {
    let since = request.get_parameter("since").map(|text| text.parse::<Timestamp>()).transpose();
    let since = since
        .map_err(|_| Status::bad_request("since must be a time such as 2026-01-01T00:00:00Z"))?
        .unwrap_or_default();
    request.exchange.throttle.acquire_read_seat().await?;
    let with_local = is_superuser(&request.exchange.request.caller);
    let report = request.history.report_usage(since, with_local).await?;
    let mut response = response::build_json(StatusCode::OK, &report);
    let executor = &request.history.executor;
    let loss = executor.run(Pool::Read, move |archive| Ok(archive.loss_notice(since))).await?;
    let warning = loss.or_else(|| executor.describe_failure(since));
    response::add_warnings(response.headers_mut(), warning.as_slice());
    Ok(response)
}
