//! GET of a collection (spec/api.md 6.3).

use axum::body::Body;
use http::Response;

use super::Exchange;
use crate::{
    codec::list_writer::ListWriter,
    error::Outcome,
    request::path::ResourcePath,
    storage::{
        keys,
        list_options::{self, ListOptions, Purpose},
        scan::{Each, Listed, only_name, snapshot, visit_at},
    },
};

pub(crate) async fn list(exchange: &Exchange<'_>, path: &ResourcePath) -> Outcome<Response<Body>> {
    let mut writer = ListWriter::new(exchange.request, path.kind, exchange.state.storage.now())?;
    let options = list_options::read(&exchange.request.query, path.kind, Purpose::List)?;
    let listed = visit_in_turn(exchange, path, &options, &mut |found| writer.add(found)).await?;
    writer.finish(&listed)
}

/// For a request that has no seat yet.
pub(crate) async fn visit_in_turn(exchange: &Exchange<'_>, path: &ResourcePath, options: &ListOptions, each: Each<'_>) -> Outcome<Listed> {
    let (storage, kind, namespace) = (&exchange.state.storage, path.kind, path.namespace.as_deref());
    // A revision of the future is waited for without a seat.
    let at = snapshot(storage, options).await?;
    let looked_at = match only_name(kind, namespace, options, at) {
        Some(_) => 0,
        // What there was then, and how much has happened since, nobody knows before it is read.
        None if at.is_some() => usize::MAX,
        None => storage.store.held(&keys::collection(kind, namespace)).in_directory,
    };
    exchange.throttle.sit_to_list(looked_at).await?;
    visit_at(storage, kind, namespace, options, at, each).await
}
