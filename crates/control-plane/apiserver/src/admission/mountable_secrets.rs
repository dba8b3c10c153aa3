//! Restricts Pods to the Secrets listed in their ServiceAccount if it sets
//! `kubernetes.io/enforce-mountable-secrets`.
//!
//! Applies to new Pods and added ephemeral containers. The ServiceAccount is only read if the write
//! references a Secret.

use piecework_api::{kinds, status::Status};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{error::ApiResult, storage::lookup};

const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

pub(super) async fn check(review: &AdmissionReview<'_>, pod: &Value) -> ApiResult<()> {
    let references = find_referenced_secrets(&pod["spec"], review.old.map(|old| &old["spec"]));
    let (Some(accounts), false) = (kinds::by_kind("v1", "ServiceAccount"), references.is_empty())
    else {
        return Ok(());
    };
    let name = pod["spec"]["serviceAccountName"]
        .as_str()
        .unwrap_or(super::service_account::DEFAULT_ACCOUNT);
    let Some(account) =
        lookup::find(&review.admission.storage, accounts, review.namespace, name).await?
    else {
        return Ok(());
    };
    // The strings that Go's `strconv.ParseBool` accepts as true.
    if !matches!(
        account.object["metadata"]["annotations"][ENFORCE].as_str(),
        Some("1" | "t" | "T" | "true" | "True" | "TRUE")
    ) {
        return Ok(());
    }
    match references.into_iter().find(|(list, secret)| {
        !items(&account.object[*list]).any(|listed| listed["name"] == *secret)
    }) {
        Some((list, secret)) => {
            let message = format!(
                "secret {secret:?} is not allowed because service account {name} does not \
                 reference that secret in {list}"
            );
            Err(Status::forbidden(review.kind, review.display_name, &message).into())
        }
        None => Ok(()),
    }
}

/// Returns the Secrets that a write newly references, as `(ServiceAccount field that must list it,
/// name)`.
fn find_referenced_secrets<'a>(
    spec: &'a Value,
    old: Option<&Value>,
) -> Vec<(&'static str, &'a str)> {
    let container_secrets = |container: &'a Value| {
        let variables =
            items(&container["env"]).map(|variable| &variable["valueFrom"]["secretKeyRef"]["name"]);
        variables.chain(items(&container["envFrom"]).map(|source| &source["secretRef"]["name"]))
    };
    let listed_in = |list: &'static str| move |name: &'a Value| Some((list, name.as_str()?));
    if let Some(old) = old {
        let added = items(&spec["ephemeralContainers"]).filter(|container| {
            !items(&old["ephemeralContainers"]).any(|existing| existing == *container)
        });
        return added.flat_map(container_secrets).filter_map(listed_in("secrets")).collect();
    }
    let projected = |volume: &'a Value| {
        items(&volume["projected"]["sources"]).map(|source| &source["secret"]["name"])
    };
    let volumes = items(&spec["volumes"])
        .flat_map(|volume| projected(volume).chain([&volume["secret"]["secretName"]]));
    let containers = items(&spec["initContainers"])
        .chain(items(&spec["containers"]))
        .flat_map(container_secrets);
    let pull_secrets = items(&spec["imagePullSecrets"])
        .map(|secret| &secret["name"])
        .filter_map(listed_in("imagePullSecrets"));
    volumes.chain(containers).filter_map(listed_in("secrets")).chain(pull_secrets).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
