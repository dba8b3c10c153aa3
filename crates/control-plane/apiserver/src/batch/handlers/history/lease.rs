//! Serves the leases of readers (spec/history.md 6).

use axum::body::Body;
use http::{Response, StatusCode};
use piecework_api::status::Status;
use piecework_history::{Archive, Error, LeaseRequest};

use super::{HistoryRequest, report::reject_dry_run};
use crate::{batch::history::executor::Pool, codec::response, error::ApiResult};

const OUTPUT_DROPPED: &str = "the history had no room to keep all of this output, so `results` \
    cannot show it again, and --resume would run those items again";

pub(super) async fn update(
    request: &HistoryRequest<'_>,
    uid: &str,
    body: Body,
) -> ApiResult<Response<Body>> {
    reject_dry_run(request)?;
    let bytes = request.exchange.throttle.read_body(body).await?;
    let lease: LeaseRequest = serde_json::from_slice(&bytes)
        .map_err(|error| Status::bad_request(format!("invalid lease: {error}")))?;
    let scope = request.resolve_scope().await?;
    let record = match request.history.get_summary(uid).await {
        Ok(summary) => summary.record,
        // The Job may be new, or have been created through another server.
        Err(_) => request.get_record(&scope, uid).await?,
    };
    let is_ending = lease.seconds == 0;
    let uid = uid.to_owned();
    let now = request.exchange.state.storage.real_now();
    let update = move |archive: &Archive| match archive.update_lease(&scope, &uid, &lease, now) {
        // Hide this error from the executor, which would warn that history is missing.
        Err(Error::Unavailable(cause)) => Ok(Err(cause)),
        other => other.map(Ok),
    };
    let executor = &request.history.executor;
    let updated = executor.run(Pool::Download, update).await?;
    updated.map_err(|cause| Status::unavailable(format!("failed to update the lease: {cause}")))?;
    let mut response = response::build_json(StatusCode::OK, &Status::ok(200));
    if is_ending {
        // Retention may have work now.
        executor.written.notify_one();
        if record.dropped.outputs > 0 {
            response::add_warnings(response.headers_mut(), &[OUTPUT_DROPPED.to_owned()]);
        }
    }
    Ok(response)
}
