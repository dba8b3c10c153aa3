//! Everything that the caller may do in a namespace (`selfsubjectrulesreviews`).
//!
//! In: a namespace. Out: rules. Never: a claim to be complete for node agents, whose rights depend on the Pods they have.

use piecework_api::status::Status;
use piecework_json::{Value, json};

use crate::{
    authz::{self, Rule},
    error::Outcome,
    handlers::Exchange,
    identity::node_name,
};

pub(super) async fn of(exchange: &Exchange<'_>, review: &Value) -> Outcome<Value> {
    let namespace = review["spec"]["namespace"].as_str().unwrap_or("");
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request").into());
    }
    let rules = authz::rules_of(&exchange.state.authorizer, &exchange.request.caller, namespace).await?;
    let (paths, resources): (Vec<Rule>, Vec<Rule>) = rules.into_iter().partition(|rule| !rule.non_resource_urls.is_empty());
    let mut status = json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": false});
    if node_name(&exchange.request.caller).is_some() {
        status["incomplete"] = json!(true);
        status["evaluationError"] = json!("node authorizer does not support user rule resolution");
    }
    Ok(status)
}
