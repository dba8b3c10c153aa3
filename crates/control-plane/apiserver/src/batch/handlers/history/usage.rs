//! Serves `usage` and `storage` (spec/usage.md 3).

use axum::body::Body;
use http::{Response, StatusCode};
use jiff::Timestamp;
use piecework_api::status::Status;

use super::HistoryRequest;
use crate::{
    batch::history::executor::Pool, codec::response, error::ApiResult, identity::is_superuser,
};

pub(super) async fn report(request: &HistoryRequest<'_>) -> ApiResult<Response<Body>> {
    let parse_time = |name: &str| {
        let time = request.get_parameter(name).map(|text| text.parse::<Timestamp>()).transpose();
        let message = format!("{name} must be a time such as 2026-01-01T00:00:00Z");
        time.map_err(|_| Status::bad_request(message))
    };
    let since = parse_time("since")?.unwrap_or_default();
    let until = parse_time("until")?.unwrap_or(Timestamp::MAX);
    request.exchange.throttle.acquire_read_seat().await?;
    let with_local = is_superuser(&request.exchange.request.caller);
    let report = request.history.report_usage(since, until, with_local).await?;
    let mut response = response::build_json(StatusCode::OK, &report);
    let executor = &request.history.executor;
    let loss = executor.run(Pool::Read, move |archive| Ok(archive.loss_notice(since))).await?;
    let warning = loss.or_else(|| executor.describe_failure(since));
    response::add_warnings(response.headers_mut(), warning.as_slice());
    Ok(response)
}

pub(super) async fn report_storage(request: &HistoryRequest<'_>) -> ApiResult<Response<Body>> {
    let report = match request.exchange.state.registry.admission.content.get() {
        Some(content) => content.report_storage().await,
        None => Default::default(),
    };
    Ok(response::build_json(StatusCode::OK, &*report))
}
