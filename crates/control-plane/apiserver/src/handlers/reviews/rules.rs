//! Serves `selfsubjectrulesreviews`, which list the caller's permissions in a namespace.
//!
//! For node agents the list is marked incomplete, because their permissions depend on their Pods.

use piecework_api::status::Status;
use piecework_json::{Value, json};

use crate::{
    authz::{self, Rule},
    error::ApiResult,
    handlers::Exchange,
    identity::node_name,
};

pub(super) async fn review_rules(exchange: &Exchange<'_>, review: &Value) -> ApiResult<Value> {
    let namespace = review["spec"]["namespace"].as_str().unwrap_or("");
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request").into());
    }
    let rules =
        authz::list_rules(&exchange.state.authorizer, &exchange.request.caller, namespace).await?;
    let (paths, resources): (Vec<Rule>, Vec<Rule>) =
        rules.into_iter().partition(|rule| !rule.non_resource_urls.is_empty());
    let mut status =
        json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": false});
    if node_name(&exchange.request.caller).is_some() {
        status["incomplete"] = json!(true);
        status["evaluationError"] = json!("node authorizer does not support user rule resolution");
    }
    Ok(status)
}
