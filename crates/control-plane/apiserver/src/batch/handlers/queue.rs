//! Serves a summary of waiting and running Jobs (spec/scheduling.md).
//!
//! It is computed here because members may not read each other's Jobs and Pods. Messages that could
//! quote those objects are redacted.
//!
//! The request's selectors are never evaluated, because they would reveal labels and fields.

use std::sync::Arc;

use axum::body::Body;
use http::{Response, StatusCode};
use k8s_openapi::{
    Resource,
    api::{
        batch::v1::Job,
        core::v1::{Event, Namespace, Node, Pod},
    },
};
use piecework_api::{
    kinds::{self, Kind},
    status::Status,
};
use piecework_codec::Codec;
use piecework_explain::queue::{ClusterObjects, QueueView, WaitingJob};

use crate::{
    authz::{self, Attributes, ResourceAttributes},
    batch::queue_index,
    codec::response,
    error::{ApiError, ApiResult},
    handlers::Exchange,
    storage::{Storage, keys, list_options::ListOptions, lookup, object_json::TypeMeta, scan},
};

/// The number of waiting Jobs in the response to a request without `limit`.
const DEFAULT_LISTED_JOBS: i64 = 100;
/// The typical size of a waiting Job in the response.
const LISTED_JOB_BYTES: usize = 256;

pub(crate) async fn serve(exchange: &Exchange<'_>) -> ApiResult<Response<Body>> {
    let storage = &exchange.state.storage;
    let query = &exchange.request.query;
    let limit = usize::try_from(query.parse_integer("limit")?.unwrap_or(DEFAULT_LISTED_JOBS))
        .map_err(|_| Status::bad_request("limit must not be negative"))?;
    let sources = [find_kind::<Job>()?, find_kind::<Pod>()?, find_kind::<Event>()?];
    let stored = [find_kind::<Node>()?, find_kind::<Namespace>()?]
        .map(|kind| storage.store.usage(&keys::build_prefix(kind, None)).in_directory);
    let computed = [queue_index::estimate_bytes(storage), limit.saturating_mul(LISTED_JOB_BYTES)];
    let bytes = stored.into_iter().chain(computed).fold(0, usize::saturating_add);
    exchange.throttle.acquire_list_seat(bytes).await?;

    let with_waiting = query.parse_bool("waiting").unwrap_or(true);
    let namespace = query.get_non_empty("namespace");
    let mut view = build_view(storage, namespace, with_waiting, limit).await?;
    let groups =
        Vec::from_iter(view.waiting.chunk_by_mut(|one, other| one.namespace == other.namespace));
    for jobs in groups {
        if !may_list(exchange, &sources, &jobs[0].namespace).await? {
            jobs.iter_mut().for_each(WaitingJob::redact);
        }
    }
    Ok(response::build_json(StatusCode::OK, &view))
}

async fn build_view(
    storage: &Storage,
    namespace: Option<&str>,
    with_waiting: bool,
    limit: usize,
) -> ApiResult<QueueView> {
    if let Some(name) = namespace {
        lookup::get_object(storage, find_kind::<Namespace>()?, None, name).await?;
    }
    let nodes = list::<Node>(storage).await?;
    let namespaces = list::<Namespace>(storage).await?;
    let index = queue_index::read(storage).await?;
    let placed = index.decode_placed();
    let cluster = ClusterObjects { placed: &placed, nodes: &nodes, namespaces: &namespaces };
    if with_waiting {
        Ok(index.backlog.summarize(&cluster, namespace, limit))
    } else {
        Ok(index.backlog.summarize_holdings(&cluster, namespace))
    }
}

/// Returns whether the caller may list each of `sources` in a namespace.
async fn may_list(exchange: &Exchange<'_>, sources: &[&Kind], namespace: &str) -> ApiResult<bool> {
    let authorizer = &exchange.state.authorizer;
    let caller = &exchange.request.caller;
    for kind in sources {
        let attributes = Attributes::Resource(ResourceAttributes {
            verb: "list".into(),
            group: kind.group.to_string(),
            resource: kind.plural.to_string(),
            namespace: namespace.into(),
            ..ResourceAttributes::default()
        });
        if authz::check_access(authorizer, caller, &attributes).await?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn find_kind<T: Resource>() -> ApiResult<&'static Kind> {
    kinds::by_kind(T::API_VERSION, T::KIND).ok_or(ApiError::PageNotFound)
}

async fn list<T: Codec + Resource + Send + Sync>(storage: &Storage) -> ApiResult<Vec<Arc<T>>> {
    let kind = find_kind::<T>()?;
    let mut objects = Vec::new();
    let mut text = Vec::new();
    scan::visit(storage, kind, None, &ListOptions::default(), &mut |item| {
        text.clear();
        item.write_json(&mut text, TypeMeta::Include)?;
        // The decoder's error could quote another user's object.
        let object = T::from_json(&String::from_utf8_lossy(&text))
            .map_err(|_| Status::internal(format!("failed to decode a stored {}", T::KIND)))?;
        objects.push(Arc::new(object));
        Ok(())
    })
    .await?;
    Ok(objects)
}
