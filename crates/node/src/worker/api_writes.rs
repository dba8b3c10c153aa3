//! Writes that end a Pod's life in the API: its status and the final DELETE.
//!
//! In: the Pod and what to write. Out: what the server made of it. Never: without the uid as precondition (a new Pod may have the old
//! name).

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{DeleteParams, Preconditions};
use piecework_client::Api;
use piecework_client::metadata_only;
use piecework_client::patch::Patch;

use crate::context::Context;
use crate::pod::patch::status_patch;
use crate::registration::COMPONENT;

fn api(context: &Context, pod: &Pod) -> Api<Pod> {
    Api::namespaced(context.client.clone(), pod.metadata.namespace.as_deref().unwrap_or_default())
}

/// Writes the difference. Out: the Pod's version after it; None when there was none to write.
pub async fn write_status(context: &Context, pod: &Pod, status: &PodStatus) -> Result<Option<String>, kube::Error> {
    let Some(document) = status_patch(pod, status) else { return Ok(None) };
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let stored = metadata_only::patch_status(&api(context, pod), name, COMPONENT, &Patch::Strategic(document)).await?;
    Ok(stored.resource_version)
}

/// DELETE with grace 0. Ok also when the object, or this Pod of its name, is gone.
pub async fn final_delete(context: &Context, pod: &Pod) -> Result<(), kube::Error> {
    let parameters = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(Preconditions { uid: pod.metadata.uid.clone(), resource_version: None }),
        ..DeleteParams::default()
    };
    let (api, name) = (api(context, pod), pod.metadata.name.as_deref().unwrap_or_default());
    match metadata_only::delete(&api, name, &parameters).await {
        Ok(()) => Ok(()),
        Err(error) => metadata_only::unless_gone(&api, name, pod.metadata.uid.as_deref().unwrap_or_default(), error).await,
    }
}
