//! Pods that somebody takes from their Job: its controller has to adopt one again that has lost its owner, and to release one that has lost
//! its label.
//!
//! In: a Job that never ends by itself. Out: the first law that is broken. Never: a memory of its own: a label says which Pods were taken,
//! so the server may die at any moment.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams},
};
use rand::{Rng, rngs::StdRng};
use serde_json::json;

use crate::{
    audit::{CONTROLLER_UID, TRACKING},
    wait::next,
};

/// The label of a Pod that was taken; its value is the uid of the Job.
pub const TAKEN_FROM: &str = "crash.piecework.dev/taken-from";

/// Takes a running Pod from the Job with this uid. Out: whether it had one.
pub async fn take(pods: &Api<Pod>, job: &str, random: &mut StdRng) -> Result<bool> {
    let running = ListParams::default().labels(&format!("{CONTROLLER_UID}={job}")).fields("status.phase=Running");
    let Some(pod) = pods.list(&running).await?.into_iter().find(stays) else { return Ok(false) };
    let mut metadata = json!({"resourceVersion": pod.metadata.resource_version, "labels": {TAKEN_FROM: job}});
    if random.random_bool(0.5) {
        metadata["ownerReferences"] = json!(null);
    } else {
        metadata["labels"][CONTROLLER_UID] = json!("nobody");
    }
    match pods.patch(&pod.name_any(), &PatchParams::default(), &Patch::Merge(json!({"metadata": metadata}))).await {
        // It has just ended, or gone.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(false),
        patched => Ok(patched.map(|_| true)?),
    }
}

/// Waits until the Job with this uid owns those of its taken Pods that it selects, and no others. These are deleted.
pub async fn settle(pods: &Api<Pod>, job: &str) -> Result<()> {
    let taken = ListParams::default().labels(&format!("{TAKEN_FROM}={job}"));
    let is_selected = |pod: &Pod| pod.labels().get(CONTROLLER_UID).is_some_and(|uid| uid == job);
    let is_owned = |pod: &Pod| pod.owner_references().iter().any(|owner| owner.uid == job && owner.controller == Some(true));
    let settled = loop {
        let list = pods.list(&taken).await?;
        let Some(pod) = list.iter().find(|pod| stays(pod) && is_owned(pod) != is_selected(pod)) else { break list };
        let revision = list.metadata.resource_version.clone().unwrap_or_default();
        next(pods, &taken, &revision).await.with_context(|| format!("neither adopted nor released: {}", json!(pod.metadata)))?;
    };
    for pod in settled.iter().filter(|pod| stays(pod)) {
        let is_tracked = pod.finalizers().iter().any(|finalizer| finalizer == TRACKING);
        let runs = pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
        if is_owned(pod) {
            ensure!(is_tracked || !runs, "adopted, and never to be counted: {}", json!(pod.metadata));
        } else {
            ensure!(!is_tracked, "released, and never to go: {}", json!(pod.metadata));
            pods.delete(&pod.name_any(), &DeleteParams::default()).await?;
        }
    }
    Ok(())
}

fn stays(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
}
