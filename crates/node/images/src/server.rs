//! The images in a server's content store (docs/guide/images.md).
//!
//! An image's root is its manifest with the added key `blobs`. Its tags are normalized references.

use std::{collections::BTreeMap, fmt, fs::File, io, path::Path, sync::Arc};

use futures::{
    StreamExt, TryStreamExt,
    future::{join, try_join_all},
};
use piecework_content::{ApiBlobs, BlobStore, Digest, Error as ContentError, Tag, stream_file};
use serde::Serialize;

use crate::{
    Error, ImageStore, Naming,
    limits::{MAX_MANIFEST_BYTES, UnpackLimits},
    oci::document::{Manifest, ManifestOrIndex, parse_document},
    reference::{Reference, Version},
    store::{
        content::ContentStore,
        import::import,
        pull::{PullSource, run_blocking},
    },
};

/// The namespace whose images every namespace can use.
pub use piecework_content::api::SHARED_NAMESPACE;
const PREFIX: &str = "piecework.dev/imported/";

/// Receives an image's name, the bytes sent so far, and the bytes that the server lacked.
pub type Progress = Arc<dyn Fn(&str, u64, u64) + Send + Sync>;

/// One version of an imported image, written as `piecework.dev/imported/NAMESPACE@ROOT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerImage {
    pub namespace: String,
    pub root: Digest,
}

impl fmt::Display for ServerImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}@{}", self.namespace, self.root)
    }
}

impl ServerImage {
    /// Returns `None` for any other kind of reference.
    pub fn parse(reference: &str) -> Option<Self> {
        let reference = Reference::parse(reference).ok()?;
        let Version::Digest(root) = &reference.version else { return None };
        let namespace = reference.name().strip_prefix(PREFIX)?.to_owned();
        Some(Self { namespace, root: root.parse().ok()? })
    }

