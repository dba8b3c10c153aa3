//! Reads the records of a command's lost Pods, before their items are given to others (ADR 0065).

use std::{sync::Arc, time::Duration};

use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{Client, ResourceExt};
use piecework_batch_api::{
    history::{Attempt, GROUP, Page, RESOURCE, VERSION},
    items::ItemRules,
};
use piecework_client::{path::escape, untyped::append_query};
use piecework_reconcile::{batch::records, ownership};

/// The time until unreadable records are requested again.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Adds their recorded successes to those of `pods` whose status may lack some. Returns `false` if
/// some records are unreadable. Their Pods then look as if they were still terminating.
pub async fn complete_pods(
    client: &Client,
    job: &Job,
    pods: &mut [Arc<Pod>],
    now: Timestamp,
) -> bool {
    if !ItemRules::succeeds_once(job) || job.metadata.deletion_timestamp.is_some() {
        return true;
    }
    let mut is_readable = true;
    for pod in pods {
        if !records::may_lag_records(pod) {
            continue;
        }
        if is_readable {
            match list_attempts(client, job, pod).await {
                Ok(attempts) => {
                    if let Some(updated) = records::apply_successes(pod, &attempts) {
                        *pod = Arc::new(updated);
                    }
                    continue;
                }
                // A Kubernetes API server has no records, and neither has a purged Job.
                Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404 | 410) => break,
                Err(error) => {
                    tracing::debug!(pod = pod.name_any(), %error, "failed to read records")
                }
            }
        }
        is_readable = false;
        *pod = Arc::new(records::hold(pod, now));
    }
    is_readable
}

async fn list_attempts(client: &Client, job: &Job, pod: &Pod) -> kube::Result<Vec<Attempt>> {
    let path = format!(
        "/apis/{GROUP}/{VERSION}/namespaces/{}/{RESOURCE}/{}/attempts?synced=true&pod={}",
        escape(&job.namespace().unwrap_or_default()),
        escape(ownership::uid(&job.metadata)),
        escape(&pod.name_any()),
    );
    let mut attempts = Vec::new();
    let mut next = Some(String::new());
    while let Some(token) = next {
        let request = Request::get(append_query(&path, &[("continue", &token)])).body(Vec::new());
        let page: Page<Attempt> = client.request(request.map_err(kube::Error::HttpError)?).await?;
        attempts.extend(page.items);
        next = page.metadata.continue_token;
    }
    Ok(attempts)
}
