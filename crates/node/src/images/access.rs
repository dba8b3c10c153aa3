//! Keeps a team member from using an image that took another namespace's credentials to pull.
//!
//! Such an image has a directory with a file for each namespace that has pulled it. A member who is
//! not listed has to pull it too, which transfers only the manifest. The functions block briefly.

use std::{fs, io};

use k8s_openapi::api::core::v1::Pod;
use piecework_api::team::ACCOUNT_ANNOTATION;
use piecework_images::{Error, Image, host};

use crate::{context::Context, host::paths::Paths, pod::spec::find_annotation};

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
    Ok(image.filter(|image| !is_member || !image.pulled || may_use(&context.paths, pod, &image.id)))
}

fn may_use(paths: &Paths, pod: &Pod, id: &str) -> bool {
    !paths.image_pulls(id).exists() || paths.image_pull(id, pod).exists()
}

/// Notes that the Pod has pulled the image `id`.
///
/// # Errors
///
/// Fails if the record cannot be written.
pub fn record_pull(paths: &Paths, pod: &Pod, id: &str) -> io::Result<()> {
    let secrets = pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref());
    if secrets.unwrap_or_default().is_empty() && may_use(paths, pod, id) {
        return Ok(());
    }
    fs::create_dir_all(paths.image_pulls(id))?;
    fs::write(paths.image_pull(id, pod), "")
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
        record_pull(&paths, &bob, "public").unwrap();
        record_pull(&paths, &alice, "private").unwrap();
        assert!(may_use(&paths, &alice, "public") && may_use(&paths, &alice, "private"));
        assert!(!may_use(&paths, &bob, "private"));
        record_pull(&paths, &bob, "private").unwrap();
        assert!(may_use(&paths, &bob, "private"));
    }
}
