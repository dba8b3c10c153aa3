//! GET of one object (spec/api.md 6.3). The result is at least as new as the requested
//! `resourceVersion`.

use super::{Exchange, object_view};
use crate::{
    codec::{
        negotiation::{self, ResponseShape},
        response::ApiResponse,
    },
    error::ApiResult,
    request::{
        path::ResourcePath,
        subresource::{ObjectPart, find_scale_paths},
    },
    storage::{lookup::get_object, revisions},
};

pub(crate) async fn get(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    name: &str,
    part: ObjectPart,
) -> ApiResult<ApiResponse> {
    let representation =
        negotiation::select_representation(&exchange.request.headers, ResponseShape::Single)?;
    // Wait for a future revision before taking a seat.
    if let Some(text) = exchange.request.query.get_non_empty("resourceVersion") {
        revisions::wait_for(&exchange.state.storage, revisions::parse(text)?).await?;
    }
    exchange.throttle.acquire_read_seat().await?;
    let object =
        get_object(&exchange.state.storage, &path.kind, path.namespace.as_deref(), name).await?;
    if part == ObjectPart::Scale
        && let Some(paths) = find_scale_paths(&path.kind)
    {
        paths.require_replicas(&object.object)?;
    }
    Ok(ApiResponse::ok(object_view::render(exchange, &path.kind, part, &object, representation)?))
}
