//! POST of an object, and the PUT and apply requests that create one (spec/api.md 6.1).

use std::sync::Arc;

use axum::body::Body;
use piecework_api::{kinds::Kind, meta, status::Status};
use piecework_json::Value;
use piecework_serving::managed_fields;

use super::{
    Exchange,
    write_options::{self, WriteOptions},
};
use crate::{
    admission,
    authz::filter,
    codec::{
        body,
        negotiation::{self, ResponseShape},
        render,
        response::ApiResponse,
    },
    error::ApiResult,
    registry::{
        bootstrap,
        create::{CreateOptions, FieldOwner, insert_as},
        update::{self, WriteRequest},
    },
    storage::cache::DecodedObject,
    strategy::KindStrategy,
};

pub(crate) async fn create(
    exchange: &Exchange<'_>,
    kind: &Kind,
    namespace: Option<&str>,
    content: Body,
) -> ApiResult<ApiResponse> {
    if kind.is_namespaced() && namespace.is_none() {
        return Err(Status::method_not_allowed("create", kind).into());
    }
    let options = write_options::parse(&exchange.request.query, "CreateOptions")?;
    let representation =
        negotiation::select_representation(&exchange.request.headers, ResponseShape::Single)?;
    let bytes = exchange.throttle.read_body(content).await?;
    exchange.throttle.pace_create(namespace, bytes.len()).await;
    let decoded = body::decode_object(kind, &exchange.request.headers, &bytes, options.validation)?;
    let (object, warnings) = create_object(
        exchange,
        kind,
        namespace,
        None,
        decoded.object,
        options.dry_run,
        FieldOwner::Creator(&options.resolve_manager(&exchange.request.headers)),
    )
    .await
    .inspect_err(|_| exchange.add_error_warnings(&decoded.warnings))?;
    let body = render::convert_stored(
        &exchange.state.storage.clock,
        kind,
        &object,
        representation,
        &exchange.request.query,
    )?;
    Ok(ApiResponse::created(body).with_warnings(decoded.warnings).with_warnings(warnings))
}

/// Handles an apply to an object that does not exist.
pub(crate) async fn create_on_apply(
    exchange: &Exchange<'_>,
    write: &WriteRequest<'_>,
    config: &Value,
    options: &WriteOptions,
) -> ApiResult<(Arc<DecodedObject>, Vec<String>)> {
    update::check_names(write, config)?;
    filter::authorize_create(
        &exchange.state.authorizer,
        exchange.request,
        write.kind,
        write.namespace,
        write.name,
    )
    .await?;
    let time = exchange.state.storage.format_now();
    let manager = options.resolve_manager(&exchange.request.headers);
    let author = write.author(&manager, &time);
    let applied = managed_fields::apply(write.kind, None, config, &author, options.force)?;
    let object = strip_resource_version(applied.object.clone());
    create_object(
        exchange,
        write.kind,
        write.namespace,
        Some(write.name),
        object,
        options.dry_run,
        FieldOwner::Applier(&applied, &manager),
    )
    .await
}

/// Handles a PUT to an object that does not exist, for kinds that allow create on update.
pub(crate) async fn create_on_update(
    exchange: &Exchange<'_>,
    write: &WriteRequest<'_>,
    object: Value,
    manager: &str,
) -> ApiResult<(Arc<DecodedObject>, Vec<String>)> {
    filter::authorize_create(
        &exchange.state.authorizer,
        exchange.request,
        write.kind,
        write.namespace,
        write.name,
    )
    .await?;
    let object = strip_resource_version(object);
    create_object(
        exchange,
        write.kind,
        write.namespace,
        Some(write.name),
        object,
        write.dry_run,
        FieldOwner::Creator(manager),
    )
    .await
}

/// Inserts the object and, for a Namespace, its default objects.
async fn create_object(
    exchange: &Exchange<'_>,
    kind: &Kind,
    namespace: Option<&str>,
    name: Option<&str>,
    object: Value,
    dry_run: bool,
    owner: FieldOwner<'_>,
) -> ApiResult<(Arc<DecodedObject>, Vec<String>)> {
    let created = insert_as(
        &exchange.state.registry,
        &exchange.request.caller,
        kind,
        namespace,
        object,
        CreateOptions { dry_run, owner, name, origin: Some(exchange.request) },
    )
    .await?;
    if KindStrategy::for_kind(kind).is_namespace && !dry_run {
        bootstrap::add_default_objects(&exchange.state.registry, meta::name(&created.0.object))
            .await?;
    }
    Ok((
        admission::token_secret::redact_token(
            &exchange.state.authorizer,
            &exchange.request.caller,
            kind,
            created.0,
        )
        .await?,
        created.1,
    ))
}

/// Removes `resourceVersion`, which refers to an object that no longer exists.
fn strip_resource_version(mut object: Value) -> Value {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    object
}
