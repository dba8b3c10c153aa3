//! Who a token belongs to (`tokenreviews`).
//!
//! In: a token and the audiences that are meant. Out: the user behind it, or why there is none. Never: an error for a token that does not
//! hold.

use piecework_api::status::Status;
use piecework_json::{Value, json};

use crate::{
    authn::{self, tokens},
    error::Outcome,
    handlers::Exchange,
};

pub(super) async fn token(exchange: &Exchange<'_>, review: &Value) -> Outcome<Value> {
    let token = review["spec"]["token"].as_str().unwrap_or("");
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication").into());
    }
    let mut audiences: Vec<String> =
        review["spec"]["audiences"].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
    if audiences.is_empty() {
        audiences.push(tokens::ISSUER.to_owned());
    }
    Ok(match authn::of_token(&exchange.state.authenticator, token, &audiences).await? {
        Ok((identity, audiences)) => json!({"authenticated": true, "user": identity.user_info(), "audiences": audiences}),
        Err(why) => json!({"user": {}, "error": why}),
    })
}
