//! Populates Secrets of type `kubernetes.io/service-account-token`.
//!
//! These give clients outside Pods a long-lived token, the CA certificate and the namespace. The
//! token is bound to both the Secret and the account, and is revealed only to callers that may read
//! the Secret.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::{
    kinds::{self, Kind},
    messages::{MissingObject, ReferenceKind},
    meta,
    status::Status,
};
use piecework_json::{Value, json};

use super::AdmissionReview;
use crate::{
    authn::tokens,
    authz::{self, Attributes, Authorizer, ResourceAttributes},
    error::ApiResult,
    identity::Identity,
    storage::{cache::DecodedObject, lookup},
    strategy::{KindStrategy, Plugin},
};

const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub(super) async fn mutate(review: &AdmissionReview<'_>, secret: &mut Value) -> ApiResult<()> {
    let (Some(namespace), true) = (review.namespace, secret["type"] == TYPE) else { return Ok(()) };
    // Validation reports a missing name.
    let account =
        secret["metadata"]["annotations"][ACCOUNT_NAME].as_str().filter(|name| !name.is_empty());
    let (Some(accounts), Some(name)) =
        (kinds::by_kind("v1", "ServiceAccount"), account.map(str::to_owned))
    else {
        return Ok(());
    };
    let Some(account) =
        lookup::find(&review.admission.storage, accounts, Some(namespace), &name).await?
    else {
        return Err(Status::forbidden(
            review.kind,
            review.display_name,
            &MissingObject(ReferenceKind::ServiceAccount, &name).to_string(),
        )
        .into());
    };
    secret["metadata"]["annotations"][ACCOUNT_UID] = json!(meta::uid(&account.object));
    if !secret["data"].is_object() {
        secret["data"] = json!({});
    }
    secret["data"]["namespace"] = json!(STANDARD.encode(namespace));
    if let Some(pem) = review.admission.cluster.root_ca.get() {
        secret["data"]["ca.crt"] = json!(STANDARD.encode(pem));
    }
    // A dry run must not issue a token.
    if !review.dry_run {
        secret["data"]["token"] = json!(STANDARD.encode(tokens::issue_for_secret(
            &review.admission.authenticator,
            namespace,
            &account.object,
            secret
        )?));
    }
    Ok(())
}

/// Removes the token from a create response unless the caller may read the Secret. Upstream adds
/// the token after creation, so it requires read access there too.
pub(crate) async fn redact_token(
    authorizer: &Authorizer,
    caller: &Identity,
    kind: &Kind,
    created: Arc<DecodedObject>,
) -> ApiResult<Arc<DecodedObject>> {
    if created.object["type"] != TYPE
        || !KindStrategy::for_kind(kind).admission.contains(&Plugin::TokenSecret)
    {
        return Ok(created);
    }
    let attributes = ResourceAttributes {
        verb: "get".to_owned(),
        resource: "secrets".to_owned(),
        namespace: meta::namespace(&created.object).to_owned(),
        name: meta::name(&created.object).to_owned(),
        ..ResourceAttributes::default()
    };
    if authz::check_access(authorizer, caller, &Attributes::Resource(attributes)).await?.is_some() {
        return Ok(created);
    }
    let mut secret = created.object.clone();
    secret["data"].as_object_mut().map(|data| data.remove("token"));
    Ok(DecodedObject::unstored(secret))
}
