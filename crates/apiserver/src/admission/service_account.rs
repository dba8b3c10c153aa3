//! Admission of a Pod's ServiceAccount (spec/api.md 6.12).
//!
//! In: a new Pod, defaulted. Out: the Pod with its account's image credentials and the volume that holds its token, or 403 when the account
//! does not exist. Never: a look at a Pod that is only updated: the account may go while its Pods run on.

use piecework_api::{kinds, status::Status};
use piecework_json::Value;

use super::{Review, token_volume};
use crate::{bootstrap, decoded::Decoded, failure::Outcome, get};

/// Refuses a Pod whose account is missing. The namespace's own account is made on the spot: between the answer to a namespace's creation
/// and its getting them, or after somebody deleted the account, no Pod is refused for it.
pub(super) async fn complete(review: &Review<'_>, pod: &mut Value) -> Outcome<()> {
    let (Some(namespace), true) = (review.namespace, review.kind.kind == "Pod" && review.kind.group.is_empty()) else { return Ok(()) };
    let Some(accounts) = kinds::by_kind("v1", "ServiceAccount") else { return Ok(()) };
    let state = review.state;
    let name = pod["spec"]["serviceAccountName"].as_str().unwrap_or(bootstrap::ACCOUNT).to_owned();
    let account = match get::find(state, accounts, Some(namespace), &name).await? {
        Some(account) => account,
        None if name == bootstrap::ACCOUNT => {
            add_missing(review, namespace).await?;
            Decoded::unstored(Value::Null)
        }
        None => {
            let why = format!("error looking up service account {namespace}/{name}: serviceaccount \"{name}\" not found");
            return Err(Status::forbidden(review.kind, review.asked, &why).into());
        }
    };
    let Some(spec) = pod.get_mut("spec").filter(|spec| spec.is_object()) else { return Ok(()) };
    let own = spec["automountServiceAccountToken"].as_bool();
    if own.or_else(|| account.object["automountServiceAccountToken"].as_bool()).unwrap_or(true) && token_volume::mount(state, spec) {
        let maps = kinds::by_kind("v1", "ConfigMap").filter(|_| state.root_ca.get().is_some());
        if let Some(maps) = maps
            && get::find(state, maps, Some(namespace), bootstrap::ROOT_CA).await?.is_none()
        {
            add_missing(review, namespace).await?;
        }
    }
    let credentials = &account.object["imagePullSecrets"];
    if spec["imagePullSecrets"].as_array().is_none_or(Vec::is_empty) && credentials.as_array().is_some_and(|list| !list.is_empty()) {
        spec["imagePullSecrets"] = credentials.clone();
    }
    Ok(())
}

async fn add_missing(review: &Review<'_>, namespace: &str) -> Outcome<()> {
    if review.dry_run { Ok(()) } else { Box::pin(bootstrap::add_default_objects(review.state, namespace)).await }
}
