//! The checks that requests pass before they reach a handler, and the headers of every response.

use std::sync::Arc;

use axum::{
    extract::{Query, Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use http::{HeaderValue, StatusCode, header};
use piecework_api::names::validate_dns_subdomain;

use crate::{ApiError, auth::Authenticator};

const RESPONSE_HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// Rejects requests from other websites, and adds the security headers.
pub async fn isolate_origin(request: Request, next: Next) -> Response {
    let mut response = match check_origin(&request) {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn check_origin(request: &Request) -> Result<(), ApiError> {
    let get = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or(""));
    let host = get("host").filter(|host| is_loopback(host));
    let host = host.ok_or_else(|| {
        ApiError::forbidden("the dashboard is only served as 127.0.0.1 or localhost")
    })?;
    // Other sites may link to a page, since opening one changes nothing.
    let is_link =
        get("sec-fetch-dest") == Some("document") && !request.uri().path().starts_with("/ui/api");
    let is_own_site = matches!(get("sec-fetch-site"), None | Some("same-origin" | "none"));
    let is_own_origin = get("origin").is_none_or(|origin| origin == format!("http://{host}"));
    if is_own_origin && (is_own_site || is_link) {
        Ok(())
    } else {
        Err(ApiError::forbidden("the dashboard does not accept requests from other websites"))
    }
}

/// Any port is accepted, because an SSH tunnel may use another. DNS rebinding needs another name.
fn is_loopback(host: &str) -> bool {
    let with_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    matches!(with_port.map_or(host, |(name, _)| name), "127.0.0.1" | "localhost" | "[::1]")
}

/// Passes on the requests that have the bearer token.
///
/// # Errors
///
/// Returns 401 for the others.
pub async fn authenticate(
    State(authenticator): State<Arc<Authenticator>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let header = request.headers().get(header::AUTHORIZATION);
    let token = header.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    if !token.is_some_and(|token| authenticator.accepts(token)) {
        return Err(refuse_sign_in("this browser is not signed in"));
    }
    Ok(next.run(request).await)
}

/// Returns a 401 error that says how to sign in.
pub fn refuse_sign_in(cause: &str) -> ApiError {
    let message = format!("{cause}; press Enter in the terminal of `piecework ui` for a new link");
    ApiError::new(StatusCode::UNAUTHORIZED, "Unauthorized", message)
}

/// Ensures that names from the URL cannot change the path or selector of an API request.
///
/// # Errors
///
/// Returns 400 if a path segment, namespace, Job or Pod is not a valid object name.
pub async fn validate_names(
    Query(query): Query<Vec<(String, String)>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let mut names = Vec::from_iter(request.uri().path().split('/').skip(1));
    for (key, value) in &query {
        if matches!(key.as_str(), "namespace" | "name" | "pod") && !value.is_empty() {
            names.push(value);
        }
    }
    if let Some(name) = names.into_iter().find(|name| !validate_dns_subdomain(name).is_empty()) {
        return Err(ApiError::bad_request(format!("{name:?} is not a valid name")));
    }
    Ok(next.run(request).await)
}
