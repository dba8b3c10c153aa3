//! Converts between a stored object and the body of a request for one of its parts.
//!
//! The two differ only for the `scale` subresource.

use std::sync::Arc;

use piecework_api::{
    kinds::{Kind, SCALE},
    status::Status,
    validation, workload,
};
use piecework_json::Value;

use super::Exchange;
use crate::{
    codec::{negotiation::Representation, render, response::ResponseBody},
    error::ApiResult,
    registry::update::{self, WriteRequest},
    request::subresource::{ObjectPart, find_scale_paths, with_scale},
    storage::cache::DecodedObject,
};

/// Builds the response body for `part` of a stored object.
pub(super) fn render(
    exchange: &Exchange<'_>,
    kind: &Kind,
    part: ObjectPart,
    stored: &Arc<DecodedObject>,
    representation: Representation,
) -> ApiResult<ResponseBody> {
    let clock = &exchange.state.storage.clock;
    let query = &exchange.request.query;
    if part != ObjectPart::Scale {
        return render::convert_stored(clock, kind, stored, representation, query);
    }
    let scale = part.to_body(kind, &stored.object);
    render::convert(clock, &SCALE, scale, representation, query).map(ResponseBody::Owned)
}

/// Returns the object that should replace `old`, given a PUT body or a patched document.
pub(super) fn to_object(
    write: &WriteRequest<'_>,
    old: &Value,
    mut view: Value,
) -> ApiResult<Value> {
    if write.part != ObjectPart::Scale {
        return Ok(view);
    }
    update::check_names(write, &view)?;
    view["metadata"]["namespace"] = old["metadata"]["namespace"].clone();
    let kind = Kind { scope: write.kind.scope, ..SCALE.clone() };
    let errors = validation::check_api_rules(&kind, &view, None);
    if !errors.is_empty() {
        return Err(Status::invalid(&SCALE, write.name, errors).into());
    }
    Ok(with_scale(write.kind, old, &view))
}

/// Converts an apply configuration for a part to one for the stored object.
pub(super) fn to_configuration(write: &WriteRequest<'_>, view: Value) -> Value {
    match find_scale_paths(write.kind) {
        _ if write.part != ObjectPart::Scale => view,
        Some(paths) => paths.convert_scale_configuration(&view),
        None => workload::convert_scale_configuration(&view),
    }
}
