//! POST of an object, and the PUT and apply requests that create one (spec/api.md 6.1).

use std::sync::Arc;

use axum::body::Body;
use piecework_api::{decode, kinds::Kind, managed_fields, meta, status::Status};
use piecework_json::Value;

use super::{
    Exchange,
    write_options::{self, WriteOptions},
};
use crate::{
    admission,
    authz::filter,
    codec::{
        body,
        negotiation::{self, Shape},
        render,
        response::Answer,
    },
    error::Outcome,
    registry::{
        bootstrap,
        create::{Owner, insert_as},
        update::{self, Write},
    },
    storage::cache::Decoded,
    strategy::KindStrategy,
};

pub(crate) async fn create(exchange: &Exchange<'_>, kind: &'static Kind, namespace: Option<&str>, content: Body) -> Outcome<Answer> {
    if kind.namespaced() && namespace.is_none() {
        return Err(Status::method_not_allowed("create", kind).into());
    }
    let options = write_options::read(&exchange.request.query, "CreateOptions")?;
    let representation = negotiation::representation(&exchange.request.headers, Shape::One)?;
    let bytes = exchange.throttle.read(content).await?;
    exchange.throttle.pace_create(namespace, bytes.len()).await;
    let (value, duplicates) = body::object(kind, &exchange.request.headers, &bytes)?;
    let decoded = decode::object(kind, value, duplicates, options.validation)?;
    let (object, warnings) =
        brought(exchange, kind, namespace, decoded.object, options.dry_run, Owner::Creator(&options.manager(&exchange.request.headers)))
            .await?;
    let body = render::stored(&exchange.state.storage.clock, kind, &object, representation, &exchange.request.query)?;
    Ok(Answer::created(body).warned(decoded.warnings).warned(warnings))
}

/// An apply of what does not exist.
pub(crate) async fn applied(
    exchange: &Exchange<'_>,
    write: &Write<'_>,
    config: &Value,
    options: &WriteOptions,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    update::check_names(write, config)?;
    filter::may_create(&exchange.state.authorizer, exchange.request, write.kind, write.namespace, write.name).await?;
    let time = exchange.state.storage.time();
    let manager = options.manager(&exchange.request.headers);
    let author = write.author(&manager, &time);
    let applied = managed_fields::apply(write.kind, None, config, &author, options.force)?;
    let object = without_version(applied.object.clone());
    brought(exchange, write.kind, write.namespace, object, options.dry_run, Owner::Applier(&applied, &manager)).await
}

/// A PUT of what does not exist, of a kind that is made so too.
pub(crate) async fn put(exchange: &Exchange<'_>, write: &Write<'_>, object: Value, manager: &str) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    filter::may_create(&exchange.state.authorizer, exchange.request, write.kind, write.namespace, write.name).await?;
    let object = without_version(object);
    brought(exchange, write.kind, write.namespace, object, write.dry_run, Owner::Creator(manager)).await
}

/// `insert`, and what a new namespace gets besides.
async fn brought(
    exchange: &Exchange<'_>,
    kind: &'static Kind,
    namespace: Option<&str>,
    object: Value,
    dry_run: bool,
    owner: Owner<'_>,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    let made = insert_as(&exchange.state.registry, &exchange.request.caller, kind, namespace, object, dry_run, owner).await?;
    if KindStrategy::for_kind(kind).is_namespace && !dry_run {
        bootstrap::add_default_objects(&exchange.state.registry, meta::name(&made.0.object)).await?;
    }
    Ok((admission::token_secret::told(&exchange.state.authorizer, &exchange.request.caller, kind, made.0).await?, made.1))
}

/// The version that the caller knew is gone with the object.
fn without_version(mut object: Value) -> Value {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    object
}
