//! Resources that are created but never stored: questions about access and identity, and bindings (spec/api.md 4.8, 7).
//!
//! In: a review. Out: the same review with a status. Never: an answer other than what the rules would give the request itself.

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
    codec::{body, negotiation, response::Answer},
    error::{Failure, Outcome},
    strategy::{CreateAction, KindStrategy},
};

/// POST of one of `kinds::create_only()`.
pub(crate) async fn create(exchange: &Exchange<'_>, resource: &Kind, namespace: Option<&str>, content: Body) -> Outcome<Answer> {
    negotiation::untransformed(&exchange.request.headers)?;
    let action = KindStrategy::for_kind(resource).create_action.ok_or(Failure::PageNotFound)?;
    let review;
    let status = match action {
        CreateAction::Bind => return binding::bind(exchange, namespace.unwrap_or_default(), None, content).await,
        CreateAction::ReviewSelf => {
            // The body has only metadata, so it is not decoded.
            exchange.throttle.read(content).await?;
            return Ok(answer(resource, None, json!({"userInfo": exchange.request.caller.user_info()})));
        }
        CreateAction::ReviewToken => {
            review = read_review(exchange, resource, content).await?;
            token::token(exchange, &review).await?
        }
        CreateAction::ReviewOwnRules => {
            review = read_review(exchange, resource, content).await?;
            rules::of(exchange, &review).await?
        }
        CreateAction::ReviewOwnAccess => {
            review = read_review(exchange, resource, content).await?;
            access::of_caller(exchange, &review).await?
        }
        CreateAction::ReviewSubjectAccess => {
            review = read_review(exchange, resource, content).await?;
            access::of_subject(exchange, resource.kind, namespace, &review).await?
        }
    };
    Ok(answer(resource, Some(review["spec"].clone()), status))
}

async fn read_review(exchange: &Exchange<'_>, resource: &Kind, content: Body) -> Outcome<Value> {
    let bytes = exchange.throttle.read(content).await?;
    let (value, _) = body::parse(&exchange.request.headers, &bytes)?;
    Ok(decode::by_definition(resource.definition, value, FieldValidation::Ignore)?)
}

fn answer(resource: &Kind, spec: Option<Value>, status: Value) -> Answer {
    let mut review = json!({
        "kind": resource.kind, "apiVersion": format!("{}/{}", resource.group, resource.version), "metadata": {"creationTimestamp": null},
    });
    if let Some(spec) = spec {
        review["spec"] = spec;
    }
    review["status"] = status;
    Answer::created(review)
}
