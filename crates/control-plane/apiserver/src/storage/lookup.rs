//! Reads of current objects through the decode cache.

use std::sync::Arc;

use piecework_api::{
    kinds::{self, Kind},
    status::Status,
};

use super::{Storage, cache::DecodedObject, conversion, keys};
use crate::error::ApiResult;

/// Returns the current object, or fails with 404.
pub(crate) async fn get_object(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
) -> ApiResult<Arc<DecodedObject>> {
    find(storage, kind, namespace, name).await?.ok_or_else(|| Status::not_found(kind, name).into())
}

/// Returns the current object if it exists. `name` may come from a request body, so anything but a
/// single key segment is treated as not found.
pub(crate) async fn find(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
) -> ApiResult<Option<Arc<DecodedObject>>> {
    if name.is_empty() || name.contains('/') {
        return Ok(None);
    }
    let (entry, _) = storage.store.get(&keys::build_key(kind, namespace, name)).await?;
    let Some(entry) = entry else { return Ok(None) };
    conversion::read(storage, kind, &entry).await.map(Some)
}

/// Returns all objects of a kind in a namespace, or cluster-wide.
pub(crate) async fn list_objects(
    storage: &Storage,
    api_version: &str,
    kind: &str,
    namespace: Option<&str>,
) -> ApiResult<Vec<Arc<DecodedObject>>> {
    let Some(kind) = kinds::by_kind(api_version, kind) else { return Ok(Vec::new()) };
    let page = storage.store.list(&keys::build_prefix(kind, namespace), None, 0, None).await?;
    page.entries.iter().map(|entry| storage.cache.get(kind, entry)).collect()
}
