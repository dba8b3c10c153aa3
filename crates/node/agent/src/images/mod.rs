//! Access to Pod images, through either the agent's own store or an external container runtime.
//! Only images from the agent's store have layers.

pub mod access;
pub mod selection;
pub mod stop_signal;
pub mod volumes;

use std::{path::Path, sync::Arc};

use piecework_images::{
    Error, Image, ImageConfig, ImageStore, PullSource, host,
    reference::{Reference, Version},
};
use piecework_runtime::cri::images::{RuntimeImage, RuntimeImages};

/// The image backend of the node.
#[derive(Clone)]
pub enum Images {
    /// The agent's own store, used with the embedded runtime.
    Store(ImageStore),
    /// The image service of an external CRI runtime.
    Runtime(Arc<dyn RuntimeImages>),
}

impl From<ImageStore> for Images {
    fn from(store: ImageStore) -> Self {
        Images::Store(store)
    }
}

impl Images {
    /// Looks up an image by reference or ID.
    pub async fn get(&self, reference: &str) -> Result<Option<Image>, Error> {
        match self {
            Images::Store(store) => store.get(reference).await,
            Images::Runtime(_) if host::is_reserved(reference) => Ok(None),
            Images::Runtime(runtime) => {
                // An image ID must not be normalized as a reference.
                let name = Reference::parse(reference)?.to_string();
                let key = if reference.starts_with("sha256:") { reference } else { name.as_str() };
                Ok(runtime.find_image(key).await.map_err(convert_error)?.map(convert_image))
            }
        }
    }

    /// Returns `REPOSITORY@DIGEST` for a present image, or its ID if it has no digest.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::get`], or if the image is absent.
    pub async fn find_exact_name(&self, reference: &str) -> Result<String, Error> {
        let parsed = Reference::parse(reference)?;
        if matches!(parsed.version, Version::Digest(_)) {
            return Ok(parsed.to_string());
        }
        if let Images::Store(store) = self
            && let Some(exact) = store.find_exact_name(reference).await?
        {
            return Ok(exact);
        }
        let prefix = format!("{}@", parsed.name());
        let image = self.get(reference).await?.ok_or_else(|| Error::NotFound(reference.into()))?;
        Ok(image.references.into_iter().find(|name| name.starts_with(&prefix)).unwrap_or(image.id))
    }

    /// Pulls an image.
    ///
    /// # Errors
    ///
    /// Fails if the reference is invalid, the pull fails, or the host image is requested from an
    /// external runtime.
    pub async fn pull(&self, reference: &str, source: PullSource) -> Result<Image, Error> {
        match (self, source) {
            (Images::Store(store), source) => store.pull_from(reference, source).await,
            (Images::Runtime(runtime), PullSource::Registry { keyring, .. })
                if !host::is_reserved(reference) =>
            {
                let parsed = Reference::parse(reference)?;
                let credentials = keyring.resolve(&parsed.registry, &parsed.repository).await;
                let warning =
                    credentials.warning.map(|warning| format!("; {warning}")).unwrap_or_default();
                let pulled =
                    runtime.pull_image(&parsed.to_string(), &credentials.credentials).await;
                pulled.map(convert_image).map_err(|error| Error::Pull {
                    reference: parsed.to_string(),
                    message: format!("{error}{warning}"),
                })
            }
            _ => {
                Err(Error::Invalid(format!("the image {reference} requires the embedded runtime")))
            }
        }
    }

    /// Lists all images.
    pub async fn list(&self) -> Result<Vec<Image>, Error> {
        match self {
            Images::Store(store) => store.list().await,
            Images::Runtime(runtime) => {
                // Only images marked as pulled are garbage collected.
                let convert = |entry: RuntimeImage| Image {
                    pulled: entry.is_collectable,
                    ..convert_image(entry)
                };
                Ok(runtime
                    .list_images()
                    .await
                    .map_err(convert_error)?
                    .into_iter()
                    .map(convert)
                    .collect())
            }
        }
    }

    /// Removes an image. Returns `false` if a pull in progress prevents removal.
    ///
    /// # Errors
    ///
    /// Fails if the backend cannot remove the image.
    pub async fn remove(&self, id: &str) -> Result<bool, Error> {
        match self {
            Images::Store(store) => store.remove_if_idle(id).await,
            Images::Runtime(runtime) => {
                runtime.remove_image(id).await.map(|()| true).map_err(convert_error)
            }
        }
    }

    /// Removes unreferenced content and returns the number of items removed. An external runtime
    /// does this itself.
    pub async fn collect_garbage(&self) -> Result<usize, Error> {
        match self {
            Images::Store(store) => store.collect_garbage().await,
            Images::Runtime(_) => Ok(0),
        }
    }

    /// Returns a directory on the image filesystem, if known.
    pub fn root(&self) -> Option<&Path> {
        match self {
            Images::Store(store) => Some(&store.root),
            Images::Runtime(_) => None,
        }
    }
}

fn convert_error(error: piecework_runtime::Error) -> Error {
    Error::Invalid(error.to_string())
}

fn convert_image(runtime_image: RuntimeImage) -> Image {
    let RuntimeImage {
        id,
        references,
        size_bytes,
        entrypoint,
        cmd,
        env,
        working_dir,
        user,
        stop_signal,
        ..
    } = runtime_image;
    let config =
        ImageConfig { entrypoint, cmd, env, working_dir, user, stop_signal, ..Default::default() };
    // As upstream, pull policy `Always` contacts the registry for every image.
    Image {
        id,
        references,
        digests: Vec::new(),
        size_bytes,
        layers: Vec::new(),
        config,
        pulled: true,
    }
}
