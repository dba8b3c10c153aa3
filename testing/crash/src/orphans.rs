//! Detaches Pods from an endless Job to exercise adoption and release.
//!
//! The Job controller must adopt a Pod that lost its owner reference and release one that lost its
//! label. Detached Pods are tracked only by a label, so the server may crash at any time.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams},
};
use rand::{RngExt, rngs::StdRng};
use serde_json::json;

use crate::{
    audit::{CONTROLLER_UID, TRACKING_FINALIZER},
    wait::wait_for_event,
};

/// The label on a detached Pod. Its value is the Job's UID.
pub const DETACHED_LABEL: &str = "crash.piecework.dev/taken-from";

/// Detaches a running Pod from the Job with UID `job`, and returns whether there was one. Adds its
/// UID to `released` if the Job will not adopt it again.
pub async fn detach_pod(
    pods: &Api<Pod>,
    job: &str,
    random: &mut StdRng,
    released: &mut BTreeSet<String>,
) -> Result<bool> {
    let running = ListParams::default()
        .labels(&format!("{CONTROLLER_UID}={job}"))
        .fields("status.phase=Running");
    let Some(pod) = pods.list(&running).await?.into_iter().find(is_not_terminating) else {
        return Ok(false);
    };
    let mut metadata =
        json!({"resourceVersion": pod.metadata.resource_version, "labels": {DETACHED_LABEL: job}});
    if random.random_bool(0.5) {
        metadata["ownerReferences"] = json!(null);
    } else {
        metadata["labels"][CONTROLLER_UID] = json!("nobody");
        released.extend(pod.uid());
    }
    match pods
        .patch(
            &pod.name_any(),
            &PatchParams::default(),
            &Patch::Merge(json!({"metadata": metadata})),
        )
        .await
    {
        // The Pod has just changed or been deleted.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(false),
        patched => Ok(patched.map(|_| true)?),
    }
}

/// Waits until the Job with UID `job` owns exactly the detached Pods that it selects, then deletes
/// the released ones.
///
/// # Errors
///
/// Fails on a timeout, a failed request or an incorrect tracking finalizer.
pub async fn settle(pods: &Api<Pod>, job: &str) -> Result<()> {
    let detached = ListParams::default().labels(&format!("{DETACHED_LABEL}={job}"));
    let is_selected = |pod: &Pod| pod.labels().get(CONTROLLER_UID).is_some_and(|uid| uid == job);
    let is_owned = |pod: &Pod| {
        pod.owner_references()
            .iter()
            .any(|owner| owner.uid == job && owner.controller == Some(true))
    };
    let settled = loop {
        let list = pods.list(&detached).await?;
        let Some(pod) =
            list.iter().find(|pod| is_not_terminating(pod) && is_owned(pod) != is_selected(pod))
        else {
            break list;
        };
        let revision = list.metadata.resource_version.clone().unwrap_or_default();
        wait_for_event(pods, &detached, &revision)
            .await
            .with_context(|| format!("neither adopted nor released: {}", json!(pod.metadata)))?;
    };
    for pod in settled.iter().filter(|pod| is_not_terminating(pod)) {
        let is_tracked = pod.finalizers().iter().any(|finalizer| finalizer == TRACKING_FINALIZER);
        let is_running =
            pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
        if is_owned(pod) {
            ensure!(
                is_tracked || !is_running,
                "adopted Pod lacks the tracking finalizer: {}",
                json!(pod.metadata)
            );
        } else {
            ensure!(
                !is_tracked,
                "released Pod still has the tracking finalizer: {}",
                json!(pod.metadata)
            );
            pods.delete(&pod.name_any(), &DeleteParams::default()).await?;
        }
    }
    Ok(())
}

fn is_not_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
}
