//! DELETE of an object or a collection (spec/api.md 4.5, 6.6).

use axum::body::Body;
use futures::future::join_all;
use http::{Response, StatusCode};
use piecework_api::{meta, status::Status};

use super::{Exchange, delete_options};
use crate::{
    codec::{
        list_writer::ListWriter,
        negotiation::{self, ResponseShape},
        render,
        response::{self, ApiResponse},
    },
    error::ApiResult,
    registry::delete::remove,
    request::path::ResourcePath,
    storage::{
        deletion::{self, MAX_CONCURRENT_DELETIONS},
        keys,
        list_options::{self, ListMode},
        scan,
    },
};

pub(crate) async fn delete(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    name: &str,
    content: Body,
) -> ApiResult<ApiResponse> {
    let kind = &*path.kind;
    let representation =
        negotiation::select_representation(&exchange.request.headers, ResponseShape::Single)?;
    let bytes = exchange.throttle.read_body(content).await?;
    let options =
        delete_options::parse(&exchange.request.headers, &exchange.request.query, &bytes)?;
    let deleted = remove(
        &exchange.state.registry,
        &exchange.request.caller,
        kind,
        path.namespace.as_deref(),
        name,
        &options,
        Some(exchange.request),
    )
    .await?;
    let response = if deleted.removed_at.is_some() && !kind.delete_returns_object {
        let status = Status::success(kind, name, meta::uid(&deleted.object));
        ApiResponse::ok(
            piecework_json::to_value(status)
                .map_err(|error| Status::internal(error.to_string()))?,
        )
    } else {
        let mut object = deleted.object;
        if let Some(removed_at) = deleted.removed_at {
            deletion::mark_removed(kind, &mut object, removed_at);
        }
        let clock = &exchange.state.storage.clock;
        let query = &exchange.request.query;
        ApiResponse::ok(render::convert(clock, kind, object, representation, query)?)
    };
    let pending = deleted.removed_at.is_none() && options.orphan_dependents == Some(false);
    let code = if pending { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok(ApiResponse { code, ..response }.with_warnings(deleted.warnings))
}

/// Deletes all objects that match the selectors and returns them as they were before deletion.
pub(crate) async fn delete_collection(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    content: Body,
) -> ApiResult<Response<Body>> {
    let kind = &*path.kind;
    if kind.is_namespaced() && path.namespace.is_none() {
        return Err(Status::method_not_allowed("deletecollection", kind).into());
    }
    let mut writer = ListWriter::new(exchange.request, kind, exchange.state.storage.now())?;
    let bytes = exchange.throttle.read_body(content).await?;
    let options =
        delete_options::parse(&exchange.request.headers, &exchange.request.query, &bytes)?;
    let list_options = list_options::parse(&exchange.request.query, kind, ListMode::List)?;
    let namespace = path.namespace.as_deref();
    let mut names = Vec::new();
    let list_meta =
        scan::visit(&exchange.state.storage, kind, namespace, &list_options, &mut |item| {
            names.push(keys::parse_name(&item.entry.key).to_owned());
            writer.add(item)
        })
        .await?;
    let mut warnings = Vec::new();
    for names in names.chunks(MAX_CONCURRENT_DELETIONS) {
        let removals = names.iter().map(|name| {
            remove(
                &exchange.state.registry,
                &exchange.request.caller,
                kind,
                namespace,
                name,
                &options,
                Some(exchange.request),
            )
        });
        for removal in join_all(removals).await {
            match removal {
                Ok(deleted) => warnings.extend(
                    deleted
                        .warnings
                        .into_iter()
                        .filter(|warning| !warnings.contains(warning))
                        .collect::<Vec<_>>(),
                ),
                Err(error) if error.has_reason("NotFound") => {}
                Err(failure) => return Err(failure),
            }
        }
    }
    let mut response = writer.finish(&list_meta)?;
    response::add_warnings(response.headers_mut(), &warnings);
    Ok(response)
}
