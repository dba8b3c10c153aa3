//! Admission of a Pod's ServiceAccount (spec/api.md 6.12).
//!
//! In: a new Pod, defaulted. Out: the Pod with its account's image credentials and the volume that holds its token, or 403 when the account
//! does not exist. Never: a look at a Pod that is only updated: the account may go while its Pods run on.

use piecework_api::{kinds, status::Status};
use piecework_json::Value;

use super::{NamespaceDefaults, Review, token_volume};
use crate::{
    error::Outcome,
    storage::{cache::Decoded, lookup},
};

/// The ServiceAccount of Pods that name none.
pub(crate) const ACCOUNT: &str = "default";

pub(crate) const ROOT_CA: &str = "kube-root-ca.crt";

/// Rejects a Pod whose ServiceAccount does not exist. A missing `default` account is reported
/// to the caller instead: it is briefly absent in a new namespace or after being deleted.
pub(super) async fn complete(review: &Review<'_>, pod: &mut Value) -> Outcome<NamespaceDefaults> {
    let mut defaults = NamespaceDefaults::Sufficient;
    let Some(namespace) = review.namespace else { return Ok(defaults) };
    let Some(accounts) = kinds::by_kind("v1", "ServiceAccount") else { return Ok(defaults) };
    let admission = review.admission;
    let name = pod["spec"]["serviceAccountName"].as_str().unwrap_or(ACCOUNT).to_owned();
    let account = match lookup::find(&admission.storage, accounts, Some(namespace), &name).await? {
        Some(account) => account,
        None if name == ACCOUNT => {
            defaults = NamespaceDefaults::Missing;
            Decoded::unstored(Value::Null)
        }
        None => {
            let why = format!("error looking up service account {namespace}/{name}: serviceaccount \"{name}\" not found");
            return Err(Status::forbidden(review.kind, review.asked, &why).into());
        }
    };
    let Some(spec) = pod.get_mut("spec").filter(|spec| spec.is_object()) else { return Ok(defaults) };
    let own = spec["automountServiceAccountToken"].as_bool();
    if own.or_else(|| account.object["automountServiceAccountToken"].as_bool()).unwrap_or(true) && token_volume::mount(admission, spec) {
        let maps = kinds::by_kind("v1", "ConfigMap").filter(|_| admission.cluster.root_ca.get().is_some());
        if let Some(maps) = maps
            && lookup::find(&admission.storage, maps, Some(namespace), ROOT_CA).await?.is_none()
        {
            defaults = NamespaceDefaults::Missing;
        }
    }
    let credentials = &account.object["imagePullSecrets"];
    if spec["imagePullSecrets"].as_array().is_none_or(Vec::is_empty) && credentials.as_array().is_some_and(|list| !list.is_empty()) {
        spec["imagePullSecrets"] = credentials.clone();
    }
    Ok(defaults)
}
