//! Converts between stored custom objects and a requested version (spec/custom-resources.md 4).
//!
//! All layers above see an object in the version of the request. Built-in kinds pass through.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use piecework_api::{
    custom::{Conversion, conversion_review::ConversionReview},
    kinds::Kind,
    messages::rejection::format_conversion_failure,
    meta,
    status::Status,
    webhook::ClientConfig,
};
use piecework_json::Value;
use piecework_store::Entry;

use super::{
    Storage,
    cache::DecodedObject,
    keys,
    object_json::{self, PreviousVersion},
    served_kinds,
};
use crate::{
    error::{ApiError, ApiResult},
    offload,
};

/// Time limit for one call of a conversion webhook.
pub const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Stored bytes from which a batch of objects is complete.
pub const CONVERSION_BATCH_BYTES: usize = 1 << 20;
/// A response may be twice as large as its request, and this many bytes more.
pub const CONVERSION_GROWTH_BYTES: usize = 3 << 20;

/// Calls conversion webhooks. It is implemented above this layer, because it looks up Services.
pub(crate) trait ConversionClient: Send + Sync {
    fn generate_uid(&self) -> String;

    /// Posts a review and returns the response body, or why the call failed. The outer error
    /// means that it was not attempted.
    fn post_review<'a>(
        &'a self,
        storage: &'a Storage,
        config: &'a ClientConfig,
        body: Bytes,
        max_response_bytes: usize,
    ) -> BoxFuture<'a, ApiResult<Result<Bytes, String>>>;
}

/// Returns whether objects of this kind must be read through this module instead of the cache.
pub(crate) fn uses_webhook(kind: &Kind) -> bool {
    kind.custom_definition()
        .is_some_and(|definition| matches!(definition.conversion, Conversion::Webhook { .. }))
}

/// Returns the object of `entry` in the version of `kind`.
pub(crate) async fn read(
    storage: &Storage,
    kind: &Kind,
    entry: &Entry,
) -> ApiResult<Arc<DecodedObject>> {
    if !uses_webhook(kind) {
        return storage.cache.get(kind, entry);
    }
    Ok(Box::pin(read_batch(storage, kind, &[entry])).await?.swap_remove(0))
}

/// Returns whether `entry` is stored in another version than that of `kind`.
pub(crate) fn is_needed(kind: &Kind, entry: &Entry) -> bool {
    served_kinds::find_raw(entry, &["apiVersion"])
        .is_none_or(|quoted| quoted.trim_matches('"') != kind.api_version())
}

/// Splits entries into batches for [`read_batch`].
pub(crate) fn split_batches<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<Vec<&'a Entry>> {
    let mut batches: Vec<Vec<&Entry>> = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        match batches.last_mut().filter(|_| bytes < CONVERSION_BATCH_BYTES) {
            Some(batch) => batch.push(entry),
            None => {
                batches.push(vec![entry]);
                bytes = 0;
            }
        }
        bytes += entry.value.len();
    }
    batches
}

/// Returns the custom object of each entry, with at most one webhook call.
pub(crate) async fn read_batch(
    storage: &Storage,
    kind: &Kind,
    entries: &[&Entry],
) -> ApiResult<Vec<Arc<DecodedObject>>> {
    let mut objects: Vec<_> =
        entries.iter().map(|entry| storage.cache.get_cached(kind, entry)).collect();
    let missing: Vec<usize> =
        (0..entries.len()).filter(|&index| objects[index].is_none()).collect();
    let bytes = missing.iter().map(|&index| entries[index].value.len()).sum();
    let stored: ApiResult<Vec<Value>> = offload::compute(bytes, || {
        missing.iter().map(|&index| decode_as_stored(kind, entries[index])).collect()
    });
    let converted = convert(storage, kind, stored?, &kind.version).await?;
    for (index, object) in missing.into_iter().zip(converted) {
        objects[index] = Some(storage.cache.add(kind, entries[index], object));
    }
    Ok(objects.into_iter().flatten().collect())
}

/// Decodes a custom object. Fails if that needs a webhook.
pub(super) fn decode(kind: &Kind, entry: &Entry) -> ApiResult<Value> {
    let mut object = decode_as_stored(kind, entry)?;
    if parse_version(&object) != kind.version {
        if uses_webhook(kind) {
            return Err(Status::internal(format!("{} was not converted", entry.key)).into());
        }
        coerce(kind, &mut object, &kind.version);
    }
    Ok(object)
}

