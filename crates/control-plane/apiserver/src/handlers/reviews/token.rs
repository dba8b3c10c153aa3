//! Serves `tokenreviews`. An invalid token is reported in the review's status rather than as an
//! HTTP error.

use piecework_api::status::Status;
use piecework_json::{Value, json};

use crate::{
    authn::{self, tokens},
    error::ApiResult,
    handlers::Exchange,
};

pub(super) async fn review_token(exchange: &Exchange<'_>, review: &Value) -> ApiResult<Value> {
    let token = review["spec"]["token"].as_str().unwrap_or("");
    if token.is_empty() {
        return Err(
            Status::bad_request("token is required for TokenReview in authentication").into()
        );
    }
    let mut audiences: Vec<String> = review["spec"]["audiences"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    if audiences.is_empty() {
        audiences.push(tokens::ISSUER.to_owned());
    }
    Ok(match authn::authenticate_token(&exchange.state.authenticator, token, &audiences).await? {
        Ok((identity, audiences)) => {
            json!({"authenticated": true, "user": identity.to_user_info(), "audiences": audiences})
        }
        Err(reason) => json!({"user": {}, "error": reason}),
    })
}
