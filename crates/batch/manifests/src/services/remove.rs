//! Deletes the services that a run has created, with a short grace period.

use futures::future::join_all;
use piecework_api::reserved::HOST_PROCESS_IMAGE;
use piecework_client::untyped::{ApiClient, Failure, Reporter, object::SelectedObject};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{
    ServiceWorkload, Services,
    state::{list_pods, pod_path},
};
use crate::{
    fields::items,
    limits::{SERVICE_GRACE_SECONDS, SERVICE_POLL_INTERVAL, SERVICE_REMOVAL_TIMEOUT},
};

/// The volumes whose contents end with their Pod, or that it cannot change.
const PASSING_VOLUMES: [&str; 6] =
    ["configMap", "downwardAPI", "emptyDir", "image", "projected", "secret"];

impl Services {
    /// Deletes the created webhook configurations and services, waits for their Pods to end, and
    /// reports the results.
    pub async fn remove(&self, client: &ApiClient, reporter: &dyn Reporter) {
        let report = |removal: Result<String, String>| match removal {
            Ok(note) => reporter.inform(&note),
            Err(problem) => reporter.report(&problem),
        };
        for (object, uid) in &self.webhook_configurations {
            let path = object.path();
            let options = json!({"preconditions": {"uid": uid}});
            report(describe_removal(object, client.delete(&path, &options)).await);
        }
        // One service may hand its data to another as it stops.
        let mut is_patient = !self.is_temporary;
        for workload in &self.workloads {
            let pods = list_pods(client, &workload.applied).await;
            is_patient |= !pods.is_ok_and(|pods| !pods.iter().any(needs_time_to_stop));
        }
        let removals = self.workloads.iter().map(async |workload| {
            let name = workload.object.qualified_name();
            if !workload.is_created {
                return Ok(format!("{name} existed before this run and keeps running"));
            }
            describe_removal(&workload.object, workload.remove(client, is_patient)).await
        });
        join_all(removals).await.into_iter().for_each(report);
        if !self.definitions.is_empty() && self.workloads.iter().any(|each| each.is_created) {
            reporter.warn(&format!(
                "these definitions and their objects remain: {}; if they need a deleted \
                 service for conversion or finalizers, install it with `piecework apply`",
                self.definitions.join(", ")
            ));
        }
    }
}

async fn describe_removal<T>(
    object: &SelectedObject,
    removal: impl Future<Output = Result<T, Failure>>,
) -> Result<String, String> {
    let name = object.qualified_name();
    match timeout(SERVICE_REMOVAL_TIMEOUT, removal).await {
        // A conflict means that another object has taken the name.
        Ok(Err(failure)) if !matches!(failure.code(), 404 | 409) => {
            Err(format!("failed to delete {name}: {failure}"))
        }
        Ok(_) => Ok(format!("{name} deleted")),
        Err(_) => Err(format!("timed out waiting for {name} to be deleted")),
    }
}

impl ServiceWorkload {
    /// Unless it `is_patient`, waits only briefly after the Pods were asked to stop.
    async fn remove(&self, client: &ApiClient, is_patient: bool) -> Result<(), Failure> {
        let path = self.object.path();
        let uid = &self.applied["metadata"]["uid"];
        let options = json!({"propagationPolicy": "Foreground", "preconditions": {"uid": uid}});
        client.delete(&path, &options).await?;
        let mut are_stopping = false;
        while client.get(&path).await?["metadata"]["uid"] == *uid {
            if are_stopping && !is_patient {
                // The end of the server kills them, and records their logs.
                break;
            }
            let pods = list_pods(client, &self.applied).await?;
            are_stopping = pods.iter().all(|pod| pod["metadata"]["deletionTimestamp"].is_string());
            // A process that ignores SIGTERM would otherwise hold up the run for 30 seconds.
            for pod in pods {
                let metadata = &pod["metadata"];
                if metadata["deletionGracePeriodSeconds"].as_u64() > Some(SERVICE_GRACE_SECONDS) {
                    let options = json!({
                        "gracePeriodSeconds": SERVICE_GRACE_SECONDS,
                        "preconditions": {"uid": metadata["uid"]},
                    });
                    // The Pod is already being deleted.
                    let _ = client.delete(&pod_path(&pod), &options).await;
                }
            }
            sleep(SERVICE_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Returns whether a Pod can write something that outlives it, or has a hook for its end.
pub(super) fn needs_time_to_stop(pod: &Value) -> bool {
    let spec = &pod["spec"];
    let mut containers = items(&spec["initContainers"]).chain(items(&spec["containers"]));
    items(&spec["volumes"]).any(|volume| PASSING_VOLUMES.iter().all(|kind| volume[kind].is_null()))
        || containers.any(|container| {
            container["image"] == HOST_PROCESS_IMAGE
                || container["lifecycle"]["preStop"].is_object()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_that_can_keep_something_needs_time_to_stop() {
        for (spec, expected) in [
            (json!({"containers": [{"image": "redis"}]}), false),
            (json!({"volumes": [{"emptyDir": {}}, {"projected": {}}]}), false),
            (json!({"volumes": [{"emptyDir": {}}, {"persistentVolumeClaim": {}}]}), true),
            (json!({"volumes": [{"hostPath": {}}]}), true),
            (json!({"containers": [{"image": HOST_PROCESS_IMAGE}]}), true),
            (json!({"initContainers": [{"lifecycle": {"preStop": {}}}]}), true),
        ] {
            assert_eq!(needs_time_to_stop(&json!({"spec": spec})), expected, "{spec}");
        }
    }
}
