//! Serves the queue to users who may not read the objects behind it (spec/scheduling.md).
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
use piecework_explain::queue::{
    PLACED_PODS, QueueBuilder, QueueView, REJECTION_EVENTS, UNFINISHED_PODS, WaitingJob,
};

use super::Exchange;
use crate::{
    authz::{self, Attributes, ResourceAttributes},
    codec::response,
    error::{ApiError, ApiResult},
    request::query::Query,
    storage::{
        Storage, keys,
        list_options::{self, ListMode},
        lookup,
        object_json::TypeMeta,
        scan,
    },
};

/// The number of waiting Jobs in the response to a request without `limit`.
const DEFAULT_LISTED_JOBS: i64 = 100;

pub(super) async fn serve(exchange: &Exchange<'_>) -> ApiResult<Response<Body>> {
    let (storage, query) = (&exchange.state.storage, &exchange.request.query);
    let limit = usize::try_from(query.parse_integer("limit")?.unwrap_or(DEFAULT_LISTED_JOBS))
        .map_err(|_| Status::bad_request("limit must not be negative"))?;
    let sources = [find_kind::<Job>()?, find_kind::<Pod>()?, find_kind::<Event>()?];
    let sizes =
        sources.map(|kind| storage.store.usage(&keys::build_prefix(kind, None)).in_directory);
    exchange.throttle.acquire_list_seat(sizes.iter().sum::<usize>()).await?;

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
    let mut builder = QueueBuilder::new(limit);
    let fields = if with_waiting { UNFINISHED_PODS } else { PLACED_PODS };
    visit(storage, namespace, fields, |pod: Pod| builder.add_pod(&pod)).await?;
    if with_waiting {
        let add_event = |event: Event| builder.add_event(&event);
        visit(storage, namespace, REJECTION_EVENTS, add_event).await?;
        visit(storage, namespace, "", |job: Job| builder.add_job(&job)).await?;
    }
    if let Some(name) = namespace {
        let fields = format!("{PLACED_PODS},metadata.namespace!={name}");
        visit(storage, None, &fields, |pod: Pod| builder.add_pod(&pod)).await?;
    }
    let (mut nodes, mut namespaces) = (Vec::new(), Vec::new());
    visit(storage, None, "", |node: Node| nodes.push(Arc::new(node))).await?;
    visit(storage, None, "", |object: Namespace| namespaces.push(Arc::new(object))).await?;
    let mut view = builder.finish(&nodes, &namespaces);
    view.namespaces.retain(|usage| namespace.is_none_or(|name| name == usage.name));
    Ok(view)
}

/// Returns whether the caller may list each of `sources` in a namespace.
async fn may_list(exchange: &Exchange<'_>, sources: &[&Kind], namespace: &str) -> ApiResult<bool> {
    let (authorizer, caller) = (&exchange.state.authorizer, &exchange.request.caller);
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

/// Calls `visitor` with each stored object that matches the field selector.
async fn visit<T: Codec + Resource>(
    storage: &Storage,
    namespace: Option<&str>,
    fields: &str,
    mut visitor: impl FnMut(T) + Send,
) -> ApiResult<()> {
    let (kind, mut query, mut text) = (find_kind::<T>()?, Query::parse(None), Vec::new());
    query.prepend("fieldSelector", fields);
    let options = list_options::parse(&query, kind, ListMode::List)?;
    scan::visit(storage, kind, namespace, &options, &mut |item| {
        text.clear();
        item.write_json(&mut text, TypeMeta::Include)?;
        // The decoder's error could quote another user's object.
        let object = T::from_json(&String::from_utf8_lossy(&text))
            .map_err(|_| Status::internal(format!("failed to decode a stored {}", T::KIND)))?;
        visitor(object);
        Ok(())
    })
    .await?;
    Ok(())
}
