//! Decides which version of an image a Pod runs: its Job's pin, else the image of Docker or Podman,
//! else the server's tag, else what the name means on this node.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::api::core::v1::{Namespace, Pod};
use parking_lot::Mutex;
use piecework_batch_api::{
    attempts::is_command,
    image_pin::{IMAGE_ANNOTATION, ImagePin, PinProposal, SUBRESOURCE},
};
use piecework_client::{Api, path::escape};
use piecework_images::{
    Error,
    engine::EngineUse,
    host,
    server::{ServerImage, is_kubernetes},
};
use tokio::sync::OnceCell;

use super::{Images, access};
use crate::{context::Context, pod::spec::find_annotation};

/// Retrying here spares a Pod the long backoff of a failed pull when its server restarts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// After this time, the Pod's status says why it waits.
const RETRY_PERIOD: Duration = Duration::from_secs(10);
/// How long a container's restart waits for the server before it uses the same image again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(2);

/// What a Pod has learned about its images.
#[derive(Default)]
pub struct PodImages {
    /// The names under which the node has them, by the names in the Pod's spec.
    names: Mutex<BTreeMap<String, String>>,
    namespace_uid: OnceCell<String>,
}

impl PodImages {
    /// Returns the UID of the Pod's namespace, for which it asks the server once.
    pub(crate) async fn fetch_namespace_uid(
        &self,
        context: &Context,
        pod: &Pod,
    ) -> Result<&str, Error> {
        let name = pod.metadata.namespace.as_deref().unwrap_or_default();
        let fetch = || async move {
            let found = Api::<Namespace>::all(context.client.clone()).get(name).await;
            found.map(|namespace| namespace.metadata.uid.unwrap_or_default())
        };
        let uid = self.namespace_uid.get_or_try_init(fetch).await.map_err(|error| {
            piecework_content::Error::Unavailable(format!("cannot read namespace {name}: {error}"))
        })?;
        Ok(uid.as_str())
    }

    /// Returns the version of `reference` that was last made available.
    pub fn get(&self, reference: &str) -> Option<String> {
        self.names.lock().get(reference).cloned()
    }

    /// Records that the Pod's next containers run `reference` as `name`.
    pub fn set(&self, reference: &str, name: String) {
        self.names.lock().insert(reference.to_owned(), name);
    }
}

/// The image to find or pull.
pub struct SelectedImage {
    pub name: String,
    /// Whether to call [`pin`] once the image is present.
    pub needs_pin: bool,
}

/// Chooses the version of `reference`.
///
/// # Errors
///
/// Fails if the server or the engine does not answer, or if the Pod or this node cannot use its
/// image.
pub async fn select(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
    reference: &str,
) -> Result<SelectedImage, Error> {
    let keep = |name| SelectedImage { name, needs_pin: false };
    if host::is_reserved(reference) {
        return Ok(keep(reference.to_owned()));
    }
    if let Some(previous) = images.get(reference) {
        let current =
            tokio::time::timeout(RESTART_TIMEOUT, query(context, pod, images, reference)).await;
        return match current {
            Ok(result @ (Ok(_) | Err(Error::Engine { .. }))) => result,
            _ => Ok(keep(previous)),
        };
    }
    let started = tokio::time::Instant::now();
    loop {
        match query(context, pod, images, reference).await {
            Err(Error::Server(_) | Error::Pull { .. }) if started.elapsed() < RETRY_PERIOD => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn query(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
    reference: &str,
) -> Result<SelectedImage, Error> {
    let is_command = is_command(&pod.metadata);
    let mut exact =
        ImagePin::find(find_annotation(pod, IMAGE_ANNOTATION), reference).map(str::to_owned);
    if exact.is_none() && is_command {
        // The Job may have been pinned after this Pod was created.
        exact = propose(context, pod, reference, None).await?;
    }
    if exact.is_none() {
        exact = find_current(context, pod, reference).await?;
        if exact.is_some() && is_command {
            exact = propose(context, pod, reference, exact.clone()).await?.or(exact);
        }
    }
    Ok(match exact {
        Some(exact) => {
            SelectedImage { name: localize(context, pod, images, exact).await?, needs_pin: false }
        }
        None => SelectedImage { name: reference.to_owned(), needs_pin: is_command },
    })
}

/// Returns the exact name of the version that the node's engine has, or else the server.
async fn find_current(
    context: &Context,
    pod: &Pod,
    reference: &str,
) -> Result<Option<String>, Error> {
    if let EngineUse::Take(engine) = access::find_engine_use(context, pod)
        && let Some(image) = context.engine_images.get(reference, engine.find(reference)).await?
    {
        return Ok(Some(image.to_string()));
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let lookup = ServerImage::resolve(&context.client, namespace, reference);
    let _timer = context.server_latency.time_request();
    let tagged = context.image_tags.get(&format!("{namespace}/{reference}"), lookup).await?;
    Ok(tagged.map(|image| image.to_string()))
}

/// Pins the Pod's Job to this node's version of `reference`, unless another node came first.
/// Returns the name of the image to run.
///
/// # Errors
///
/// Fails like [`select`], or if the image is no longer present.
pub async fn pin(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
    reference: &str,
) -> Result<String, Error> {
    let own = context.images.find_exact_name(reference).await?;
    let pinned = propose(context, pod, reference, Some(own.clone())).await?;
    localize(context, pod, images, pinned.unwrap_or(own)).await
}

/// Checks that an image of the server is usable here, and returns its name on this node.
async fn localize(
    context: &Context,
    pod: &Pod,
    images: &PodImages,
    name: String,
) -> Result<String, Error> {
    let Some(image) = ServerImage::parse(&name) else { return Ok(name) };
    let reason = if !image.is_visible_in(pod.metadata.namespace.as_deref().unwrap_or_default()) {
        "it belongs to another namespace"
    } else if matches!(context.images, Images::Runtime(_)) {
        let (id, _) = image.inspect(&context.client).await?;
        if access::find(context, pod, images, &id).await?.is_some() {
            return Ok(id);
        }
        "this node uses a CRI runtime; load the same archive with `ctr -n k8s.io images import`, \
         or use a registry"
    } else {
        return Ok(name);
    };
    Err(Error::NotServed { reference: name, reason })
}

async fn propose(
    context: &Context,
    pod: &Pod,
    reference: &str,
    exact: Option<String>,
) -> Result<Option<String>, Error> {
    let fail = |cause: String| Error::Pull {
        reference: reference.to_owned(),
        message: format!("failed to ask the server for the Job's version: {cause}"),
    };
    let namespace = escape(pod.metadata.namespace.as_deref().unwrap_or_default());
    let name = escape(pod.metadata.name.as_deref().unwrap_or_default());
    let proposal = serde_json::json!(PinProposal { reference: reference.to_owned(), exact });
    let request =
        hyper::Request::post(format!("/api/v1/namespaces/{namespace}/pods/{name}/{SUBRESOURCE}"))
            .header(hyper::header::CONTENT_TYPE, "application/json")
            .body(proposal.to_string().into_bytes())
            .map_err(|error| fail(error.to_string()))?;
    match context.client.request::<PinProposal>(request).await {
        Ok(response) => Ok(response.exact),
        // The Job is gone, or the server is not piecework.
        Err(kube::Error::Api(status))
            if status.code == 404
                || (status.code == 403 && is_kubernetes(&context.client).await) =>
        {
            Ok(None)
        }
        Err(error) => Err(fail(error.to_string())),
    }
}
