//! Brings the custom kinds up to date for the requests that depend on them.

use std::time::Duration;

use super::HandlerState;
use crate::{
    error::ApiResult,
    request::{path::RequestTarget, query::Query, route::Route},
    storage::served_kinds,
};

/// How long discovery and OpenAPI wait for the store before they describe the last known kinds.
pub const DISCOVERY_STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// Refreshes the kinds that `route` depends on, and resolves it again.
pub(crate) async fn resolve(
    state: &HandlerState,
    route: &mut Route,
    query: &mut Query,
) -> ApiResult<()> {
    let storage = &state.storage;
    match &route.target {
        RequestTarget::Resource(path) => {
            let Some(definition) = path.kind.custom_definition() else { return Ok(()) };
            served_kinds::refresh_definition(storage, &definition.name).await?;
        }
        RequestTarget::Unknown if route.uri.path().starts_with("/apis/") => {
            Box::pin(served_kinds::refresh(storage)).await?;
        }
        // The group of a custom kind has a dot.
        RequestTarget::Group(group) | RequestTarget::Resources { group, .. }
            if !group.contains('.') =>
        {
            return Ok(());
        }
        RequestTarget::Root
        | RequestTarget::Groups
        | RequestTarget::Group(_)
        | RequestTarget::Resources { .. }
        | RequestTarget::OpenApiV2
        | RequestTarget::OpenApiV3Index
        | RequestTarget::OpenApiV3(_) => {
            let revision = tokio::time::timeout(DISCOVERY_STORE_TIMEOUT, storage.store.revision());
            if matches!(revision.await, Ok(Ok(_))) {
                Box::pin(served_kinds::refresh(storage)).await?;
            }
            return Ok(());
        }
        _ => return Ok(()),
    }
    *route = Route::parse(&storage.kinds.current(), route.method.clone(), route.uri.clone(), query);
    Ok(())
}
