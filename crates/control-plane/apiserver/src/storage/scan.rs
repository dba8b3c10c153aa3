//! Scans a collection with selectors and pagination (spec/api.md 6.3).
//!
//! All pages reached through one continue token show the same revision.

use piecework_api::{kinds::Kind, status::Status};
use piecework_json::json;
use piecework_store::{Entry, Error as StoreError, Revision};

use super::{
    Storage,
    continue_token::ContinueToken,
    conversion, keys,
    list_item::ListItem,
    list_options::{ListOptions, VersionMatch},
    revisions, uid_index,
};
use crate::{
    error::{ApiError, ApiResult},
    offload,
};

/// Entries in the first store read of a list with a limit and selectors. Each further read is four
/// times as large.
pub const SELECTOR_CHUNK: usize = 500;

/// The revision and pagination state of a list result.
#[derive(Debug)]
pub(crate) struct ScanResult {
    pub(crate) revision: Revision,
    pub(crate) token: Option<ContinueToken>,
    /// Objects after this page; only known without selectors.
    pub(crate) remaining: Option<usize>,
}

/// A callback that receives list items in key order.
pub(crate) type Visitor<'a> = &'a mut (dyn FnMut(ListItem<'_>) -> ApiResult<()> + Send);

/// Calls `visitor` for each matching object, after waiting for the requested revision.
pub(crate) async fn visit(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    options: &ListOptions,
    visitor: Visitor<'_>,
) -> ApiResult<ScanResult> {
    visit_at(storage, kind, namespace, options, resolve_revision(storage, options).await?, visitor)
        .await
}

/// Returns the selected name if the list can be served by a single key lookup.
pub(crate) fn find_single_name<'a>(
    kind: &Kind,
    namespace: Option<&str>,
    options: &'a ListOptions,
    revision: Option<Revision>,
) -> Option<&'a str> {
    options
        .fields
        .name()
        .filter(|_| revision.is_none() && (namespace.is_some() || !kind.is_namespaced()))
}

/// Like `visit`, at a revision from `resolve_revision`.
pub(crate) async fn visit_at(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    options: &ListOptions,
    mut revision: Option<Revision>,
    visitor: Visitor<'_>,
) -> ApiResult<ScanResult> {
    if let Some(name) = find_single_name(kind, namespace, options, revision) {
        return visit_by_name(storage, kind, namespace, name, options, visitor).await;
    }
    let prefix = keys::build_prefix(kind, namespace);
    let mut start = options.token.as_ref().map(|token| format!("{prefix}{}", token.start));
    let mut count = 0;
    let mut chunk = match (options.limit, options.selects_all()) {
        (0, _) => 0,
        (limit, true) => limit,
        (limit, false) => limit.max(SELECTOR_CHUNK),
    };
    loop {
        let indexed = if start.is_none() && revision.is_none() {
            uid_index::list(&*storage.store, &prefix, options).await?
        } else {
            None
        };
        let page = match indexed {
            Some(page) => page,
            None => (storage.store.list(&prefix, start.as_deref(), chunk, revision).await)
                .map_err(|error| map_list_error(error, options))?,
        };
        revision = Some(page.revision);
        let limit_index =
            visit_page(storage, kind, &page.entries, options, &mut count, visitor).await?;
        let next = match limit_index {
            Some(index) => {
                page.entries.get(index).map(|entry| entry.key.clone()).or_else(|| page.next.clone())
            }
            None => page.next.clone(),
        };
        let Some(next) = next else {
            return Ok(ScanResult { revision: page.revision, token: None, remaining: None });
        };
        if limit_index.is_some() {
            let relative = next.strip_prefix(prefix.as_str()).unwrap_or(&next);
            let token = Some(ContinueToken::new(page.revision, relative));
            let remaining = options.selects_all().then_some(page.remaining);
            return Ok(ScanResult { revision: page.revision, token, remaining });
        }
        start = Some(next.to_string());
        // Every read also counts the remaining entries, so keep the number of reads small.
        chunk = chunk.saturating_mul(4);
    }
}

