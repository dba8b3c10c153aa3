//! Keeps a Pod from using another namespace's imported image, and a team member from using one that
//! took another namespace's credentials to pull.
//!
//! A pulled image has a file for each namespace that has pulled it, or one for all if that took no
//! Secret. Any other member has to pull it too, which transfers only the manifest. The functions
//! block briefly.

use std::{collections::BTreeSet, fs, io};

use k8s_openapi::api::core::v1::Pod;
use piecework_api::team::ACCOUNT_ANNOTATION;
use piecework_images::{Error, Image, host, server::ServerImage};

use crate::{context::Context, host::paths::Paths, pod::spec::find_annotation};

/// Marks an image that was pulled without Secrets. The name of a namespace has no dot.
const PUBLIC: &str = "all.namespaces";

/// Looks up an image, leaving out one that the Pod may not use yet.
///
/// # Errors
///
/// Fails if the reference is invalid or the backend cannot be queried.
pub async fn find(context: &Context, pod: &Pod, reference: &str) -> Result<Option<Image>, Error> {
    let is_member = find_annotation(pod, ACCOUNT_ANNOTATION).is_some();
    if is_member && reference == host::PROCESS_NAME {
        // It runs as the member, so the node does not have to allow host processes.
        return Ok(Some(host::build_process_image()));
    }
    let image = context.images.get(reference).await?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    Ok(image.filter(|image| {
        if let Some(imported) = ServerImage::parse(reference) {
            return imported.is_visible_in(namespace);
        }
        // A lookup by ID finds the images of all namespaces.
        let imports: Vec<_> =
            image.references.iter().filter_map(|name| ServerImage::parse(name)).collect();
        if !imports.is_empty() && imports.len() == image.references.len() {
            return imports.iter().any(|imported| imported.is_visible_in(namespace));
        }
        !is_member || !image.pulled || may_use(&context.paths, pod, &image.id)
    }))
}

/// Returns the IDs of the images whose blobs a member's pull can skip, or `None` for other Pods.
///
/// # Errors
///
/// Fails if the images cannot be listed.
pub async fn list_usable(context: &Context, pod: &Pod) -> Result<Option<BTreeSet<String>>, Error> {
    if find_annotation(pod, ACCOUNT_ANNOTATION).is_none() {
        return Ok(None);
    }
    let mut images = context.images.list().await?;
    images.retain(|image| !image.pulled || may_use(&context.paths, pod, &image.id));
    Ok(Some(images.into_iter().map(|image| image.id).collect()))
}

fn may_use(paths: &Paths, pod: &Pod, id: &str) -> bool {
    paths.image_pulls(id).join(PUBLIC).exists() || paths.image_pull(id, pod).exists()
}

/// Notes that the Pod has pulled the image `id`.
///
/// # Errors
///
/// Fails if the record cannot be written.
pub fn record_pull(paths: &Paths, pod: &Pod, id: &str) -> io::Result<()> {
    let secrets = pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref());
    let marker = match secrets.unwrap_or_default() {
        [] => paths.image_pulls(id).join(PUBLIC),
        _ => paths.image_pull(id, pod),
    };
    fs::create_dir_all(paths.image_pulls(id))?;
    fs::write(marker, "")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn image_pulled_with_a_secret_needs_a_pull_by_each_namespace() {
        let directory = tempfile::tempdir().unwrap();
        let paths = Paths::new(directory.path().to_owned());
        let [alice, bob] = [("alice", json!([{"name": "key"}])), ("bob", json!([]))].map(
            |(namespace, secrets)| {
                let spec = json!({"containers": [], "imagePullSecrets": secrets});
                let pod = json!({"metadata": {"namespace": namespace}, "spec": spec});
                serde_json::from_value::<Pod>(pod).unwrap()
            },
        );
        assert!(!may_use(&paths, &bob, "private"), "an interrupted pull leaves no record");
        record_pull(&paths, &bob, "public").unwrap();
        assert!(may_use(&paths, &alice, "public"));
        record_pull(&paths, &alice, "public").unwrap();
        record_pull(&paths, &alice, "private").unwrap();
        assert!(may_use(&paths, &bob, "public") && may_use(&paths, &alice, "private"));
        assert!(!may_use(&paths, &bob, "private"));
        record_pull(&paths, &bob, "private").unwrap();
        assert!(may_use(&paths, &bob, "private"));
    }
}