    /// Looks `reference` up among the tags of `namespace`, and then among the shared ones. A server
    /// without a content store has no tags.
    ///
    /// # Errors
    ///
    /// Fails if the server does not answer, or refuses to.
    pub async fn resolve(
        client: &kube::Client,
        namespace: &str,
        reference: &str,
    ) -> Result<Option<Self>, Error> {
        if let Some(image) = Self::parse(reference) {
            return Ok(Some(image));
        }
        let Ok(names) = Reference::list_spellings(reference) else { return Ok(None) };
        let [own, shared] =
            [namespace, SHARED_NAMESPACE].map(|namespace| ApiBlobs::new(client.clone(), namespace));
        // Most images are in neither, so ask for both in one round trip.
        let (own, shared) = join(find_newest(&own, &names), find_newest(&shared, &names)).await;
        for (namespace, found) in
            [(namespace.to_owned(), own), (SHARED_NAMESPACE.to_owned(), shared)]
        {
            match found {
                Ok(Some(tag)) => return Ok(Some(Self { namespace, root: tag.root })),
                Ok(None) => {}
                Err(ContentError::Refused(_)) if is_kubernetes(client).await => break,
                Err(ContentError::Unsupported) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// Returns whether the Pods of `namespace` may use the image.
    pub fn is_visible_in(&self, namespace: &str) -> bool {
        self.namespace == namespace || self.namespace == SHARED_NAMESPACE
    }

    /// Returns where to pull the image from.
    pub fn to_source(&self, client: &kube::Client) -> PullSource {
        PullSource::Server(Arc::new(ApiBlobs::new(client.clone(), &self.namespace)), self.root)
    }

    /// Returns the image's ID and its size in bytes.
    ///
    /// # Errors
    ///
    /// Fails if the root cannot be read or is not an image.
    pub async fn inspect(&self, client: &kube::Client) -> Result<(String, u64), Error> {
        let blobs = ApiBlobs::new(client.clone(), &self.namespace);
        let manifest = parse_root(&blobs.get_bytes(&self.root, MAX_MANIFEST_BYTES).await?)?;
        let size = manifest.iter_blobs().map(|blob| blob.size).fold(0, u64::saturating_add);
        Ok((manifest.config.digest, size))
    }
}

/// Returns the tag that was set last among `names`.
async fn find_newest(blobs: &ApiBlobs, names: &[Reference]) -> Result<Option<Tag>, ContentError> {
    let names = Vec::from_iter(names.iter().map(Reference::to_string));
    let tags = try_join_all(names.iter().map(|name| blobs.get_tag(name))).await?;
    Ok(tags.into_iter().flatten().max_by_key(|tag| tag.created))
}

/// Returns whether the server is known not to be piecework. Only then does a refusal mean that it
/// lacks an API, because Kubernetes authorizes a request before it looks for the resource.
pub async fn is_kubernetes(client: &kube::Client) -> bool {
    client.apiserver_version().await.is_ok_and(|version| !version.git_version.contains("piecework"))
}

pub(crate) fn parse_root(bytes: &[u8]) -> Result<Manifest, Error> {
    match parse_document(bytes)? {
        ManifestOrIndex::Manifest(manifest) => Ok(*manifest),
        ManifestOrIndex::Index(_) => Err(Error::Invalid("the tag names an image index".into())),
    }
}

/// The images of one namespace on a server. All methods fail with [`Error::Server`] if a request
/// does.
pub struct NamespaceImages {
    pub namespace: String,
    blobs: ApiBlobs,
}

impl NamespaceImages {
    /// Sends no request.
    pub fn new(client: &kube::Client, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), blobs: ApiBlobs::new(client.clone(), namespace) }
    }

    /// Chooses the shared namespace if the user may write to it, and otherwise their own.
    ///
    /// # Errors
    ///
    /// Fails if the server does not answer or has no content store.
    pub async fn choose(client: &kube::Client) -> Result<Self, Error> {
        let shared = Self::new(client, SHARED_NAMESPACE);
        let probe = shared.blobs.find_missing(&[Digest::of(b"")]).await;
        match probe {
            Ok(_) => Ok(shared),
            Err(ContentError::Refused(_)) => Ok(Self::new(client, client.default_namespace())),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the images by tag.
    ///
    /// # Errors
    ///
    /// Fails if the user may not list them.
    pub async fn list(&self) -> Result<BTreeMap<String, ServerImage>, Error> {
        let tags = self.blobs.list_tags().await?;
        Ok(tags.into_iter().map(|tag| (tag.name, self.identify(tag.root))).collect())
    }

    /// Removes a tag in each of its spellings, and returns whether one existed.
    ///
    /// # Errors
    ///
    /// Fails if the reference is invalid or the user may not remove it.
    pub async fn remove(&self, reference: &str) -> Result<bool, Error> {
        let mut existed = false;
        for name in Reference::list_spellings(reference)? {
            existed |= self.blobs.delete_tag(&name.to_string()).await?;
        }
        Ok(existed)
    }

    /// Sends the images of an archive, and returns their names. Unpacks no layer, and so needs no
    /// privileges.
    ///
    /// # Errors
    ///
    /// Fails like [`ImageStore::import_as`], or if the images exceed the quota.
    pub async fn import(
        &self,
        path: &Path,
        naming: Naming,
        progress: &Progress,
    ) -> Result<Vec<String>, Error> {
        let directory =
            tempfile::tempdir().map_err(|e| Error::io("create a temporary directory", e))?;
        let content = ContentStore::open(directory.path(), UnpackLimits::default())?;
        let staging = content.clone();
        let path = path.to_owned();
        let stage = move || {
            import(&staging, &path, &naming, UnpackLimits::default(), &|_, manifest, _, names| {
                Ok((manifest.to_owned(), names.to_vec()))
            })
        };
        let mut imported = Vec::new();
        for (manifest, names) in run_blocking(stage).await? {
            for name in names {
                self.send(&content, &manifest, &name, progress).await?;
                imported.push(name);
            }
        }
        Ok(imported)
    }

    /// Sends the image that `store` has under a normalized name, and records that there.
    ///
    /// # Errors
    ///
    /// Fails if the image is missing or damaged, or exceeds the quota.
    pub async fn publish(
        &self,
        store: &ImageStore,
        name: &str,
        progress: &Progress,
    ) -> Result<(), Error> {
        let content = store.content.clone();
        let name = name.to_owned();
        let entry = content.read_references()?.references.remove(&name);
        let manifest = entry.ok_or_else(|| Error::NotFound(name.clone()))?.manifest;
        let image = self.send(&content, &manifest, &name, progress).await?;
        run_blocking(move || {
            let _guard = content.lock_for_adding()?;
            content.update_references(|index| match index.references.get_mut(&name) {
                Some(entry) if entry.manifest == manifest => {
                    entry.published = Some(image.to_string());
                    true
                }
                _ => false,
            })
        })
        .await
    }

    async fn send(
        &self,
        content: &ContentStore,
        manifest: &str,
        name: &str,
        progress: &Progress,
    ) -> Result<ServerImage, Error> {
        let root = send_blobs(content, manifest, &self.blobs, name, progress).await?;
        self.blobs.set_tag(name, &root).await?;
        Ok(self.identify(root))
    }

    fn identify(&self, root: Digest) -> ServerImage {
        ServerImage { namespace: self.namespace.clone(), root }
    }
}

/// Sends the blobs that `target` lacks, and then the root, whose digest it returns.
pub(crate) async fn send_blobs(
    content: &ContentStore,
    manifest: &str,
    target: &dyn BlobStore,
    name: &str,
    progress: &Progress,
) -> Result<Digest, Error> {
    #[derive(Serialize)]
    struct Root {
        #[serde(flatten)]
        manifest: Manifest,
        blobs: Vec<Digest>,
    }
    let (manifest, _) = content.read_manifest(manifest)?;
    let mut sizes = BTreeMap::new();
    for blob in manifest.iter_blobs() {
        sizes.insert(blob.digest.parse::<Digest>()?, blob.size);
    }
    let root = Root { manifest, blobs: sizes.keys().copied().collect() };
    let missing = target.find_missing(&root.blobs).await?;
    sizes.retain(|digest, _| missing.contains(digest));
    let total: u64 = sizes.values().sum();
    let mut finished = 0;
    progress(name, 0, total);
    for (digest, size) in sizes {
        let path = content.blob_path(&digest.to_string())?;
        let open = || {
            let file = File::open(&path).map_err(|error| {
                io::Error::new(error.kind(), format!("open the blob {digest} of {name}: {error}"))
            })?;
            let progress = progress.clone();
            let name = name.to_owned();
            let mut sent = finished;
            let stream = stream_file(file).inspect_ok(move |chunk| {
                sent += chunk.len() as u64;
                progress(&name, sent, total);
            });
            io::Result::Ok(stream.boxed())
        };
        target.put_from(&digest, size, &open).await?;
        finished += size;
    }
    let bytes = serde_json::to_vec(&root).map_err(|e| Error::io("write a manifest", e.into()))?;
    Ok(target.put_bytes(bytes.into()).await?)
}
