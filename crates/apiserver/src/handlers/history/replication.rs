//! Serves `/replication/…`, from which other servers copy the archive (ADR 0044).
//!
//! It exposes all namespaces, so it requires `system:masters` and cannot be granted by RBAC.

use axum::body::Body;
use http::{Response, StatusCode};
use piecework_api::{history::OutputState, status::Status};
use piecework_history::{Archive, Cursor};

use super::{HistoryRequest, output};
use crate::{
    codec::response,
    error::{ApiError, ApiResult},
    handlers::Exchange,
    history::{build_gone_error, executor::Pool},
    identity::is_superuser,
};

pub(crate) async fn serve(exchange: &Exchange<'_>, endpoint: &str) -> ApiResult<Response<Body>> {
    let caller = &exchange.request.caller;
    if !is_superuser(caller) {
        return Err(Status::forbidden_path(&caller.user, "get", "/replication").into());
    }
    let history = exchange.state.registry.history.get().ok_or(ApiError::PageNotFound)?;
    let replication = history.replication.get().ok_or(ApiError::PageNotFound)?;
    let request = HistoryRequest { exchange, history, namespace: None };
    let parameter = |name| request.get_parameter(name).unwrap_or_default();
    if parameter("server") != replication.options.server_id {
        return Err(Status::failure(421, "MisdirectedRequest", "this is a different server").into());
    }
    match endpoint {
        "changes" => {
            history.flush_charges().await;
            let seq = exchange.request.query.parse_integer("after")?.unwrap_or_default();
            let cursor = Cursor { archive: parameter("archive"), seq };
            let read = move |archive: &Archive| {
                Ok(response::build_json(StatusCode::OK, &archive.read_changes(&cursor)?))
            };
            history.executor.run(Pool::Read, read).await
        }
        "output" => {
            let (job, id) = (parameter("job"), parameter("attempt"));
            let open = move |archive: &Archive| archive.open_output(&job, &id);
            let (attempt, reader) = history.executor.run(Pool::Read, open).await?;
            let (code, body) = match attempt.output {
                OutputState::Complete | OutputState::Truncated => {
                    (StatusCode::OK, output::stream_body(&request, reader))
                }
                OutputState::Lost => (StatusCode::NO_CONTENT, Body::empty()),
                OutputState::Dropped | OutputState::Unreported => {
                    return Err(build_gone_error("the output is not in the history".to_owned()));
                }
            };
            Ok(response::from_body(code, "application/zstd", body))
        }
        "pull" => Ok(response::build_json(StatusCode::OK, &history.pull_from_peers().await)),
        _ => Err(ApiError::PageNotFound),
    }
}
