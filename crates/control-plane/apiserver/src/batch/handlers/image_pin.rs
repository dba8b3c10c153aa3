//! Serves `pods/imagepin`, through which the nodes of a Job agree on one version of its image.
//!
//! Only nodes can resolve a registry's tag, because they have the mirrors, the credentials and the
//! cache. The first proposal wins.

use axum::body::Body;
use http::{Response, StatusCode};
use piecework_api::{kinds, meta, status::Status};
use piecework_batch_api::{
    extensions::COMMAND_ANNOTATION,
    image_pin::{IMAGE_ANNOTATION, ImagePin, PinProposal},
};
use piecework_json::Value;

use crate::{
    authz::nodes::check_pod_ownership,
    codec::response,
    error::{ApiError, ApiResult},
    handlers::Exchange,
    identity::Identity,
    registry::update::{self, WriteRequest},
    request::{path::ResourcePath, subresource::ObjectPart},
    storage::lookup,
};

pub(crate) async fn propose(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    pod: &str,
    body: Body,
) -> ApiResult<Response<Body>> {
    let bytes = exchange.throttle.read_body(body).await?;
    let PinProposal { reference, exact } = serde_json::from_slice(&bytes)
        .map_err(|error| Status::bad_request(format!("invalid image pin: {error}")))?;
    let storage = &exchange.state.storage;
    let namespace = path.namespace.as_deref();
    let pod = lookup::get_object(storage, &path.kind, namespace, pod).await?;
    check_pod_ownership(&exchange.request.caller, &path.kind, &pod.object)?;
    let kind = kinds::by_kind("batch/v1", "Job").ok_or(ApiError::PageNotFound)?;
    let owner = meta::controller(&pod.object).ok_or(ApiError::PageNotFound)?;
    let [name, uid] = ["name", "uid"].map(|field| owner[field].as_str().unwrap_or_default());
    let is_pinnable = |job: &Value| {
        let image = job.pointer("/spec/template/spec/containers/0/image");
        meta::uid(job) == uid
            && job["metadata"]["annotations"][COMMAND_ANNOTATION] == "true"
            && image.and_then(Value::as_str) == Some(reference.as_str())
    };
    let find_pin = |job: &Value| {
        let annotation = job["metadata"]["annotations"][IMAGE_ANNOTATION].as_str();
        ImagePin::find(annotation, &reference).filter(|_| is_pinnable(job)).map(str::to_owned)
    };
    let mut job = lookup::get_object(storage, kind, namespace, name).await?;
    if let (Some(exact), None) = (&exact, find_pin(&job.object)) {
        let pin = ImagePin { reference: &reference, exact }.to_string();
        let caller = &Identity::server();
        let part = ObjectPart::Main;
        let write =
            WriteRequest { kind, namespace, name, part, dry_run: false, origin: None, caller };
        let set_pin = |old: &Value| -> ApiResult<(Value, Vec<String>)> {
            let mut new = old.clone();
            if is_pinnable(old) && find_pin(old).is_none() {
                new["metadata"]["annotations"][IMAGE_ANNOTATION] = Value::from(pin.clone());
            }
            Ok((new, Vec::new()))
        };
        job = update::apply(&exchange.state.registry, &write, set_pin).await?.0;
    }
    let exact = find_pin(&job.object);
    Ok(response::build_json(StatusCode::OK, &PinProposal { reference, exact }))
}
