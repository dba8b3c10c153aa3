//! Makes a container's image available according to its pull policy.
//!
//! The policy concerns registries only. An image from the server, Docker or Podman is fetched even
//! with Never, and no registry is asked about it even with Always.

use std::{collections::BTreeSet, sync::OnceLock};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, Secret};
use piecework_batch_api::team::ACCOUNT_ANNOTATION;
use piecework_client::{Api, path::find};
use piecework_images::{
    Error, Image, PullSource,
    engine::{Engine, EngineImage, EngineUse},
    registry::Keyring,
    server::{SHARED_NAMESPACE, ServerImage},
};

use super::pod_volumes;
use crate::{
    batch::charges::Allowance,
    context::{Context, events},
    go_duration,
    images::{
        Images, access,
        selection::{self, PodImages, SelectedImage},
        volumes::list_pulls,
    },
    pod::{
        observed::{FAILED_MOUNT, ImageFailure, Observation, PodEviction},
        spec::{self, find_annotation},
    },
};

/// The time spent pulling the image of one attempt, including failed tries. It is shared with the
/// pull's task, which may be aborted.
#[derive(Default)]
pub struct PullTimes {
    pub started_at: OnceLock<Timestamp>,
    pub finished_at: OnceLock<Timestamp>,
}

/// Makes the container's image available, and then those of the volumes that it mounts.
pub async fn ensure(
    context: &Context,
    pod: &Pod,
    container: &Container,
    images: &PodImages,
    times: &PullTimes,
) -> Observation {
    let mut result = ensure_one(context, pod, container, images, times).await;
    for volume in list_pulls(context, pod, container) {
        if !matches!(result, Observation::ImageReady { .. }) {
            break;
        }
        result = Box::pin(ensure_one(context, pod, &volume, images, times)).await;
    }
    result
}

/// Selects the image's version, pulls or finds it, and records it in `images`.
async fn ensure_one(
    context: &Context,
    pod: &Pod,
    container: &Container,
    images: &PodImages,
    times: &PullTimes,
) -> Observation {
    let reference = container.image.as_deref().unwrap_or_default();
    let is_ready = |result: &Observation| matches!(result, Observation::ImageReady { .. });
    let attempt = async {
        let SelectedImage { mut name, needs_pin } =
            selection::select(context, pod, images, reference).await?;
        let mut result = find_or_pull(context, pod, container, images, &name, times).await;
        if needs_pin && is_ready(&result) {
            name = selection::pin(context, pod, images, reference).await?;
            if access::find(context, pod, images, &name).await?.is_none() {
                result = find_or_pull(context, pod, container, images, &name, times).await;
            }
        }
        if is_ready(&result) {
            images.set(reference, name);
        }
        Ok::<_, Error>(result)
    };
    attempt.await.unwrap_or_else(|error| {
        let message = format!("Failed to pull image {reference:?}: {error}");
        events::publish_warning(context, pod, Some(&container.name), "Failed", message);
        Observation::ImageFailed {
            container: container.name.clone(),
            reason: ImageFailure::Pull,
            message: error.to_string(),
            at: context.clock.now(),
        }
    })
}

