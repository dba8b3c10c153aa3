//! Finds out whether an image has `sh` by starting it, because only the cluster may be able to
//! pull it (ADR 0062).

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_api::pod::has_terminated;
use piecework_batch_api::launcher;
use piecework_client::{
    path::{escape, namespace_path},
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use serde_json::{Value, json};

use crate::{
    limits::{SHELL_PROBE_INTERVAL, SHELL_PROBE_TIMEOUT},
    object::{
        access::{main_container_mut, pod_spec, pod_spec_mut},
        fields::encode,
        requests::decode,
        status::{find_main_state, find_startup_problems},
    },
};

/// Returns whether the launcher of a translated Job is known to be unable to start.
pub(super) async fn lacks_shell(client: &ApiClient, job: &Job) -> bool {
    let namespace = job.namespace().unwrap_or_default();
    let path = namespace_path::<Job>(&namespace);
    let Ok(probe) = build_probe(job.clone()) else { return false };
    // Creating the real Job reports what is wrong.
    let created = client.post(&path, &probe).await.and_then(|job| decode::<Job>(&job));
    let Ok(name) = &created.map(|job| job.name_any()) else { return false };
    client.inform("checking whether the image has `sh`");
    let pod =
        tokio::time::timeout(SHELL_PROBE_TIMEOUT, wait_for_pod(client, &namespace, name)).await;
    let options = json!({"propagationPolicy": "Background"});
    let _ = client.delete(&format!("{path}/{}", escape(name)), &options).await;
    matches!(pod, Ok(Ok(pod)) if launcher::lacks_shell(&pod))
}

/// Returns a Job whose launcher has an empty script. It removes itself if this process is killed.
fn build_probe(mut job: Job) -> Result<Value, Failure> {
    pod_spec_mut(&mut job).init_containers = None;
    let container = main_container_mut(&mut job);
    if let Some([_, _, script, ..]) = container.command.as_deref_mut() {
        script.clear();
    }
    // Quotas can require the other resources, but there is no need to wait for a device.
    if let Some(resources) = &mut container.resources {
        for amounts in resources.requests.iter_mut().chain(&mut resources.limits) {
            amounts.retain(|name, _| !name.contains('/'));
        }
    }
    Ok(json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"generateName": "piecework-shell-probe-"},
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": SHELL_PROBE_TIMEOUT.as_secs(),
            "ttlSecondsAfterFinished": SHELL_PROBE_TIMEOUT.as_secs(),
            "template": {"spec": encode(pod_spec(&job))?},
        },
    }))
}

/// Returns the Pod of the Job `name` once it has ended or cannot start.
async fn wait_for_pod(client: &ApiClient, namespace: &str, name: &str) -> Result<Pod, Failure> {
    let path = namespace_path::<Pod>(namespace);
    let path = append_query(&path, &[("labelSelector", format!("job-name={name}").as_str())]);
    loop {
        tokio::time::sleep(SHELL_PROBE_INTERVAL).await;
        for pod in list(client, &path).await?.0 {
            let pod: Pod = decode(&pod)?;
            let has_run = find_main_state(&pod).is_some_and(|state| state.terminated.is_some());
            if has_run || has_terminated(&pod) || !find_startup_problems(&pod).is_empty() {
                return Ok(pod);
            }
        }
    }
}