/// Returns the revision to list at, or `None` for the latest.
pub(crate) async fn resolve_revision(
    storage: &Storage,
    options: &ListOptions,
) -> ApiResult<Option<Revision>> {
    if let Some(token) = &options.token {
        return Ok(Some(token.rv).filter(|revision| *revision > 0));
    }
    let Some(requested) = options.revision.filter(|revision| *revision > 0) else {
        return Ok(None);
    };
    revisions::wait_for(storage, requested).await?;
    let exact = match options.version_match {
        Some(VersionMatch::Exact) => true,
        Some(VersionMatch::NotOlderThan) => false,
        None => options.limit > 0,
    };
    Ok(exact.then_some(requested))
}

async fn visit_by_name(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
    options: &ListOptions,
    visitor: Visitor<'_>,
) -> ApiResult<ScanResult> {
    // The name comes from the query, so it must be checked to be a single key segment.
    let is_valid_name = !name.is_empty() && !name.contains('/');
    let (entry, revision) = if is_valid_name {
        storage.store.get(&keys::build_key(kind, namespace, name)).await?
    } else {
        (None, storage.store.revision().await?)
    };
    visit_page(storage, kind, entry.as_slice(), options, &mut 0, visitor).await?;
    Ok(ScanResult { revision, token: None, remaining: None })
}

/// Visits and counts the matching objects of a page. If the limit is reached, returns the index of
/// the first unvisited entry.
async fn visit_page(
    storage: &Storage,
    kind: &Kind,
    entries: &[Entry],
    options: &ListOptions,
    count: &mut usize,
    visitor: Visitor<'_>,
) -> ApiResult<Option<usize>> {
    if conversion::uses_webhook(kind) {
        return Box::pin(visit_converted(storage, kind, entries, options, count, visitor)).await;
    }
    offload::compute(entries.iter().map(|entry| entry.value.len()).sum(), || {
        for (index, entry) in entries.iter().enumerate() {
            let Some(item) = ListItem::try_match(storage, kind, entry, options)? else { continue };
            visitor(item)?;
            *count += 1;
            if *count == options.limit {
                return Ok(Some(index + 1));
            }
        }
        Ok(None)
    })
}

/// Like `visit_page`, for a kind with a conversion webhook.
async fn visit_converted(
    storage: &Storage,
    kind: &Kind,
    entries: &[Entry],
    options: &ListOptions,
    count: &mut usize,
    visitor: Visitor<'_>,
) -> ApiResult<Option<usize>> {
    let batches = conversion::split_batches(
        entries.iter().filter(|entry| options.prefilter.may_match(&entry.key, &entry.value)),
    );
    for batch in batches {
        let objects = conversion::read_batch(storage, kind, &batch).await?;
        for (entry, decoded) in batch.into_iter().zip(objects) {
            if !options.matches(kind, &decoded.object) {
                continue;
            }
            visitor(ListItem::from_decoded(storage, kind, entry, decoded.object.clone()))?;
            *count += 1;
            if *count == options.limit {
                return Ok(Some(entries.partition_point(|other| other.key <= entry.key)));
            }
        }
    }
    Ok(None)
}

/// Maps a compaction error to 410. A paginated list also gets a token to continue at the latest
/// revision (spec/api.md 6.3).
fn map_list_error(error: StoreError, options: &ListOptions) -> ApiError {
    let StoreError::Compacted { .. } = error else { return error.into() };
    let Some(token) = &options.token else {
        return Status::expired("The resourceVersion for the provided list is too old.").into();
    };
    let mut status = Status::expired(
        "The provided continue parameter is too old to display a consistent list result. You can \
         start a new list without the continue parameter, or use the continue token in this \
         response to retrieve the remainder of the results. Continuing with the provided token \
         results in an inconsistent list - objects that were created, modified, or deleted \
         between the time the first chunk was returned and now may show up in the list.",
    );
    status.metadata = json!({"continue": ContinueToken::new(0, &token.start).encode()});
    status.into()
}
