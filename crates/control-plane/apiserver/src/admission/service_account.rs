//! Admits the ServiceAccount of a new Pod (spec/api.md 6.12).
//!
//! Adds the account's image pull secrets and the token volume. Updates are not checked, because an
//! account may be deleted while its Pods keep running.

use piecework_api::{
    kinds,
    messages::{MissingObject, ReferenceKind},
    status::Status,
};
use piecework_json::Value;

use super::{
    AdmissionReview, NamespaceDefaults,
    token_volume::{self, ROOT_CA},
};
use crate::{
    error::ApiResult,
    storage::{cache::DecodedObject, lookup},
};

/// The ServiceAccount used by Pods that do not specify one.
pub(crate) const DEFAULT_ACCOUNT: &str = "default";

/// Rejects a Pod whose ServiceAccount does not exist. A missing `default` account is reported
/// to the caller instead: it is briefly absent in a new namespace or after being deleted.
pub(super) async fn mutate(
    review: &AdmissionReview<'_>,
    pod: &mut Value,
) -> ApiResult<NamespaceDefaults> {
    let mut defaults = NamespaceDefaults::Sufficient;
    let Some(namespace) = review.namespace else { return Ok(defaults) };
    let Some(accounts) = kinds::by_kind("v1", "ServiceAccount") else { return Ok(defaults) };
    let admission = review.admission;
    let name = pod["spec"]["serviceAccountName"].as_str().unwrap_or(DEFAULT_ACCOUNT).to_owned();
    let account = match lookup::find(&admission.storage, accounts, Some(namespace), &name).await? {
        Some(account) => account,
        None if name == DEFAULT_ACCOUNT => {
            defaults = NamespaceDefaults::Missing;
            DecodedObject::unstored(Value::Null)
        }
        None => {
            let missing = MissingObject(ReferenceKind::ServiceAccount, &name);
            let reason = format!("error looking up service account {namespace}/{name}: {missing}");
            return Err(Status::forbidden(review.kind, review.display_name, &reason).into());
        }
    };
    let Some(spec) = pod.get_mut("spec").filter(|spec| spec.is_object()) else {
        return Ok(defaults);
    };
    let pod_automount = spec["automountServiceAccountToken"].as_bool();
    if pod_automount
        .or_else(|| account.object["automountServiceAccountToken"].as_bool())
        .unwrap_or(true)
        && token_volume::mount(admission, spec)
    {
        let config_maps =
            kinds::by_kind("v1", "ConfigMap").filter(|_| admission.cluster.root_ca.get().is_some());
        if let Some(config_maps) = config_maps
            && lookup::find(&admission.storage, config_maps, Some(namespace), ROOT_CA)
                .await?
                .is_none()
        {
            defaults = NamespaceDefaults::Missing;
        }
    }
    let credentials = &account.object["imagePullSecrets"];
    if spec["imagePullSecrets"].as_array().is_none_or(Vec::is_empty)
        && credentials.as_array().is_some_and(|list| !list.is_empty())
    {
        spec["imagePullSecrets"] = credentials.clone();
    }
    Ok(defaults)
}
