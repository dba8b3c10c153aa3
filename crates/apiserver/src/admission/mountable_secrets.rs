//! A ServiceAccount with `kubernetes.io/enforce-mountable-secrets` lets its Pods have only the Secrets that it lists (API reference,
//! ServiceAccount, `secrets`).
//!
//! In: a new Pod, or one that gets ephemeral containers. Out: nothing, or 403. Never: a look at the account of a Pod without Secrets.

use piecework_api::{kinds, status::Status};
use piecework_json::Value;

use super::Review;
use crate::{error::Outcome, storage::lookup};

const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

pub(super) async fn check(review: &Review<'_>, pod: &Value) -> Outcome<()> {
    let named = named(&pod["spec"], review.old.map(|old| &old["spec"]));
    let (Some(accounts), false) = (kinds::by_kind("v1", "ServiceAccount"), named.is_empty()) else { return Ok(()) };
    let name = pod["spec"]["serviceAccountName"].as_str().unwrap_or(super::service_account::ACCOUNT);
    let Some(account) = lookup::find(&review.admission.storage, accounts, review.namespace, name).await? else { return Ok(()) };
    // What Go takes for true.
    if !matches!(account.object["metadata"]["annotations"][ENFORCE].as_str(), Some("1" | "t" | "T" | "true" | "True" | "TRUE")) {
        return Ok(());
    }
    match named.into_iter().find(|(list, secret)| !each(&account.object[*list]).any(|listed| listed["name"] == *secret)) {
        Some((list, secret)) => {
            let why = format!("secret {secret:?} is not allowed because service account {name} does not reference that secret in {list}");
            Err(Status::forbidden(review.kind, review.asked, &why).into())
        }
        None => Ok(()),
    }
}

/// The Secrets that a write brings into a Pod, each after the list of the account that must have it.
fn named<'a>(spec: &'a Value, old: Option<&Value>) -> Vec<(&'static str, &'a str)> {
    let of_container = |container: &'a Value| {
        let variables = each(&container["env"]).map(|variable| &variable["valueFrom"]["secretKeyRef"]["name"]);
        variables.chain(each(&container["envFrom"]).map(|source| &source["secretRef"]["name"]))
    };
    let listed_in = |list: &'static str| move |name: &'a Value| Some((list, name.as_str()?));
    if let Some(old) = old {
        let added =
            each(&spec["ephemeralContainers"]).filter(|container| !each(&old["ephemeralContainers"]).any(|known| known == *container));
        return added.flat_map(of_container).filter_map(listed_in("secrets")).collect();
    }
    let projected = |volume: &'a Value| each(&volume["projected"]["sources"]).map(|source| &source["secret"]["name"]);
    let volumes = each(&spec["volumes"]).flat_map(|volume| projected(volume).chain([&volume["secret"]["secretName"]]));
    let containers = each(&spec["initContainers"]).chain(each(&spec["containers"])).flat_map(of_container);
    let for_images = each(&spec["imagePullSecrets"]).map(|secret| &secret["name"]).filter_map(listed_in("imagePullSecrets"));
    volumes.chain(containers).filter_map(listed_in("secrets")).chain(for_images).collect()
}

fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
