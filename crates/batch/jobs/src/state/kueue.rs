//! Finds the Kueue Workload of a Job, with the user's own permissions.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_api::custom_owner::CustomOwner;
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, append_query},
};
use piecework_explain::kueue::{GROUP, JOB_UID_LABEL, QUEUE_LABEL, QueueEntry, WorkloadLookup};
use serde_json::Value;

use crate::limits::MAX_OWNER_DEPTH;

/// Returns `None` if neither the Job nor an owner is known to have a Workload or to name a queue.
pub async fn find_entry(client: &ApiClient, job: &Job) -> Option<QueueEntry> {
    let namespace = job.namespace().unwrap_or_default();
    let mut queue = job.labels().get(QUEUE_LABEL).cloned();
    let mut uids = vec![job.uid()?];
    // Kueue queues the outermost object, such as the TrainJob of a JobSet.
    let mut next = CustomOwner::from_metadata(&job.metadata);
    while let Some(owner) = next.take().filter(|_| uids.len() <= MAX_OWNER_DEPTH) {
        if let Some(object) = read_owner(client, &namespace, &owner).await {
            queue = read_text(&object["metadata"]["labels"][QUEUE_LABEL]).or(queue);
            next = CustomOwner::from_object(&object.into());
        }
        uids.push(owner.uid);
    }
    let workload = match read_workload(client, &namespace, &uids).await {
        Ok(Some(mut workload)) => {
            queue = Some(read_text(&workload["spec"]["queueName"]).unwrap_or_default());
            WorkloadLookup::Found {
                name: read_text(&workload["metadata"]["name"])?,
                is_active: workload["spec"]["active"] != false,
                status: serde_json::from_value(workload["status"].take()).unwrap_or_default(),
            }
        }
        Ok(None) => WorkloadLookup::Missing,
        Err(failure) => match failure.code() {
            403 => WorkloadLookup::Unreadable("Forbidden".into()),
            404 => WorkloadLookup::NotInstalled,
            _ => WorkloadLookup::Unreadable(failure.to_string()),
        },
    };
    Some(QueueEntry { queue: queue?, workload })
}

async fn read_owner(client: &ApiClient, namespace: &str, owner: &CustomOwner) -> Option<Value> {
    let (group, version) = owner.split_api_version();
    let root = format!("/apis/{}/{}", escape(group), escape(version));
    let discovery = client.get(&root).await.ok()?;
    let resource = discovery["resources"].as_array()?.iter().find(|r| r["kind"] == *owner.kind)?;
    let plural = resource["name"].as_str()?.split('/').next()?;
    let path = format!(
        "{root}/namespaces/{}/{}/{}",
        escape(namespace),
        escape(plural),
        escape(&owner.name)
    );
    client.get(&path).await.ok()
}

/// Returns the newest Workload of the objects with these UIDs.
async fn read_workload(
    client: &ApiClient,
    namespace: &str,
    uids: &[String],
) -> Result<Option<Value>, Failure> {
    let group = client.get(&format!("/apis/{GROUP}")).await?;
    let version = group["preferredVersion"]["version"].as_str().unwrap_or_default();
    let path =
        format!("/apis/{GROUP}/{}/namespaces/{}/workloads", escape(version), escape(namespace));
    let selector = format!("{JOB_UID_LABEL} in ({})", uids.join(","));
    let list = client.get(&append_query(&path, &[("labelSelector", &selector)])).await?;
    let workloads = list["items"].as_array().into_iter().flatten();
    Ok(workloads.max_by_key(|each| read_text(&each["metadata"]["creationTimestamp"])).cloned())
}

fn read_text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}
