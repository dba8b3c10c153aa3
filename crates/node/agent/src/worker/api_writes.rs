//! The worker's API writes: status patches and the final DELETE. Both use the UID as a
//! precondition, since a new Pod may reuse the name.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{DeleteParams, Preconditions};
use piecework_client::{Api, metadata_only, patch::Patch};

use crate::{context::Context, pod::patch::build_status_patch, registration::COMPONENT};

fn api(context: &Context, pod: &Pod) -> Api<Pod> {
    Api::namespaced(context.client.clone(), pod.metadata.namespace.as_deref().unwrap_or_default())
}

/// Patches the Pod's status and returns the new resource version, or `None` if nothing changed.
///
/// # Errors
///
/// Returns the API error if the patch fails.
pub async fn write_status(
    context: &Context,
    pod: &Pod,
    status: &PodStatus,
) -> Result<Option<String>, kube::Error> {
    let Some(document) = build_status_patch(pod, status) else { return Ok(None) };
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let stored = metadata_only::patch_status(
        &api(context, pod),
        name,
        COMPONENT,
        &Patch::Strategic(document),
    )
    .await?;
    Ok(stored.resource_version)
}

/// Deletes the Pod with a grace period of 0.
///
/// # Errors
///
/// Returns the API error, unless the Pod is already gone or has been replaced.
pub async fn final_delete(context: &Context, pod: &Pod) -> Result<(), kube::Error> {
    delete_within(context, pod, Some(0)).await
}

/// Deletes the Pod with this grace period, or else its own.
///
/// # Errors
///
/// Returns the API error, unless the Pod is already gone or has been replaced.
pub async fn delete_within(
    context: &Context,
    pod: &Pod,
    grace_period_seconds: Option<u32>,
) -> Result<(), kube::Error> {
    let parameters = DeleteParams {
        grace_period_seconds,
        preconditions: Some(Preconditions {
            uid: pod.metadata.uid.clone(),
            resource_version: None,
        }),
        ..DeleteParams::default()
    };
    let api = api(context, pod);
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    match metadata_only::delete(&api, name, &parameters).await {
        Ok(()) => Ok(()),
        Err(error) => {
            metadata_only::ignore_if_deleted(
                &api,
                name,
                pod.metadata.uid.as_deref().unwrap_or_default(),
                error,
            )
            .await
        }
    }
}
