//! Makes the image of a container available, as its pull policy says.
//!
//! In: the container. Out: one observation. Never: an image for a name that does not parse.
//!
//! An image that was imported (`piecework image import`) is taken as it is, also with policy Always: it has no registry that could be
//! asked, and a machine without network must run it. One that was pulled is asked for again.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod, Secret};
use piecework_client::Api;
use piecework_client::path::find;
use piecework_images::registry::Keyring;
use piecework_images::{Error, Image};

use super::pod_volumes;
use crate::context::Context;
use crate::context::events;
use crate::go_duration;
use crate::pod::observed::{FAILED_MOUNT, ImageFailure, Observation};

/// Pulls or finds the image.
pub async fn ensure(context: &Context, pod: &Pod, container: &Container) -> Observation {
    let reference = container.image.clone().unwrap_or_default();
    let name = container.name.clone();
    let failed = |reason, message| Observation::ImageFailed { container: name.clone(), reason, message, at: context.clock.now() };
    let always = container.image_pull_policy.as_deref() == Some("Always");
    match context.images.get(&reference).await {
        Ok(Some(image)) if !always || !image.pulled => {
            events::normal(context, pod, &container.name, "Pulled", format!("Container image {reference:?} already present on machine"));
            return Observation::ImageReady { container: container.name.clone() };
        }
        Ok(_) => {}
        Err(Error::InvalidReference(_, why)) => return invalid(context, pod, container, &reference, &why),
        Err(error) => return failed(ImageFailure::Pull, error.to_string()),
    }
    // As upstream: nothing is pulled for a Pod that waits for a volume.
    if let Some(missing) = pod_volumes::missing(context, pod).await {
        let message = missing.to_string();
        events::warning(context, pod, None, FAILED_MOUNT, message.clone());
        return Observation::VolumeMissing { container: container.name.clone(), message, at: context.clock.now() };
    }
    if container.image_pull_policy.as_deref() == Some("Never") && !piecework_images::host::is_named(&reference) {
        let message = format!("Container image {reference:?} is not present with pull policy of Never");
        events::warning(context, pod, Some(&container.name), "ErrImageNeverPull", message.clone());
        events::warning(context, pod, Some(&container.name), "Failed", "Error: ErrImageNeverPull".to_owned());
        return failed(ImageFailure::NeverPull, message);
    }
    let began = context.clock.now();
    match pull(context, pod, container, &reference, always).await {
        Ok(image) => {
            let took = go_duration::spell(i64::try_from(context.clock.now().duration_since(began).as_millis()).unwrap_or(i64::MAX));
            let message = format!(
                "Successfully pulled image {reference:?} in {took} ({took} including waiting). Image size: {} bytes.",
                image.size_bytes
            );
            events::normal(context, pod, &container.name, "Pulled", message);
            Observation::ImageReady { container: container.name.clone() }
        }
        Err(Error::InvalidReference(_, why)) => invalid(context, pod, container, &reference, &why),
        Err(error) => {
            let message = error.to_string();
            events::warning(context, pod, Some(&container.name), "Failed", format!("Failed to pull image {reference:?}: {message}"));
            events::warning(context, pod, Some(&container.name), "Failed", "Error: ErrImagePull".to_owned());
            events::normal(context, pod, &container.name, "BackOff", format!("Back-off pulling image {reference:?}"));
            events::warning(context, pod, Some(&container.name), "Failed", "Error: ImagePullBackOff".to_owned());
            failed(ImageFailure::Pull, message)
        }
    }
}

async fn pull(context: &Context, pod: &Pod, container: &Container, reference: &str, always: bool) -> Result<Image, Error> {
    // Before the wait for its turn, which may be that for other downloads.
    events::normal(context, pod, &container.name, "Pulling", format!("Pulling image {reference:?}"));
    let _turn = context.turns.to_pull(reference).await;
    // Another Pod may have brought it while this one waited.
    if !always && let Some(image) = context.images.get(reference).await? {
        return Ok(image);
    }
    context.images.pull_with(reference, keyring(context, pod).await).await
}

/// What the Pod's `imagePullSecrets` hold. One that cannot be had is told, and the pull is tried without it.
async fn keyring(context: &Context, pod: &Pod) -> Keyring {
    let mut keyring = Keyring::default();
    let names = pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref()).unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), pod.metadata.namespace.as_deref().unwrap_or_default());
    let (mut seen, mut missing) = (BTreeSet::new(), BTreeSet::new());
    for name in names.iter().map(|reference| reference.name.as_str()).filter(|name| !name.is_empty() && seen.insert(*name)) {
        let data = find(&secrets, name).await.ok().flatten().and_then(|secret| secret.data).unwrap_or_default();
        let added = match (data.get(".dockerconfigjson"), data.get(".dockercfg")) {
            (Some(document), _) => keyring.add_config(&document.0).is_ok(),
            (None, Some(document)) => keyring.add_legacy(&document.0).is_ok(),
            (None, None) => false,
        };
        if !added {
            missing.insert(name);
        }
    }
    if !missing.is_empty() {
        let list = missing.into_iter().collect::<Vec<_>>().join(", ");
        let message = format!("Unable to retrieve some image pull secrets ({list}); attempting to pull the image may not succeed.");
        events::warning(context, pod, None, "FailedToRetrieveImagePullSecret", message);
    }
    keyring
}

fn invalid(context: &Context, pod: &Pod, container: &Container, reference: &str, why: &str) -> Observation {
    tracing::info!(reference, why, "an image has no valid name");
    let message =
        format!("Failed to apply default image tag {reference:?}: couldn't parse image name {reference:?}: {}", complaint(reference));
    events::warning(context, pod, Some(&container.name), "InspectFailed", message.clone());
    events::warning(context, pod, Some(&container.name), "Failed", "Error: InvalidImageName".to_owned());
    Observation::ImageFailed { container: container.name.clone(), reason: ImageFailure::InvalidName, message, at: context.clock.now() }
}

/// What upstream says of a name that does not parse; capital letters are the usual reason, and have a text of their own.
fn complaint(reference: &str) -> String {
    let (first, rest) = reference.split_once('/').unwrap_or(("", reference));
    let registry = first.contains(['.', ':']) || first == "localhost" || first.chars().any(char::is_uppercase);
    let path = match (registry, first) {
        (true, _) => rest.to_owned(),
        (false, "") => format!("library/{rest}"),
        (false, _) => reference.to_owned(),
    };
    let path = path.split(':').next().unwrap_or_default();
    if path.chars().any(char::is_uppercase) {
        return format!("invalid reference format: repository name ({path}) must be lowercase");
    }
    "invalid reference format".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_do_not_parse() {
        let capital = |path: &str| format!("invalid reference format: repository name ({path}) must be lowercase");
        let cases = [
            ("a b", "invalid reference format".to_owned()),
            ("perl:", "invalid reference format".to_owned()),
            ("Perl:5", capital("library/Perl")),
            ("me/Perl", capital("me/Perl")),
            ("ghcr.io/Me/perl:5", capital("Me/perl")),
            ("Me/perl", "invalid reference format".to_owned()),
        ];
        for (reference, wanted) in cases {
            assert_eq!(complaint(reference), wanted, "{reference}");
        }
    }
}