async fn find_or_pull(
    context: &Context,
    pod: &Pod,
    container: &Container,
    images: &PodImages,
    selected: &str,
    times: &PullTimes,
) -> Observation {
    let reference = container.image.clone().unwrap_or_default();
    let name = container.name.clone();
    let failed = |reason, message| Observation::ImageFailed {
        container: name.clone(),
        reason,
        message,
        at: context.clock.now(),
    };
    let is_imported = ServerImage::parse(selected).is_some()
        || EngineImage::parse(selected).is_some()
        || (selected != reference && selected.starts_with("sha256:"));
    let policy = container.image_pull_policy.as_deref().filter(|_| !is_imported);
    let always = policy == Some("Always");
    match access::find(context, pod, images, selected).await {
        Ok(Some(image)) if !always || !image.pulled => {
            // The image can arrive by other means after a failed pull.
            if times.started_at.get().is_some() {
                times.finished_at.get_or_init(|| context.clock.now());
            }
            events::publish_normal(
                context,
                pod,
                &container.name,
                "Pulled",
                piecework_api::messages::kubelet::format_image_present(&reference),
            );
            return Observation::ImageReady { container: container.name.clone() };
        }
        Ok(_) => {}
        Err(Error::InvalidReference(_, detail)) => {
            return report_invalid_name(context, pod, container, &reference, &detail);
        }
        Err(error) => return failed(ImageFailure::Pull, error.to_string()),
    }
    // As upstream: nothing is pulled for a Pod that waits for a volume.
    if let Some(missing) = pod_volumes::find_missing(context, pod).await {
        let message = missing.to_string();
        events::publish_warning(context, pod, None, FAILED_MOUNT, message.clone());
        return Observation::VolumeMissing {
            container: container.name.clone(),
            message,
            at: context.clock.now(),
        };
    }
    if policy == Some("Never") && !piecework_images::host::is_reserved(&reference) {
        let message =
            format!("Container image {reference:?} is not present with pull policy of Never");
        let message = suggest_engine(context, pod, selected, message).await;
        events::publish_warning(
            context,
            pod,
            Some(&container.name),
            "ErrImageNeverPull",
            message.clone(),
        );
        events::publish_warning(
            context,
            pod,
            Some(&container.name),
            "Failed",
            "Error: ErrImageNeverPull".to_owned(),
        );
        return failed(ImageFailure::NeverPull, message);
    }
    let start = context.clock.now();
    times.started_at.get_or_init(|| start);
    match pull(context, pod, container, images, selected, always).await {
        Ok(image) => {
            times.finished_at.get_or_init(|| context.clock.now());
            let elapsed = go_duration::format_millis(
                i64::try_from(context.clock.now().duration_since(start).as_millis())
                    .unwrap_or(i64::MAX),
            );
            let message = format!(
                "Successfully pulled image {reference:?} in {elapsed} ({elapsed} including \
                 waiting). Image size: {} bytes.",
                image.size_bytes
            );
            events::publish_normal(context, pod, &container.name, "Pulled", message);
            Observation::ImageReady { container: container.name.clone() }
        }
        Err(Error::InvalidReference(_, detail)) => {
            report_invalid_name(context, pod, container, &reference, &detail)
        }
        Err(error) => {
            let message = suggest_engine(context, pod, selected, error.to_string()).await;
            events::publish_warning(
                context,
                pod,
                Some(&container.name),
                "Failed",
                format!("Failed to pull image {reference:?}: {message}"),
            );
            events::publish_warning(
                context,
                pod,
                Some(&container.name),
                "Failed",
                "Error: ErrImagePull".to_owned(),
            );
            events::publish_normal(
                context,
                pod,
                &container.name,
                "BackOff",
                format!("Back-off pulling image {reference:?}"),
            );
            events::publish_warning(
                context,
                pod,
                Some(&container.name),
                "Failed",
                "Error: ImagePullBackOff".to_owned(),
            );
            failed(ImageFailure::Pull, message)
        }
    }
}

/// Puts advice in front of `message` if Docker or Podman has the image that could not be pulled.
async fn suggest_engine(context: &Context, pod: &Pod, reference: &str, message: String) -> String {
    let advice = match access::find_engine_use(context, pod) {
        EngineUse::Never => None,
        _ => Engine::suggest(reference).await,
    };
    advice.map(|advice| format!("{advice}. ")).unwrap_or_default() + &message
}

async fn pull(
    context: &Context,
    pod: &Pod,
    container: &Container,
    images: &PodImages,
    reference: &str,
    always: bool,
) -> Result<Image, Error> {
    // Publish the Event before waiting for a permit, which may take as long as other downloads.
    events::publish_normal(
        context,
        pod,
        &container.name,
        "Pulling",
        format!("Pulling image {:?}", container.image.as_deref().unwrap_or_default()),
    );
    let account = find_annotation(pod, ACCOUNT_ANNOTATION);
    let _permits = context.permits.acquire_pull(reference, account).await;
    // Another Pod may have pulled the image in the meantime.
    if !always && let Some(image) = access::find(context, pod, images, reference).await? {
        return Ok(image);
    }
    let source = match (ServerImage::parse(reference), EngineImage::parse(reference)) {
        (Some(imported), _) => imported.to_source(&context.client),
        (_, Some(image)) => image.into_source(access::find_engine_use(context, pod))?,
        (None, None) => {
            let usable_images = access::list_usable(context, pod, images).await?;
            PullSource::Registry { keyring: load_keyring(context, pod).await, usable_images }
        }
    };
    let image = pull_within_budget(context, pod, reference, source).await?;
    access::record_pull(context, pod, images, reference, &image.id).await?;
    Ok(image)
}

