//! Reads of current objects through the decode cache.

use std::sync::Arc;

use piecework_api::{
    kinds::{self, Kind},
    status::Status,
};

use super::{Storage, cache::Decoded, keys};
use crate::error::Outcome;

/// The object now; 404 when there is none.
pub(crate) async fn stored(storage: &Storage, kind: &Kind, namespace: Option<&str>, name: &str) -> Outcome<Arc<Decoded>> {
    find(storage, kind, namespace, name).await?.ok_or_else(|| Status::not_found(kind, name).into())
}

/// The object now, if there is one. The name may come from a body: only what can be one segment of a key is looked up.
pub(crate) async fn find(storage: &Storage, kind: &Kind, namespace: Option<&str>, name: &str) -> Outcome<Option<Arc<Decoded>>> {
    if name.is_empty() || name.contains('/') {
        return Ok(None);
    }
    let (entry, _) = storage.store.get(&keys::object(kind, namespace, name)).await?;
    entry.map(|entry| storage.decoded.get(kind, &entry)).transpose()
}

/// All objects of a kind in a namespace (or cluster-wide).
pub(crate) async fn all(storage: &Storage, api_version: &str, kind: &str, namespace: Option<&str>) -> Outcome<Vec<Arc<Decoded>>> {
    let Some(kind) = kinds::by_kind(api_version, kind) else { return Ok(Vec::new()) };
    let page = storage.store.list(&keys::collection(kind, namespace), None, 0, None).await?;
    page.entries.iter().map(|entry| storage.decoded.get(kind, entry)).collect()
}
