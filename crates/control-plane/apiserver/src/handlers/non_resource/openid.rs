//! Serves OpenID discovery and the public key set (RFC 7517), so that third parties can verify
//! ServiceAccount tokens.

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use piecework_json::{Value, json};

use crate::{
    authn::tokens::ISSUER,
    codec::response,
    pki::{TOKEN_ALGORITHM, TokenKey},
};

/// The `Cache-Control` value for these documents, as upstream.
const MAX_AGE: &str = "public, max-age=3600";

/// Serves `/.well-known/openid-configuration`.
pub(crate) fn serve_configuration(advertise: &str) -> Response<Body> {
    build_response(
        "application/json",
        &json!({
            "issuer": ISSUER,
            "jwks_uri": format!("https://{advertise}/openid/v1/jwks"),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [TOKEN_ALGORITHM],
        }),
    )
}

/// Serves `/openid/v1/jwks`.
pub(crate) fn serve_keys(key: &TokenKey) -> Response<Body> {
    build_response("application/jwk-set+json", &json!({"keys": [key.to_jwk()]}))
}

fn build_response(content_type: &'static str, value: &Value) -> Response<Body> {
    let mut response =
        response::from_bytes(StatusCode::OK, content_type, Bytes::from(value.to_string()));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(MAX_AGE));
    response
}
