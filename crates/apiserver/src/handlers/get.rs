//! GET of one object (spec/api.md 6.3).
//!
//! In: a name. Out: the object, its row, or its metadata. Never: a state older than the revision asked for.

use super::Exchange;
use crate::{
    codec::{
        negotiation::{self, Shape},
        render,
        response::Answer,
    },
    error::Outcome,
    request::path::ResourcePath,
    storage::{lookup::stored, revisions},
};

pub(crate) async fn get(exchange: &Exchange<'_>, path: &ResourcePath, name: &str) -> Outcome<Answer> {
    let representation = negotiation::representation(&exchange.request.headers, Shape::One)?;
    // A revision of the future is waited for without a seat.
    if let Some(text) = exchange.request.query.text("resourceVersion") {
        revisions::reached(&exchange.state.storage, revisions::parse(text)?).await?;
    }
    exchange.throttle.sit_to_read().await?;
    let object = stored(&exchange.state.storage, path.kind, path.namespace.as_deref(), name).await?;
    Ok(Answer::ok(render::stored(&exchange.state.storage.clock, path.kind, &object, representation, &exchange.request.query)?))
}
