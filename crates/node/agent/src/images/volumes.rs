//! Finds the images of `image` volumes, under the same access rules as those of containers.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, ImageVolumeSource, Pod, VolumeMount};
use piecework_images::host;
use piecework_runtime::{Mount, Propagation};

use super::{Images, access, selection::PodImages};
use crate::{context::Context, resolve::ResolveError};

/// Admission restricts the host image only as a container's.
pub const HOST_IMAGE_REFUSAL: &str = "the host image cannot be a volume; use a hostPath volume";

/// Why an image cannot be mounted.
#[derive(Debug, thiserror::Error)]
enum ImageVolumeError {
    #[error("image volumes require the built-in runtime, and this node uses a CRI runtime")]
    CriRuntime,
    #[error("{HOST_IMAGE_REFUSAL}")]
    HostImage,
    #[error("image {0:?} is not on the node")]
    Missing(String),
    #[error(transparent)]
    Images(#[from] piecework_images::Error),
}

fn find_source<'a>(pod: &'a Pod, mount: &VolumeMount) -> Option<&'a ImageVolumeSource> {
    let volumes = pod.spec.as_ref()?.volumes.as_ref()?;
    volumes.iter().find(|volume| volume.name == mount.name)?.image.as_ref()
}

fn check_mountable(context: &Context, source: &ImageVolumeSource) -> Result<(), ImageVolumeError> {
    if matches!(context.images, Images::Runtime(_)) {
        Err(ImageVolumeError::CriRuntime)
    } else if source.reference.as_deref().is_some_and(host::is_reserved) {
        Err(ImageVolumeError::HostImage)
    } else {
        Ok(())
    }
}

/// Returns a stand-in for `container` for each image that must be pulled for its mounts.
pub fn list_pulls(context: &Context, pod: &Pod, container: &Container) -> Vec<Container> {
    let mounts = container.volume_mounts.iter().flatten();
    let mut sources = Vec::from_iter(mounts.filter_map(|mount| find_source(pod, mount)));
    sources.sort_by(|a, b| (&a.reference, &a.pull_policy).cmp(&(&b.reference, &b.pull_policy)));
    sources.dedup();
    sources.retain(|source| check_mountable(context, source).is_ok());
    let build = |source: &ImageVolumeSource| Container {
        name: container.name.clone(),
        image: source.reference.clone(),
        image_pull_policy: source.pull_policy.clone(),
        ..Container::default()
    };
    sources.into_iter().map(build).collect()
}

/// Fills in the layers of `mounts`, which begin with the container's `volumeMounts`, in order.
///
/// # Errors
///
/// Fails if an image is no longer present, or cannot be a volume on this node.
pub async fn add_layers(
    context: &Context,
    pod: &Pod,
    container: &Container,
    images: &PodImages,
    mounts: &mut [Mount],
) -> Result<(), ResolveError> {
    let requests = container.volume_mounts.as_deref().unwrap_or_default();
    for (request, mount) in requests.iter().zip(mounts) {
        let Some(source) = find_source(pod, request) else { continue };
        let layers = Box::pin(find_layers(context, pod, images, source)).await;
        mount.layers = Some(layers.map_err(|reason| ResolveError::set_up(&request.name, reason))?);
        // The host has no such mount to share.
        mount.propagation = Propagation::Private;
    }
    Ok(())
}

async fn find_layers(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
    source: &ImageVolumeSource,
) -> Result<Vec<PathBuf>, ImageVolumeError> {
    check_mountable(context, source)?;
    let reference = source.reference.as_deref().unwrap_or_default();
    let missing = || ImageVolumeError::Missing(reference.to_owned());
    let selected = images.get(reference).ok_or_else(missing)?;
    let found = access::find(context, pod, images, &selected).await;
    let image = found?.ok_or_else(missing)?;
    if image.layers.iter().any(|layer| layer == Path::new("/")) {
        return Err(ImageVolumeError::HostImage);
    }
    Ok(image.layers)
}
