//! The shares, waiting Jobs and devices that `piecework queue` prints.

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    routing::get,
};
use piecework_client::untyped::{ApiClient, append_query};
use piecework_explain::queue::QueueView;
use piecework_jobs::queue::read_queue;
use serde::Deserialize;

use super::{
    cache::{build_path, list_permitted},
    warnings::Warnings,
};
use crate::{ApiError, Gateway, Mode};

const MAX_WAITING_JOBS: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
struct QueueQuery {
    namespace: String,
}

/// Returns the route of the page.
pub fn routes() -> Router<Gateway> {
    Router::new().route("/queue", get(get_queue))
}

async fn get_queue(
    State(gateway): State<Gateway>,
    query: Result<Query<QueueQuery>, QueryRejection>,
) -> Result<Json<QueueView>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    if gateway.mode == Mode::History {
        let notes = vec!["No server is running, so there is no queue.".into()];
        return Ok(Json(QueueView { notes, ..QueueView::default() }));
    }
    let (client, mut warnings) = (gateway.api(), Warnings::default());
    let check = |namespace| check_access(&client, namespace);
    let ((), namespace) =
        list_permitted(&query.namespace, &gateway.default_namespace, &mut warnings, check).await?;

    let namespace = namespace.map(str::to_owned);
    let read = gateway.caches.queues.start(namespace.clone().unwrap_or_default(), async move {
        Ok(read_queue(&client, namespace.as_deref(), MAX_WAITING_JOBS).await?)
    });
    let mut view = QueueView::clone(&*read.wait().await?);
    view.notes = [warnings.0, view.notes].concat();
    Ok(Json(view))
}

/// Runs for every request, so that a reused view hides neither an outage nor a revoked role.
async fn check_access(client: &ApiClient, namespace: Option<&str>) -> Result<(), ApiError> {
    for (prefix, resource) in [("/apis/batch/v1", "jobs"), ("/api/v1", "pods")] {
        let path = build_path(prefix, namespace, resource);
        client.get(&append_query(&path, &[("limit", "1")])).await?;
    }
    Ok(())
}