fn decode_as_stored(kind: &Kind, entry: &Entry) -> ApiResult<Value> {
    let mut object = keys::parse(entry)?;
    normalize_stored(kind, &mut object);
    keys::set_revision(&mut object, entry.mod_revision);
    Ok(object)
}

/// Prunes and defaults an object by the current schema of the version that it is stored in.
fn normalize_stored(kind: &Kind, object: &mut Value) {
    let definition = kind.custom_definition();
    if let Some(version) =
        definition.and_then(|definition| definition.version(parse_version(object)))
    {
        object["kind"] = Value::from(&*kind.kind);
        // An object that no longer fits its schema must stay readable, so that it can be deleted.
        let _ = version.schema.prune(object);
        version.apply_defaults(object);
    }
}

/// Encodes an object for storage. A custom object becomes what a read of the result returns.
pub(crate) async fn encode(
    storage: &Storage,
    kind: &Kind,
    object: &mut Value,
    previous: Option<PreviousVersion<'_>>,
) -> ApiResult<Bytes> {
    let Some(definition) = kind.custom_definition() else {
        return Ok(keys::encode_incremental(object, previous));
    };
    let to_stored = convert(storage, kind, vec![object.clone()], &definition.storage_version);
    let mut stored = Box::pin(to_stored).await?.swap_remove(0);
    if kind.version != definition.storage_version
        && let Some(version) = definition.version(&definition.storage_version)
        && let Err(reason) = version.schema.prune(&mut stored)
    {
        let kind = &kind.kind;
        let name = meta::name(object);
        let message = format!("cannot store {kind} {name:?} as {}: {reason}", version.name);
        return Err(Status::bad_request(message).into());
    }
    let value = object_json::encode_unversioned(&stored, None);
    normalize_stored(kind, &mut stored);
    *object = Box::pin(convert(storage, kind, vec![stored], &kind.version)).await?.swap_remove(0);
    served_kinds::check_current(storage, kind).await?;
    Ok(value)
}

/// Converts objects of a custom kind, each in any version, to `version`.
///
/// # Errors
///
/// Returns 500 if the webhook fails or its response is invalid.
pub(crate) async fn convert(
    storage: &Storage,
    kind: &Kind,
    mut objects: Vec<Value>,
    version: &str,
) -> ApiResult<Vec<Value>> {
    let pending: Vec<usize> =
        (0..objects.len()).filter(|&index| parse_version(&objects[index]) != version).collect();
    let Some(definition) = kind.custom_definition().filter(|_| !pending.is_empty()) else {
        return Ok(objects);
    };
    let mut converted: Vec<Value> = pending.iter().map(|&index| objects[index].take()).collect();
    if let Conversion::Webhook { client_config, review_version } = &definition.conversion {
        let client = storage.conversion_client.get().expect("set when the server is built");
        let uid = client.generate_uid();
        let desired = format!("{}/{version}", kind.group);
        let review = ConversionReview {
            review_version,
            uid: &uid,
            desired_api_version: &desired,
            objects: &converted,
        };
        let body = object_json::encode_line(&review.to_request());
        let limit = 2 * body.len() + CONVERSION_GROWTH_BYTES;
        let response = client.post_review(storage, client_config, body, limit).await?;
        converted = response
            .and_then(|body| {
                let parsed = offload::compute(body.len(), || review.parse_response(&body));
                parsed.map_err(|error| error.to_string())
            })
            .map_err(|reason| build_webhook_error(kind, &review.objects[0], &reason))?;
    }
    for (index, mut object) in pending.into_iter().zip(converted) {
        coerce(kind, &mut object, version);
        objects[index] = object;
    }
    Ok(objects)
}

fn build_webhook_error(kind: &Kind, object: &Value, reason: &str) -> ApiError {
    let source = format!("{}/{}, Kind={}", kind.group, parse_version(object), kind.kind);
    Status::failure(500, "", format_conversion_failure(&source, reason)).into()
}

/// Sets the `apiVersion` and drops the fields that `version` does not have.
fn coerce(kind: &Kind, object: &mut Value, version: &str) {
    object["apiVersion"] = Value::from(format!("{}/{version}", kind.group));
    let target = kind.custom_definition().and_then(|definition| definition.version(version));
    // One object that does not fit this version must not break lists and watches.
    if let Some(target) = target {
        let _ = target.schema.prune(object);
    }
}

fn parse_version(object: &Value) -> &str {
    object["apiVersion"].as_str().and_then(|text| text.rsplit('/').next()).unwrap_or_default()
}
