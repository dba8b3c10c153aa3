//! Secrets of type `kubernetes.io/service-account-token`: the way to a ServiceAccount's token that lasts, for clients outside of Pods.
//!
//! In: a new Secret that names an account of its namespace. Out: the same with a token, the CA certificate and the namespace. Never: a
//! token that outlives its Secret or its account: it is bound to both; a token for who may only create Secrets.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::{
    kinds::{self, Kind},
    meta,
    status::Status,
};
use piecework_json::{Value, json};

use super::Review;
use crate::{
    authn::tokens,
    authz::{self, Attributes, Authorizer, ResourceAttributes},
    error::Outcome,
    identity::Identity,
    storage::{cache::Decoded, lookup},
    strategy::{KindStrategy, Plugin},
};

const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub(super) async fn complete(review: &Review<'_>, secret: &mut Value) -> Outcome<()> {
    let (Some(namespace), true) = (review.namespace, secret["type"] == TYPE) else { return Ok(()) };
    // Validation tells of a missing name.
    let account = secret["metadata"]["annotations"][ACCOUNT_NAME].as_str().filter(|name| !name.is_empty());
    let (Some(accounts), Some(name)) = (kinds::by_kind("v1", "ServiceAccount"), account.map(str::to_owned)) else { return Ok(()) };
    let Some(account) = lookup::find(&review.admission.storage, accounts, Some(namespace), &name).await? else {
        return Err(Status::forbidden(review.kind, review.asked, &format!("serviceaccount \"{name}\" not found")).into());
    };
    secret["metadata"]["annotations"][ACCOUNT_UID] = json!(meta::uid(&account.object));
    if !secret["data"].is_object() {
        secret["data"] = json!({});
    }
    secret["data"]["namespace"] = json!(STANDARD.encode(namespace));
    if let Some(pem) = review.admission.cluster.root_ca.get() {
        secret["data"]["ca.crt"] = json!(STANDARD.encode(pem));
    }
    // Nobody gets a token for a Secret that will never exist.
    if !review.dry_run {
        secret["data"]["token"] =
            json!(STANDARD.encode(tokens::of_secret(&review.admission.authenticator, namespace, &account.object, secret)?));
    }
    Ok(())
}

/// What the creator of an object is told of it. Upstream fills in the token afterwards, so it takes the right to read it.
pub(crate) async fn told(authorizer: &Authorizer, caller: &Identity, kind: &Kind, made: Arc<Decoded>) -> Outcome<Arc<Decoded>> {
    if made.object["type"] != TYPE || !KindStrategy::for_kind(kind).admission.contains(&Plugin::TokenSecret) {
        return Ok(made);
    }
    let asked = ResourceAttributes {
        verb: "get".to_owned(),
        resource: "secrets".to_owned(),
        namespace: meta::namespace(&made.object).to_owned(),
        name: meta::name(&made.object).to_owned(),
        ..ResourceAttributes::default()
    };
    if authz::allowed(authorizer, caller, &Attributes::Resource(asked)).await?.is_some() {
        return Ok(made);
    }
    let mut secret = made.object.clone();
    secret["data"].as_object_mut().map(|data| data.remove("token"));
    Ok(Decoded::unstored(secret))
}
