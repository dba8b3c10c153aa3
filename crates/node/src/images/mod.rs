//! Where the images of Pods come from: this agent's own store, or the container runtime's.
//!
//! In: references. Out: images, with layers only of the own store. Never: mixes the two.

pub mod stop_signal;

use std::path::Path;
use std::sync::Arc;

use piecework_images::reference::Reference;
use piecework_images::registry::Keyring;
use piecework_images::{Error, Image, ImageConfig, ImageStore, host};
use piecework_runtime::cri::images::{RuntimeImage, RuntimeImages};

/// One of the two.
#[derive(Clone)]
pub enum Images {
    Store(ImageStore),
    Runtime(Arc<dyn RuntimeImages>),
}

impl From<ImageStore> for Images {
    fn from(store: ImageStore) -> Self {
        Images::Store(store)
    }
}

impl Images {
    /// By reference or id.
    pub async fn get(&self, reference: &str) -> Result<Option<Image>, Error> {
        match self {
            Images::Store(store) => store.get(reference).await,
            Images::Runtime(_) if host::is_named(reference) => Ok(None),
            Images::Runtime(runtime) => {
                // An id is no reference.
                let name = Reference::parse(reference)?.to_string();
                let wanted = if reference.starts_with("sha256:") { reference } else { name.as_str() };
                Ok(runtime.image(wanted).await.map_err(failed)?.map(image))
            }
        }
    }

    /// From its registry; `keyring` is tried before the machine's credentials.
    pub async fn pull_with(&self, reference: &str, keyring: Keyring) -> Result<Image, Error> {
        match self {
            Images::Store(store) => store.pull_with(reference, keyring).await,
            Images::Runtime(_) if host::is_named(reference) => {
                Err(Error::Invalid(format!("the image {} needs piecework's own runtime", host::NAME)))
            }
            Images::Runtime(runtime) => {
                let parsed = Reference::parse(reference)?;
                let credentials = keyring.resolve(&parsed.registry, &parsed.repository).await;
                let warning = credentials.warning.map(|warning| format!("; {warning}")).unwrap_or_default();
                let pulled = runtime.pull_image(&parsed.to_string(), &credentials.logins).await;
                pulled.map(image).map_err(|error| Error::Pull { reference: parsed.to_string(), message: format!("{error}{warning}") })
            }
        }
    }

    pub async fn list(&self) -> Result<Vec<Image>, Error> {
        match self {
            Images::Store(store) => store.list().await,
            Images::Runtime(runtime) => {
                // What is not taken for pulled is not collected.
                let listed = |one: RuntimeImage| Image { pulled: one.dispensable, ..image(one) };
                Ok(runtime.list_images().await.map_err(failed)?.into_iter().map(listed).collect())
            }
        }
    }

    /// Out: false when pulls are under way, beside which nothing can go.
    pub async fn remove(&self, id: &str) -> Result<bool, Error> {
        match self {
            Images::Store(store) => store.remove_if_idle(id).await,
            Images::Runtime(runtime) => runtime.remove_image(id).await.map(|()| true).map_err(failed),
        }
    }

    /// Removes what no image needs any more; a container runtime does so itself. Returns how many pieces went.
    pub async fn collect_garbage(&self) -> Result<usize, Error> {
        match self {
            Images::Store(store) => store.collect_garbage().await,
            Images::Runtime(_) => Ok(0),
        }
    }

    /// A directory on the filesystem of the images, if it is known.
    pub fn root(&self) -> Option<&Path> {
        match self {
            Images::Store(store) => Some(&store.root),
            Images::Runtime(_) => None,
        }
    }
}

fn failed(error: piecework_runtime::Error) -> Error {
    Error::Invalid(error.to_string())
}

fn image(of_runtime: RuntimeImage) -> Image {
    let RuntimeImage { id, references, size_bytes, entrypoint, cmd, env, working_dir, user, stop_signal, .. } = of_runtime;
    let config = ImageConfig { entrypoint, cmd, env, working_dir, user, stop_signal, volumes: Vec::new() };
    // With the policy `Always` the registry is asked about every image, as upstream.
    Image { id, references, digests: Vec::new(), size_bytes, layers: Vec::new(), config, pulled: true }
}
