//! Serves create-only resources: access and identity reviews, and bindings (spec/api.md 4.8, 7).
//!
//! A review is returned with its status filled in by the authenticator or authorizer that handles
//! real requests.

mod access;
mod rules;
mod token;

use axum::body::Body;
use piecework_api::{
    decode::{self, FieldValidation},
    kinds::Kind,
};
use piecework_json::{Value, json};

use super::{Exchange, subresources::binding};
use crate::{
    codec::{body, negotiation, response::ApiResponse},
    error::{ApiError, ApiResult},
    strategy::{CreateAction, KindStrategy},
};

/// POST of one of `kinds::create_only()`.
pub(crate) async fn create(
    exchange: &Exchange<'_>,
    resource: &Kind,
    namespace: Option<&str>,
    content: Body,
) -> ApiResult<ApiResponse> {
    negotiation::require_untransformed(&exchange.request.headers)?;
    let action = KindStrategy::for_kind(resource).create_action.ok_or(ApiError::PageNotFound)?;
    let review;
    let status = match action {
        CreateAction::Bind => {
            return binding::bind(exchange, namespace.unwrap_or_default(), resource, None, content)
                .await;
        }
        CreateAction::ReviewSelf => {
            // The body has only metadata, so it is not decoded.
            exchange.throttle.read_body(content).await?;
            return Ok(build_response(
                resource,
                None,
                json!({"userInfo": exchange.request.caller.to_user_info()}),
            ));
        }
        CreateAction::ReviewToken => {
            review = read_review(exchange, resource, content).await?;
            token::review_token(exchange, &review).await?
        }
        CreateAction::ReviewOwnRules => {
            review = read_review(exchange, resource, content).await?;
            rules::review_rules(exchange, &review).await?
        }
        CreateAction::ReviewOwnAccess => {
            review = read_review(exchange, resource, content).await?;
            access::review_caller(exchange, &review).await?
        }
        CreateAction::ReviewSubjectAccess => {
            review = read_review(exchange, resource, content).await?;
            access::review_subject(exchange, &resource.kind, namespace, &review).await?
        }
    };
    Ok(build_response(resource, Some(review["spec"].clone()), status))
}

async fn read_review(exchange: &Exchange<'_>, resource: &Kind, content: Body) -> ApiResult<Value> {
    let bytes = exchange.throttle.read_body(content).await?;
    let (value, _) = body::parse(&exchange.request.headers, &bytes)?;
    Ok(decode::decode_by_definition(resource.definition, value, FieldValidation::Ignore)?)
}

fn build_response(resource: &Kind, spec: Option<Value>, status: Value) -> ApiResponse {
    let mut review = json!({
        "kind": resource.kind,
        "apiVersion": format!("{}/{}", resource.group, resource.version),
        "metadata": {"creationTimestamp": null},
    });
    if let Some(spec) = spec {
        review["spec"] = spec;
    }
    review["status"] = status;
    ApiResponse::created(review)
}
