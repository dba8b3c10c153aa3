//! Keeps a Pod from using another namespace's imported image, and a team member from using one that
//! took another namespace's credentials to pull.
//!
//! A pulled image has a file for each namespace that has pulled it, or one for all if that took no
//! Secret. Any other has to pull it too, which proves its access. The files are named by UID, so a
//! namespace inherits nothing from an earlier one of its name. The functions block briefly.

use std::{collections::BTreeSet, fs};

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::team::ACCOUNT_ANNOTATION;
use piecework_images::{
    Error, Image,
    engine::{EngineImage, EngineUse},
    host,
    server::{SHARED_NAMESPACE, ServerImage},
};

use super::{Images, selection::PodImages};
use crate::{
    context::Context,
    host::paths::Paths,
    pod::spec::{belongs_to_member, find_annotation},
};

/// Marks an image that was pulled without Secrets. A UID has no dot.
const PUBLIC: &str = "all.namespaces";

/// Looks up an image, leaving out one that the Pod may not use yet.
pub async fn find(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
    reference: &str,
) -> Result<Option<Image>, Error> {
    let is_member = find_annotation(pod, ACCOUNT_ANNOTATION).is_some();
    if is_member && reference == host::PROCESS_NAME {
        // It runs as the member, so the node does not have to allow host processes.
        return Ok(Some(host::build_process_image()));
    }
    let Some(image) = context.images.get(reference).await? else { return Ok(None) };
    let imports: Option<Vec<ServerImage>> = match ServerImage::parse(reference) {
        Some(imported) => Some(vec![imported]),
        // A lookup by ID finds the images of all namespaces.
        None => image.references.iter().map(|name| ServerImage::parse(name)).collect(),
    };
    let needs_pull = match imports.filter(|imports| !imports.is_empty()) {
        Some(imports) => imports.iter().all(|imported| imported.namespace != SHARED_NAMESPACE),
        None => is_member && image.pulled,
    };
    let is_usable = !needs_pull
        || may_use(&context.paths, images.fetch_namespace_uid(context, pod).await?, &image.id);
    Ok(is_usable.then_some(image))
}

/// Returns what the Pod may do with Docker and Podman. Their images belong to the node's owner.
pub fn find_engine_use(context: &Context, pod: &Pod) -> EngineUse {
    match &context.images {
        Images::Store(store) if !belongs_to_member(pod) => store.engines,
        _ => EngineUse::Never,
    }
}

/// Returns the IDs of the images whose blobs a member's pull can skip, or `None` for other Pods.
///
/// # Errors
///
/// Fails if the images cannot be listed, or the server does not answer.
pub async fn list_usable(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
) -> Result<Option<BTreeSet<String>>, Error> {
    if find_annotation(pod, ACCOUNT_ANNOTATION).is_none() {
        return Ok(None);
    }
    let namespace_uid = images.fetch_namespace_uid(context, pod).await?;
    let mut images = context.images.list().await?;
    images.retain(|image| !image.pulled || may_use(&context.paths, namespace_uid, &image.id));
    Ok(Some(images.into_iter().map(|image| image.id).collect()))
}

fn may_use(paths: &Paths, namespace_uid: &str, id: &str) -> bool {
    paths.image_pulls(id).join(PUBLIC).exists() || paths.image_pull(id, namespace_uid).exists()
}

/// Notes that the Pod has pulled the image `id` as `reference`.
///
/// # Errors
///
/// Fails if the record cannot be written, or the server does not answer.
pub async fn record_pull(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
    reference: &str,
    id: &str,
) -> Result<(), Error> {
    let paths = &context.paths;
    let marker = match choose_audience(pod, reference) {
        Some(Audience::Everyone) => paths.image_pulls(id).join(PUBLIC),
        Some(Audience::Namespace) => {
            paths.image_pull(id, images.fetch_namespace_uid(context, pod).await?)
        }
        None => return Ok(()),
    };
    let written = fs::create_dir_all(paths.image_pulls(id)).and_then(|()| fs::write(marker, ""));
    written
        .map_err(|source| Error::Io { context: format!("record the pull of {reference}"), source })
}

/// Who may use an image after a pull.
#[derive(Debug, PartialEq)]
enum Audience {
    Everyone,
    Namespace,
}

/// Returns `None` if [`find`] needs no record of the pull.
fn choose_audience(pod: &Pod, reference: &str) -> Option<Audience> {
    let secrets = pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref());
    match (ServerImage::parse(reference), secrets.unwrap_or_default()) {
        (Some(image), _) => (image.namespace != SHARED_NAMESPACE).then_some(Audience::Namespace),
        // Without a record, no member can use it.
        (None, _) if EngineImage::parse(reference).is_some() => None,
        (None, []) => Some(Audience::Everyone),
        (None, _) => find_annotation(pod, ACCOUNT_ANNOTATION).map(|_| Audience::Namespace),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn imports_and_images_pulled_with_a_secret_need_a_pull_by_each_namespace() {
        let imported = format!("piecework.dev/imported/alice@sha256:{}", "0".repeat(64));
        for (reference, secrets, expected) in [
            ("sim:1", json!([]), Audience::Everyone),
            ("sim:1", json!([{"name": "key"}]), Audience::Namespace),
            (imported.as_str(), json!([]), Audience::Namespace),
        ] {
            let pod = json!({
                "metadata": {"annotations": {ACCOUNT_ANNOTATION: "alice"}},
                "spec": {"containers": [], "imagePullSecrets": secrets},
            });
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assert_eq!(choose_audience(&pod, reference), Some(expected));
        }
    }

    #[test]
    fn a_copy_from_an_engine_is_not_shared_with_members() {
        let copy = format!("piecework.dev/podman@sha256:{}", "0".repeat(64));
        assert_eq!(choose_audience(&Pod::default(), &copy), None);
    }
}
