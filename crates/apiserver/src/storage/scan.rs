//! Scans a collection with selectors and pagination (spec/api.md 6.3).
//!
//! All pages reached through one continue token show the same revision.

use piecework_api::{kinds::Kind, status::Status};
use piecework_json::json;
use piecework_store::{Error as StoreError, Page, Revision};

use super::{
    Storage,
    continue_token::ContinueToken,
    keys,
    list_item::Found,
    list_options::{ListOptions, VersionMatch},
    revisions,
};
use crate::{
    error::{Failure, Outcome},
    offload,
};

/// How many entries a limited list with selectors looks at in its first read of the store; each further one takes four times as many.
pub const SELECTOR_CHUNK: usize = 500;

/// Where a part of a collection ends.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) revision: Revision,
    pub(crate) token: Option<ContinueToken>,
    /// Objects after this page; only known without selectors.
    pub(crate) remaining: Option<usize>,
}

/// Gets the objects of a list, in the order of their keys.
pub(crate) type Each<'a> = &'a mut (dyn FnMut(Found<'_>) -> Outcome<()> + Send);

pub(crate) async fn visit(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    options: &ListOptions,
    each: Each<'_>,
) -> Outcome<Listed> {
    visit_at(storage, kind, namespace, options, snapshot(storage, options).await?, each).await
}

/// Of the one object that can match, if it can be looked up.
pub(crate) fn only_name<'a>(kind: &Kind, namespace: Option<&str>, options: &'a ListOptions, at: Option<Revision>) -> Option<&'a str> {
    options.fields.name().filter(|_| at.is_none() && (namespace.is_some() || !kind.namespaced()))
}

pub(crate) async fn visit_at(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    options: &ListOptions,
    mut at: Option<Revision>,
    each: Each<'_>,
) -> Outcome<Listed> {
    if let Some(name) = only_name(kind, namespace, options, at) {
        return by_name(storage, kind, namespace, name, options, each).await;
    }
    let prefix = keys::collection(kind, namespace);
    let mut start = options.token.as_ref().map(|token| format!("{prefix}{}", token.start));
    let mut taken = 0;
    let mut chunk = match (options.limit, options.selects_all()) {
        (0, _) => 0,
        (limit, true) => limit,
        (limit, false) => limit.max(SELECTOR_CHUNK),
    };
    loop {
        let page = storage.store.list(&prefix, start.as_deref(), chunk, at).await.map_err(|error| expired(error, options))?;
        at = Some(page.revision);
        let size = page.entries.iter().map(|entry| entry.value.len()).sum();
        let full_at = offload::compute(size, || take(storage, kind, &page, options, &mut taken, each))?;
        let next = match full_at {
            Some(index) => page.entries.get(index).map(|entry| entry.key.clone()).or_else(|| page.next.clone()),
            None => page.next.clone(),
        };
        let Some(next) = next else {
            return Ok(Listed { revision: page.revision, token: None, remaining: None });
        };
        if full_at.is_some() {
            let relative = next.strip_prefix(prefix.as_str()).unwrap_or(&next);
            let token = Some(ContinueToken::new(page.revision, relative));
            let remaining = options.selects_all().then_some(page.remaining);
            return Ok(Listed { revision: page.revision, token, remaining });
        }
        start = Some(next.to_string());
        // Each read counts all that follow it.
        chunk = chunk.saturating_mul(4);
    }
}

/// The revision that the list must be a snapshot of; None is the latest.
pub(crate) async fn snapshot(storage: &Storage, options: &ListOptions) -> Outcome<Option<Revision>> {
    if let Some(token) = &options.token {
        return Ok(Some(token.rv).filter(|revision| *revision > 0));
    }
    let Some(wanted) = options.revision.filter(|revision| *revision > 0) else { return Ok(None) };
    revisions::reached(storage, wanted).await?;
    let exact = match options.version_match {
        Some(VersionMatch::Exact) => true,
        Some(VersionMatch::NotOlderThan) => false,
        None => options.limit > 0,
    };
    Ok(exact.then_some(wanted))
}

async fn by_name(
    storage: &Storage,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
    options: &ListOptions,
    each: Each<'_>,
) -> Outcome<Listed> {
    // The value comes from a query: only something that can be one key segment is looked up.
    let possible = !name.is_empty() && !name.contains('/');
    let (entry, revision) =
        if possible { storage.store.get(&keys::object(kind, namespace, name)).await? } else { (None, storage.store.revision().await?) };
    if let Some(entry) = entry {
        offload::compute(entry.value.len(), || Found::selected(storage, kind, &entry, options)?.map_or(Ok(()), each))?;
    }
    Ok(Listed { revision, token: None, remaining: None })
}

/// Hands over the matching objects of a page, and counts them. Out: where the limit was reached, as the index of the first entry not
/// looked at.
fn take(storage: &Storage, kind: &Kind, page: &Page, options: &ListOptions, taken: &mut usize, each: Each<'_>) -> Outcome<Option<usize>> {
    for (index, entry) in page.entries.iter().enumerate() {
        let Some(found) = Found::selected(storage, kind, entry, options)? else { continue };
        each(found)?;
        *taken += 1;
        if *taken == options.limit {
            return Ok(Some(index + 1));
        }
    }
    Ok(None)
}

/// 410 for a snapshot that is gone; a paged list gets a token that carries on at the latest state (spec/api.md 6.3).
fn expired(error: StoreError, options: &ListOptions) -> Failure {
    let StoreError::Compacted { .. } = error else { return error.into() };
    let Some(token) = &options.token else {
        return Status::expired("The resourceVersion for the provided list is too old.").into();
    };
    let mut status = Status::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list without the continue \
         parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with the provided token results in \
         an inconsistent list - objects that were created, modified, or deleted between the time the first chunk was returned and now may show up in \
         the list.",
    );
    status.metadata = json!({"continue": ContinueToken::new(0, &token.start).encode()});
    status.into()
}
