//! GET of one object (spec/api.md 6.3).
//!
//! In: a name. Out: the object, its row, or its metadata. Never: a state older than the revision asked for.

use std::sync::Arc;

use piecework_api::{kinds::Kind, status::Status};

use crate::{
    decoded::Decoded,
    failure::Outcome,
    keys,
    negotiation::{self, Shape},
    path::ResourcePath,
    render,
    respond::Answer,
    revisions,
    state::{Exchange, State},
};

pub(crate) async fn get(exchange: &Exchange, path: &ResourcePath, name: &str) -> Outcome<Answer> {
    let representation = negotiation::representation(&exchange.headers, Shape::One)?;
    // A revision of the future is waited for without a seat.
    if let Some(text) = exchange.query.text("resourceVersion") {
        revisions::reached(&exchange.state, revisions::parse(text)?).await?;
    }
    exchange.sit_to_read().await?;
    let object = stored(&exchange.state, path.kind, path.namespace.as_deref(), name).await?;
    Ok(Answer::ok(render::stored(&exchange.state, path.kind, &object, representation, &exchange.query)?))
}

/// The object now; 404 when there is none.
pub(crate) async fn stored(state: &State, kind: &Kind, namespace: Option<&str>, name: &str) -> Outcome<Arc<Decoded>> {
    find(state, kind, namespace, name).await?.ok_or_else(|| Status::not_found(kind, name).into())
}

/// The object now, if there is one. The name may come from a body: only what can be one segment of a key is looked up.
pub(crate) async fn find(state: &State, kind: &Kind, namespace: Option<&str>, name: &str) -> Outcome<Option<Arc<Decoded>>> {
    if name.is_empty() || name.contains('/') {
        return Ok(None);
    }
    let (entry, _) = state.store.get(&keys::object(kind, namespace, name)).await?;
    entry.map(|entry| state.decoded.get(kind, &entry)).transpose()
}