/// Pulls an image, and charges it to the Pod's member unless the administrator has imported it. If
/// it exceeds their budget, fails the Pod and does not return.
async fn pull_within_budget(
    context: &Context,
    pod: &Pod,
    reference: &str,
    source: PullSource,
) -> Result<Image, Error> {
    let is_shared =
        ServerImage::parse(reference).is_some_and(|it| it.namespace == SHARED_NAMESPACE);
    let mut store = match &context.images {
        Images::Store(store) if spec::belongs_to_member(pod) && !is_shared => store.clone(),
        images => return images.pull(reference, source).await,
    };
    let allowance = Allowance::request(context, pod, "The unpacked image").await;
    if let Some(allowance) = &allowance {
        store = store.with_meter(allowance.clone());
    }
    let result = store.pull_from(reference, source).await;
    if let Some(message) = allowance.and_then(|allowance| allowance.find_refusal()) {
        // If another pull prevents this, garbage collection removes the archives later.
        let _ = store.collect_garbage().await;
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        context.evict(uid, PodEviction { message, by_pressure: false });
        return std::future::pending().await;
    }
    let image = result?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    std::fs::write(context.paths.member_image(namespace, &image.id), "").map_err(|source| {
        Error::Io { context: format!("record the pull of {reference}"), source }
    })?;
    Ok(image)
}

/// Loads the Pod's `imagePullSecrets`. Unusable ones are reported in an Event and skipped.
async fn load_keyring(context: &Context, pod: &Pod) -> Keyring {
    let mut keyring = Keyring::default();
    let names =
        pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref()).unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(
        context.client.clone(),
        pod.metadata.namespace.as_deref().unwrap_or_default(),
    );
    let mut seen = BTreeSet::new();
    let mut missing = BTreeSet::new();
    for name in names
        .iter()
        .map(|reference| reference.name.as_str())
        .filter(|name| !name.is_empty() && seen.insert(*name))
    {
        let data = find(&secrets, name)
            .await
            .ok()
            .flatten()
            .and_then(|secret| secret.data)
            .unwrap_or_default();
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
        let message = format!(
            "Unable to retrieve some image pull secrets ({list}); \
             attempting to pull the image may not succeed."
        );
        events::publish_warning(context, pod, None, "FailedToRetrieveImagePullSecret", message);
    }
    keyring
}

fn report_invalid_name(
    context: &Context,
    pod: &Pod,
    container: &Container,
    reference: &str,
    detail: &str,
) -> Observation {
    tracing::info!(reference, detail, "invalid image reference");
    let message = format!(
        "Failed to apply default image tag {reference:?}: couldn't parse image name \
         {reference:?}: {}",
        format_invalid_reference(reference)
    );
    events::publish_warning(context, pod, Some(&container.name), "InspectFailed", message.clone());
    events::publish_warning(
        context,
        pod,
        Some(&container.name),
        "Failed",
        "Error: InvalidImageName".to_owned(),
    );
    Observation::ImageFailed {
        container: container.name.clone(),
        reason: ImageFailure::InvalidName,
        message,
        at: context.clock.now(),
    }
}

/// Returns upstream's message for an invalid reference. Uppercase letters, the usual cause, have
/// their own message.
fn format_invalid_reference(reference: &str) -> String {
    let (first, rest) = reference.split_once('/').unwrap_or(("", reference));
    let registry =
        first.contains(['.', ':']) || first == "localhost" || first.chars().any(char::is_uppercase);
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
    fn invalid_reference_messages_match_upstream() {
        let capital = |path: &str| {
            format!("invalid reference format: repository name ({path}) must be lowercase")
        };
        let cases = [
            ("a b", "invalid reference format".to_owned()),
            ("perl:", "invalid reference format".to_owned()),
            ("Perl:5", capital("library/Perl")),
            ("me/Perl", capital("me/Perl")),
            ("ghcr.io/Me/perl:5", capital("Me/perl")),
            ("Me/perl", "invalid reference format".to_owned()),
        ];
        for (reference, expected) in cases {
            assert_eq!(format_invalid_reference(reference), expected, "{reference}");
        }
    }
}
