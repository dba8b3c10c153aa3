//! PUT of an object or of one of its subresources (spec/api.md 6.2).

use axum::body::Body;
use piecework_api::meta;

use super::{Exchange, create, object_view, write_options};
use crate::{
    codec::{
        body,
        negotiation::{self, ResponseShape},
        response::ApiResponse,
    },
    error::ApiResult,
    registry::update::{self, DesiredState, WriteRequest, check_uid},
    request::{path::ResourcePath, subresource::ObjectPart},
};

pub(crate) async fn put(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    name: &str,
    part: ObjectPart,
    content: Body,
) -> ApiResult<ApiResponse> {
    let kind = &*path.kind;
    let options = write_options::parse(&exchange.request.query, "UpdateOptions")?;
    let representation =
        negotiation::select_representation(&exchange.request.headers, ResponseShape::Single)?;
    let bytes = exchange.throttle.read_body(content).await?;
    let body_kind = part.body_kind(kind);
    let decoded =
        body::decode_object(body_kind, &exchange.request.headers, &bytes, options.validation)?;
    let write = WriteRequest {
        kind,
        namespace: path.namespace.as_deref(),
        name,
        part,
        dry_run: options.dry_run,
        caller: &exchange.request.caller,
        origin: Some(exchange.request),
    };
    let desired = decoded.object;
    let manager = options.resolve_manager(&exchange.request.headers);
    let result = update::write(&exchange.state.registry, &write, Some(&manager), |old| {
        let object = object_view::to_object(&write, old, desired.clone())?;
        Ok(DesiredState { object, ..Default::default() })
    })
    .await;
    let can_create =
        kind.create_on_update && part == ObjectPart::Main && meta::name(&desired) == name;
    let missing = matches!(&result, Err(error) if error.has_reason("NotFound"));
    let created = missing && can_create;
    if created {
        // A client that read the object before its deletion must not recreate it.
        check_uid(kind, name, meta::uid(&desired), "")?;
    }
    let (object, warnings) = if created {
        create::create_on_update(exchange, &write, desired, &manager).await?
    } else {
        result.inspect_err(|_| exchange.add_error_warnings(&decoded.warnings))?
    };
    let body = object_view::render(exchange, kind, part, &object, representation)?;
    let response = if created { ApiResponse::created(body) } else { ApiResponse::ok(body) };
    Ok(response.with_warnings(decoded.warnings).with_warnings(warnings))
}
