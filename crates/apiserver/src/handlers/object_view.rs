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
    request::subresource::ObjectPart,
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
    let (clock, query) = (&exchange.state.storage.clock, &exchange.request.query);
    if part != ObjectPart::Scale {
        return render::convert_stored(clock, kind, stored, representation, query);
    }
    let scale = workload::to_scale(&stored.object);
    render::convert(clock, &SCALE, scale, representation, query).map(ResponseBody::Owned)
}

/// Returns the document that a patch of `part` applies to.
pub(super) fn from_object(part: ObjectPart, object: &Value) -> Value {
    if part == ObjectPart::Scale { workload::to_scale(object) } else { object.clone() }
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
    let errors = validation::check_api_rules(&SCALE, &view, None);
    if !errors.is_empty() {
        return Err(Status::invalid(&SCALE, write.name, errors).into());
    }
    Ok(workload::with_scale(old, &view))
}

/// Converts an apply configuration for `part` to one for the stored object.
pub(super) fn to_configuration(part: ObjectPart, view: Value) -> Value {
    if part == ObjectPart::Scale { workload::convert_scale_configuration(&view) } else { view }
}
