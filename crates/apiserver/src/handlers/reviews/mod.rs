//! Resources that are created but never stored: questions about access and identity, and bindings (spec/api.md 4.8, 7).
//!
//! In: a review. Out: the same review with a status. Never: an answer other than what the rules would give the request itself.

mod access;
mod identity;
mod rules;

use axum::body::Body;
use piecework_api::{
    decode::{self, FieldValidation},
    kinds::Kind,
};
use piecework_json::{Value, json};

use crate::{binding, body, failure::Outcome, negotiation, respond::Answer, state::Exchange};

/// POST of one of `kinds::create_only()`.
pub(crate) async fn create(exchange: &Exchange, resource: &Kind, namespace: Option<&str>, content: Body) -> Outcome<Answer> {
    negotiation::untransformed(&exchange.headers)?;
    if resource.kind == "Binding" {
        return binding::bind(exchange, namespace.unwrap_or_default(), None, content).await;
    }
    let bytes = exchange.read(content).await?;
    let status = match resource.kind {
        // The body says nothing: its only field is metadata.
        "SelfSubjectReview" => return Ok(answer(resource, None, json!({"userInfo": exchange.caller.user_info()}))),
        _ => {
            let (value, _) = body::parse(&exchange.headers, &bytes)?;
            let review = decode::by_definition(resource.definition, value, FieldValidation::Ignore)?;
            let status = match resource.kind {
                "TokenReview" => identity::token(exchange, &review).await?,
                "SelfSubjectRulesReview" => rules::of(exchange, &review).await?,
                "SelfSubjectAccessReview" => access::of_caller(exchange, &review).await?,
                _ => access::of_subject(exchange, resource.kind, namespace, &review).await?,
            };
            (review["spec"].clone(), status)
        }
    };
    Ok(answer(resource, Some(status.0), status.1))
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
