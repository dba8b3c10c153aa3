//! Accounts for the Pods of a manifest that do work without a Job.

use piecework_client::untyped::{ApiClient, Failure, Reporter, object::SelectedObject};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{
    document::Document,
    fields::{items, matches_selector},
    limits::{BARE_POD_TIMEOUT, SERVICE_POLL_INTERVAL},
};

/// Returns whether a stored object is a Pod that is meant to end. One that has a port or a Service
/// is a server, whatever its restart policy.
pub fn is_work(object: &Value, documents: &[Document]) -> bool {
    let spec = &object["spec"];
    let labels = &object["metadata"]["labels"];
    let mut services = documents.iter().filter(|document| document.kind() == "Service");
    object["kind"] == "Pod"
        && matches!(spec["restartPolicy"].as_str(), Some("Never" | "OnFailure"))
        && items(&spec["containers"]).all(|container| container["ports"][0].is_null())
        && !services.any(|each| matches_selector(&each.object, |key, value| labels[key] == *value))
}

/// Waits a limited time for `pods` to succeed, since one may only be sleeping for `exec`.
///
/// # Errors
///
/// Names each Pod that has failed, is unfinished or is gone. Also fails if the server does.
pub async fn wait(
    client: &ApiClient,
    pods: &[SelectedObject],
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut failures = Vec::new();
    for pod in pods {
        let name = pod.qualified_name();
        let seconds = BARE_POD_TIMEOUT.as_secs();
        reporter.inform(&format!("waiting up to {seconds} seconds for {name} to end"));
        let problem = loop {
            let live = match client.get(&pod.path()).await {
                // It may have been preempted.
                Err(failure) if failure.is_not_found() => {
                    break Some("was deleted, so its result is unknown");
                }
                result => result?,
            };
            match live["status"]["phase"].as_str() {
                Some("Succeeded") => break None,
                Some("Failed") => break Some("failed"),
                _ if started.elapsed() >= BARE_POD_TIMEOUT => break Some("has not finished"),
                _ => sleep(SERVICE_POLL_INTERVAL).await,
            }
        };
        failures.extend(problem.map(|problem| {
            Failure::usage(format!(
                "{name} {problem}; follow it with --only {name}, or leave it out with --skip {name}"
            ))
        }));
    }
    Failure::combine(failures)
}
