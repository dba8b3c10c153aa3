//! Serves `/healthz`, `/livez` and `/readyz` (spec/api.md 8).
//!
//! These endpoints need no credentials, so failure reasons are withheld.

use std::time::Duration;

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header};
use piecework_store::Store;

use crate::{
    codec::response,
    error::{ApiError, ApiResult},
    request::query::Query,
};

/// Names of the checks, in the order they are printed.
const CHECKS: &[&str] = &["ping", "store"];

/// Timeout of the store health check. Probes wait only a few seconds.
pub const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

async fn run_check(check: &str, store: &dyn Store) -> bool {
    match check {
        "store" => tokio::time::timeout(STORE_CHECK_TIMEOUT, store.revision())
            .await
            .is_ok_and(|revision| revision.is_ok()),
        _ => true,
    }
}

pub(crate) async fn handle(
    endpoint: &str,
    single_check: Option<&str>,
    query: &Query,
    store: &dyn Store,
) -> ApiResult<Response<Body>> {
    if let Some(name) = single_check {
        let check = CHECKS.iter().find(|check| **check == name).ok_or(ApiError::PageNotFound)?;
        return Ok(if run_check(check, store).await {
            response::build_text(StatusCode::OK, "ok")
        } else {
            response::build_text(
                StatusCode::INTERNAL_SERVER_ERROR,
                "internal server error: reason withheld\n",
            )
        });
    }
    let mut excluded: Vec<&str> = query.get_all("exclude").collect();
    excluded.sort_unstable();
    excluded.dedup();
    let mut lines = String::new();
    let mut healthy = true;
    for check in CHECKS {
        if excluded.contains(check) {
            excluded.retain(|name| name != check);
            lines.push_str(&format!("[+]{check} excluded: ok\n"));
        } else if run_check(check, store).await {
            lines.push_str(&format!("[+]{check} ok\n"));
        } else {
            healthy = false;
            lines.push_str(&format!("[-]{check} failed: reason withheld\n"));
        }
    }
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        lines.push_str(&format!(
            "warn: some health checks cannot be excluded: no matches for {}\n",
            names.join(",")
        ));
    }
    if !healthy {
        return Ok(response::build_text(
            StatusCode::INTERNAL_SERVER_ERROR,
            &format!("{lines}{endpoint} check failed\n"),
        ));
    }
    let verbose = query.get("verbose").is_some();
    let body = if verbose { format!("{lines}{endpoint} check passed\n") } else { "ok".to_owned() };
    let mut response = response::build_text(StatusCode::OK, &body);
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}
