//! Sends the Pods of a template through the admission of a server.

use k8s_openapi::api::core::v1::{Pod, PodSpec, ResourceQuota};
use piecework_api::{admission::quota::compute_usage, kinds, quantity::Quantity};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query},
};
use piecework_codec::Codec;
use piecework_explain::{Blocker, Cause};
use piecework_jobs::object::requests;
use serde_json::{Value, json};

use super::{rejection::describe_rejection, template::Template};

/// Admits the template's Pods and returns their blockers. Resident Pods are stored, so that they
/// count against quotas. Validation errors are left out unless `is_valid` is set.
pub async fn admit(
    client: &ApiClient,
    template: &mut Template,
    is_valid: bool,
) -> Result<Vec<Blocker>, Failure> {
    let path = namespace_path::<Pod>(template.namespace());
    let path = append_query(&path, &[("dryRun", if template.is_resident { "" } else { "All" })]);
    let mut blockers = Vec::new();
    let mut admitted = Vec::new();
    while admitted.len() < template.replicas {
        let mut pod = encode(&template.pod);
        pod["metadata"]["name"] = format!("check-{}-{}", template.document, admitted.len()).into();
        let failure = match client.post(&path, &pod).await {
            Ok(stored) => {
                admitted.push(stored);
                continue;
            }
            Err(failure) if failure.is_retryable() => return Err(failure),
            // Servers detect a name conflict last.
            Err(failure) if failure.has_reason("AlreadyExists") => break,
            Err(failure) if failure.code() != 403 && !is_valid => break,
            Err(failure) => failure,
        };
        blockers.extend(describe_rejection(&pod, &failure));
        // Admission stops at the first missing object, so try again without it.
        let Some(last) = blockers.last_mut() else { break };
        match remove_reference(template.pod.spec.get_or_insert_default(), &last.cause) {
            Some(field) => last.field = field.into(),
            None => break,
        }
    }
    if let Some(pod) = admitted.first() {
        template.pod = requests::decode(pod)?;
        if !template.is_resident && template.replicas > 1 {
            blockers.extend(check_gang_quota(client, template).await?);
        }
    }
    Ok(blockers)
}

/// Finds a quota without scopes that is too small for a gang. Dry runs only check each Pod alone.
async fn check_gang_quota(
    client: &ApiClient,
    template: &Template,
) -> Result<Option<Blocker>, Failure> {
    let Some(kind) = kinds::by_kind("v1", "Pod") else { return Ok(None) };
    let usage = compute_usage(kind, &encode(&template.pod).into());
    let path = namespace_path::<ResourceQuota>(template.namespace());
    let list = client.get(&path).await?;
    let count = template.replicas;
    let mut quotas = list["items"].as_array().into_iter().flatten().filter(|quota| {
        quota["spec"]["scopes"].is_null() && quota["spec"]["scopeSelector"].is_null()
    });
    let message = quotas.find_map(|quota| {
        usage.iter().find_map(|(resource, amount)| {
            let name = quota["metadata"]["name"].as_str()?;
            let limit = quota["spec"]["hard"][resource].as_str()?;
            (amount.nano.saturating_mul(count as i128) > Quantity::parse(limit).ok()?.nano).then(
                || format!("a gang of {count} Pods exceeds {resource}={limit} of quota {name}"),
            )
        })
    });
    Ok(message.map(|message| Blocker::new(Cause::Quota, "spec", message)))
}

/// Converts a typed object to JSON.
pub fn encode(object: &impl Codec) -> Value {
    json!(piecework_codec::to_value(object).unwrap_or_default())
}

/// Removes the reference to a missing object and returns its field.
fn remove_reference(spec: &mut PodSpec, cause: &Cause) -> Option<&'static str> {
    let Cause::MissingObject { kind, .. } = cause else { return None };
    match kind.as_str() {
        "ServiceAccount" => {
            let name = spec.service_account_name.take().or(spec.service_account.take());
            name.map(|_| "spec.serviceAccountName")
        }
        "PriorityClass" => {
            spec.priority = None;
            spec.preemption_policy = None;
            spec.priority_class_name.take().map(|_| "spec.priorityClassName")
        }
        "RuntimeClass" => {
            spec.overhead = None;
            spec.runtime_class_name.take().map(|_| "spec.runtimeClassName")
        }
        _ => None,
    }
}
