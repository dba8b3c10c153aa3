//! GET of a collection (spec/api.md 6.3).
//!
//! In: checked options. Out: objects of one revision, a token for the next page. Never: pages of different revisions under one token.

use axum::body::Body;
use http::Response;
use piecework_api::{kinds::Kind, status::Status};
use piecework_json::{Value, json};
use piecework_store::{Entry, Error as StoreError, Page, Revision};

use crate::{
    aside,
    continue_token::ContinueToken,
    failure::{Failure, Outcome},
    keys,
    list_options::{self, ListOptions, Purpose, VersionMatch},
    negotiation::{self, Representation, Shape},
    path::ResourcePath,
    render,
    respond::Answer,
    revisions,
    state::{Exchange, State},
};

/// How many entries a limited list with selectors looks at in its first read of the store; each further one takes four times as many.
pub const SELECTOR_CHUNK: usize = 500;

/// Part of a collection at one revision.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) items: Vec<Value>,
    pub(crate) revision: Revision,
    pub(crate) token: Option<ContinueToken>,
    /// Objects after this page; only known without selectors.
    pub(crate) remaining: Option<usize>,
    /// Stored bytes of all that was looked at: how much work it is.
    pub(crate) bytes: usize,
}

pub(crate) async fn list(exchange: &Exchange, path: &ResourcePath) -> Outcome<Response<Body>> {
    let representation = negotiation::representation(&exchange.headers, Shape::List)?;
    let options = list_options::read(&exchange.query, path.kind, Purpose::List)?;
    let listed = collect_in_turn(exchange, path, &options).await?;
    answer(exchange, path.kind, listed, representation, Vec::new())
}

/// The answer that shows all of it.
pub(crate) fn answer(
    exchange: &Exchange,
    kind: &Kind,
    listed: Listed,
    representation: Representation,
    warnings: Vec<String>,
) -> Outcome<Response<Body>> {
    aside::compute(listed.bytes, || {
        let body = render::list(&exchange.state, kind, listed, representation, &exchange.query)?;
        Ok(Answer::ok(body).warned(warnings).into_response(&exchange.headers))
    })
}

/// For a request that has no seat yet.
pub(crate) async fn collect_in_turn(exchange: &Exchange, path: &ResourcePath, options: &ListOptions) -> Outcome<Listed> {
    let (state, kind, namespace) = (&exchange.state, path.kind, path.namespace.as_deref());
    // A revision of the future is waited for without a seat.
    let at = snapshot(state, options).await?;
    let looked_at = match only_name(kind, namespace, options, at) {
        Some(_) => 0,
        None => state.store.held(&keys::collection(kind, namespace)).in_directory,
    };
    exchange.sit_to_list(looked_at).await?;
    collect_at(state, kind, namespace, options, at).await
}

pub(crate) async fn collect(state: &State, kind: &Kind, namespace: Option<&str>, options: &ListOptions) -> Outcome<Listed> {
    collect_at(state, kind, namespace, options, snapshot(state, options).await?).await
}

/// Of the one object that can match, if it can be looked up.
fn only_name<'a>(kind: &Kind, namespace: Option<&str>, options: &'a ListOptions, at: Option<Revision>) -> Option<&'a str> {
    options.fields.name().filter(|_| at.is_none() && (namespace.is_some() || !kind.namespaced()))
}

async fn collect_at(
    state: &State,
    kind: &Kind,
    namespace: Option<&str>,
    options: &ListOptions,
    mut at: Option<Revision>,
) -> Outcome<Listed> {
    if let Some(name) = only_name(kind, namespace, options, at) {
        return by_name(state, kind, namespace, name, options).await;
    }
    let prefix = keys::collection(kind, namespace);
    let mut start = options.token.as_ref().map(|token| format!("{prefix}{}", token.start));
    let (mut items, mut bytes) = (Vec::new(), 0);
    let mut chunk = match (options.limit, options.selects_all()) {
        (0, _) => 0,
        (limit, true) => limit,
        (limit, false) => limit.max(SELECTOR_CHUNK),
    };
    loop {
        let page = state.store.list(&prefix, start.as_deref(), chunk, at).await.map_err(|error| expired(error, options))?;
        at = Some(page.revision);
        let size: usize = page.entries.iter().map(|entry| entry.value.len()).sum();
        bytes += size;
        let full_at = aside::compute(size, || take(state, kind, &page, options, &mut items))?;
        let next = match full_at {
            Some(index) => page.entries.get(index).map(|entry| entry.key.clone()).or_else(|| page.next.clone()),
            None => page.next.clone(),
        };
        let Some(next) = next else {
            return Ok(Listed { items, revision: page.revision, token: None, remaining: None, bytes });
        };
        if full_at.is_some() {
            let relative = next.strip_prefix(prefix.as_str()).unwrap_or(&next);
            let token = Some(ContinueToken::new(page.revision, relative));
            let remaining = options.selects_all().then_some(page.remaining);
            return Ok(Listed { items, revision: page.revision, token, remaining, bytes });
        }
        start = Some(next.to_string());
        // Each read counts all that follow it.
        chunk = chunk.saturating_mul(4);
    }
}

/// The revision that the list must be a snapshot of; None is the latest.
async fn snapshot(state: &State, options: &ListOptions) -> Outcome<Option<Revision>> {
    if let Some(token) = &options.token {
        return Ok(Some(token.rv).filter(|revision| *revision > 0));
    }
    let Some(wanted) = options.revision.filter(|revision| *revision > 0) else { return Ok(None) };
    revisions::reached(state, wanted).await?;
    let exact = match options.version_match {
        Some(VersionMatch::Exact) => true,
        Some(VersionMatch::NotOlderThan) => false,
        None => options.limit > 0,
    };
    Ok(exact.then_some(wanted))
}

async fn by_name(state: &State, kind: &Kind, namespace: Option<&str>, name: &str, options: &ListOptions) -> Outcome<Listed> {
    // The value comes from a query: only something that can be one key segment is looked up.
    let possible = !name.is_empty() && !name.contains('/');
    let (entry, revision): (Option<Entry>, Revision) =
        if possible { state.store.get(&keys::object(kind, namespace, name)).await? } else { (None, state.store.revision().await?) };
    let mut items = Vec::new();
    let bytes = entry.as_ref().map_or(0, |entry| entry.value.len());
    if let Some(entry) = entry {
        let object = state.decoded.peek(kind, &entry)?;
        if options.matches(kind, &object) {
            items.push(object);
        }
    }
    Ok(Listed { items, revision, token: None, remaining: None, bytes })
}

/// Adds the matching objects of a page. Out: where the limit was reached, as the index of the first entry not looked at.
fn take(state: &State, kind: &Kind, page: &Page, options: &ListOptions, items: &mut Vec<Value>) -> Outcome<Option<usize>> {
    let everything = options.selects_all();
    for (index, entry) in page.entries.iter().enumerate().filter(|(_, entry)| options.prefilter.may_match(&entry.value)) {
        let object = state.decoded.peek(kind, entry)?;
        if everything || options.matches(kind, &object) {
            items.push(object);
        }
        if options.limit > 0 && items.len() >= options.limit {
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
