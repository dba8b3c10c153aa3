//! Lists objects in one namespace or in all.

use http::StatusCode;
use piecework_client::path::escape;

use super::warnings::Warnings;
use crate::ApiError;

/// Calls `list` for `namespace`, where an empty one means all. If the user cannot list all
/// namespaces, uses `default` with a warning. Also returns the namespace that was listed.
pub(super) async fn list_permitted<'a, T, F: Future<Output = Result<T, ApiError>>>(
    namespace: &'a str,
    default: &'a str,
    warnings: &mut Warnings,
    list: impl Fn(Option<&'a str>) -> F,
) -> Result<(T, Option<&'a str>), ApiError> {
    let namespace = (!namespace.is_empty()).then_some(namespace);
    match list(namespace).await {
        Err(error) if error.status == StatusCode::FORBIDDEN && namespace.is_none() => {}
        result => return Ok((result?, namespace)),
    }
    let objects = list(Some(default)).await?;
    warnings.add(format!("You cannot list all namespaces, so only {default} is included."));
    Ok((objects, Some(default)))
}

/// Returns the path of a collection in one namespace or in all.
pub(super) fn build_path(prefix: &str, namespace: Option<&str>, resource: &str) -> String {
    match namespace {
        Some(namespace) => format!("{prefix}/namespaces/{}/{resource}", escape(namespace)),
        None => format!("{prefix}/{resource}"),
    }
}
