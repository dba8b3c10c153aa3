//! GET of a collection (spec/api.md 6.3).

use axum::body::Body;
use http::Response;

use super::Exchange;
use crate::{
    codec::list_writer::ListWriter,
    error::ApiResult,
    flow_control::suspension,
    request::path::ResourcePath,
    storage::{
        conversion, keys,
        list_options::{self, ListMode, ListOptions},
        scan::{ScanResult, Visitor, find_single_name, resolve_revision, visit_at},
    },
};

pub(crate) async fn list(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
) -> ApiResult<Response<Body>> {
    let mut writer = ListWriter::new(exchange.request, &path.kind, exchange.state.storage.now())?;
    let options = list_options::parse(&exchange.request.query, &path.kind, ListMode::List)?;
    let list_meta = visit_throttled(exchange, path, &options, &mut |item| writer.add(item)).await?;
    writer.finish(&list_meta)
}

/// Acquires a seat and then visits each matching object.
pub(crate) async fn visit_throttled(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    options: &ListOptions,
    visitor: Visitor<'_>,
) -> ApiResult<ScanResult> {
    let storage = &exchange.state.storage;
    let kind = &path.kind;
    let namespace = path.namespace.as_deref();
    // Wait for a future revision before taking a seat.
    let revision = resolve_revision(storage, options).await?;
    let scan_bytes = match find_single_name(kind, namespace, options, revision) {
        Some(_) => 0,
        // The cost of reading a past revision is unknown in advance.
        None if revision.is_some() => usize::MAX,
        None => storage.store.usage(&keys::build_prefix(kind, namespace)).in_directory,
    };
    exchange.throttle.acquire_list_seat(scan_bytes).await?;
    let may_suspend = conversion::uses_webhook(kind);
    visit_at(storage, kind, namespace, options, revision, &mut |item| {
        if may_suspend {
            suspension::record_output(item.entry.value.len());
        }
        visitor(item)
    })
    .await
}
