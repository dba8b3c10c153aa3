//! Pulls an image from a registry, the server or an engine into the store, verifying the digest of
//! everything it downloads.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use piecework_content::{BlobStore, Digest, Error as ContentError};
use piecework_telemetry::format_error_chain;
use reqwest::StatusCode;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use super::{
    content::{AddGuard, ContentStore},
    import::{Naming, import},
};
use crate::{
    Error, Image,
    engine::EngineImage,
    limits::{self, UnpackLimits},
    oci::{
        digest::{self, Hasher},
        document::{
            self, Descriptor, ManifestOrIndex, architecture, choose_platform, parse_configuration,
            parse_document,
        },
        reference::{Reference, Version},
    },
    registry::{
        client::{RawManifest, RepositoryClient},
        config::RegistryConfig,
        credentials::Keyring,
        error::RegistryError,
        failover::Failover,
        hosts_file::Capability,
        retry::DownloadRetries,
    },
    server::parse_root,
};

/// Where a pull gets its content.
pub enum PullSource {
    /// The registry that the reference names.
    Registry {
        /// Tried before the node's credentials.
        keyring: Keyring,
        /// If set, only the blobs of the images with these IDs count as present. The registry must
        /// send the others, since it may be the user's own and could claim to have any.
        usable_images: Option<BTreeSet<String>>,
    },
    /// The blobs of a namespace on the server, and the image's root among them.
    Server(Arc<dyn BlobStore>, Digest),
    /// The store of Docker or Podman.
    Engine(EngineImage),
}

/// Pulls `reference`. Blobs that the store already has are not fetched again.
pub async fn pull(
    content: &ContentStore,
    reference: &Reference,
    source: &PullSource,
    config: Arc<RegistryConfig>,
) -> Result<Image, Error> {
    match source {
        PullSource::Registry { keyring, usable_images } => {
            pull_from_registry(content, reference, keyring, usable_images.as_ref(), config).await
        }
        PullSource::Engine(image) => pull_from_engine(content, image).await,
        PullSource::Server(blobs, root) => {
            match pull_from_server(content, reference, &**blobs, root).await {
                Err(Error::Server(ContentError::NotFound(_))) => Err(Error::NotServed {
                    reference: reference.to_string(),
                    reason: "its content is missing; import the image again",
                }),
                result => result,
            }
        }
    }
}

/// Returns the digest that `reference` has in its registry, using this host's `hosts.toml` files
/// and the user's credentials. That of an index covers all platforms.
///
/// # Errors
///
/// Fails if no endpoint serves the image.
pub async fn resolve_digest(reference: &Reference) -> Result<String, Error> {
    ImagePuller::for_user(reference, &Keyring::default()).await?.resolve().await
}

/// Returns the sorted digests of the manifests behind `reference`, without attestations.
pub async fn list_platform_manifests(reference: &Reference) -> Result<Vec<String>, Error> {
    let keyring = Keyring::default();
    let puller = ImagePuller::for_user(reference, &keyring).await?;
    let fetch = |repository| puller.fetch_document(repository, &reference.version);
    let (digest, _, document) = puller.endpoints.run(Capability::Pull, fetch).await?;
    let ManifestOrIndex::Index(index) = document else { return Ok(vec![digest]) };
    let images = index.manifests.into_iter().filter(|entry| !entry.is_attestation());
    Ok(BTreeSet::from_iter(images.map(|entry| entry.digest)).into_iter().collect())
}

async fn pull_from_engine(content: &ContentStore, image: &EngineImage) -> Result<Image, Error> {
    copy_from_engine(content, image, |content, image, guard, manifest| {
        content.commit_image(guard, manifest, &image.id, &[image.to_string()], true)
    })
    .await
}

/// Returns the digest of the configuration of an engine's image. It unpacks no layer, and so needs
/// no privileges. Its blobs are garbage unless a node goes on to use the image.
pub async fn read_engine_id(content: &ContentStore, image: &EngineImage) -> Result<String, Error> {
    copy_from_engine(content, image, |content, _, _, manifest| {
        Ok(content.read_manifest(manifest)?.0.config.digest)
    })
    .await
}

/// Stores the blobs of an engine's image, and calls `finish` with the digest of its manifest.
async fn copy_from_engine<T: Send + 'static>(
    content: &ContentStore,
    image: &EngineImage,
    finish: fn(&ContentStore, &EngineImage, &AddGuard, &str) -> Result<T, Error>,
) -> Result<T, Error> {
    // Without the lock, another process would remove the archive as a leftover.
    let _guard = lock(content).await?;
    let archive = content.create_temporary_file()?;
    image.save(archive.as_file()).await?;
    let content = content.clone();
    let image = image.clone();
    run_blocking(move || {
        let commit = |guard: &AddGuard, manifest: &str, _: &str, _: &[String]| {
            finish(&content, &image, guard, manifest)
        };
        // An archive that was saved by ID has no name, and `commit` does not use this one.
        let naming = Naming::Reference("unnamed".into());
        let mut images =
            import(&content, archive.path(), &naming, UnpackLimits::default(), &commit)?;
        images.pop().ok_or_else(|| Error::NotFound(image.to_string()))
    })
    .await
}

async fn pull_from_server(
    content: &ContentStore,
    reference: &Reference,
    blobs: &dyn BlobStore,
    root: &Digest,
) -> Result<Image, Error> {
    let bytes = blobs.get_bytes(root, limits::MAX_MANIFEST_BYTES).await?;
    let manifest = parse_root(&bytes)?;
    let guard = lock(content).await?;
    let (digest, _) = content.add_blob(&mut &bytes[..], None)?;
    copy_blob(content, blobs, &manifest.config.digest).await?;
    // This checks the number of layers.
    content.read_manifest(&digest)?;
    for layer in &manifest.layers {
        copy_blob(content, blobs, &layer.digest).await?;
    }
    commit(content, guard, digest.clone(), digest, reference).await
}

async fn copy_blob(
    content: &ContentStore,
    blobs: &dyn BlobStore,
    digest: &str,
) -> Result<(), Error> {
    // Opening the blob proves that the namespace has it, even if there is no need to read it.
    let parsed: Digest = digest.parse()?;
    let mut blob = blobs.get(&parsed).await?;
    if content.has_blob(digest, blob.size)? {
        return Ok(());
    }
    content.meter.as_ref().map_or(Ok(()), |meter| meter.charge(blob.size, 1))?;
    let to_write_error = |error: std::io::Error| Error::io("write a blob", error);
    let file = content.create_temporary_file()?;
    let clone = tokio::fs::File::from_std(file.as_file().try_clone().map_err(to_write_error)?);
    let mut writer = tokio::io::BufWriter::with_capacity(limits::COPY_BUFFER_BYTES, clone);
    while let Some(chunk) = blob.stream.next().await {
        let chunk = chunk.map_err(ContentError::from)?;
        writer.write_all(&chunk).await.map_err(to_write_error)?;
    }
    writer.flush().await.map_err(to_write_error)?;
    let content = content.clone();
    let digest = digest.to_owned();
    run_blocking(move || content.commit_blob(file, &digest)).await
}

async fn pull_from_registry(
    content: &ContentStore,
    reference: &Reference,
    keyring: &Keyring,
    usable_images: Option<&BTreeSet<String>>,
    config: Arc<RegistryConfig>,
) -> Result<Image, Error> {
    let name = reference.registry.clone();
    let endpoints = run_read(move || config.find_endpoints(&name)).await?;
    let endpoints = Failover::new(reference, keyring, endpoints);
    let mut puller = ImagePuller { endpoints, reference, usable_blobs: None };
    let mut version = reference.version.clone();
    let stored = puller.find_stored(content).await?;
    let is_split = puller.endpoints.has_split_capabilities();
    if stored.is_some() || is_split {
        let current = puller.resolve().await?;
        if let Some((_, image)) = stored.filter(|(digest, _)| *digest == current) {
            return Ok(image);
        }
        if is_split && matches!(version, Version::Tag(_)) {
            version = Version::Digest(current);
        }
    }
    let guard = lock(content).await?;
    if let Some(ids) = usable_images {
        let content = content.clone();
        let mut blobs = BTreeSet::new();
        for (manifest, _) in run_read(move || content.list_manifests()).await? {
            if ids.contains(&manifest.config.digest) {
                blobs.extend(manifest.iter_blobs().map(|blob| blob.digest.clone()));
            }
        }
        puller.usable_blobs = Some(blobs);
    }
    let (digest, manifest_digest, manifest) = puller.store_manifest(content, version).await?;
    puller.fetch_blob(content, &manifest.config, limits::MAX_CONFIG_BYTES).await?;
    parse_configuration(
        &content.read_blob(&manifest.config.digest, limits::MAX_CONFIG_BYTES)?,
        manifest.layers.len(),
    )?;
    let puller = &puller;
    let downloads = manifest
        .layers
        .clone()
        .into_iter()
        .map(|layer| async move { puller.fetch_blob(content, &layer, u64::MAX).await });
    stream::iter(downloads)
        .buffer_unordered(limits::CONCURRENT_DOWNLOADS)
        .try_collect::<Vec<()>>()
        .await?;
    commit(content, guard, manifest_digest, digest, reference).await
}

async fn lock(content: &ContentStore) -> Result<AddGuard, Error> {
    let content = content.clone();
    run_blocking(move || content.lock_for_adding()).await
}

async fn commit(
    content: &ContentStore,
    guard: AddGuard,
    manifest_digest: String,
    digest: String,
    reference: &Reference,
) -> Result<Image, Error> {
    let content = content.clone();
    let names = vec![reference.to_string()];
    // Unpacking continues if the pull is cancelled, so the blocking task holds the permit.
    static UNPACKING: tokio::sync::Semaphore =
        tokio::sync::Semaphore::const_new(limits::CONCURRENT_UNPACKING);
    let permit = UNPACKING.acquire().await;
    let unpack = move || {
        let _permit = permit;
        content.commit_image(&guard, &manifest_digest, &digest, &names, true)
    };
    run_blocking(unpack).await
}

/// Runs short reads on the blocking pool, or inline on a current-thread runtime to keep simulations
/// deterministic.
///
/// # Errors
///
/// Returns the error from `work`.
pub async fn run_read<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::runtime::Handle::current().runtime_flavor() {
        tokio::runtime::RuntimeFlavor::CurrentThread => work(),
        _ => run_blocking(work).await,
    }
}

/// Runs `work` on the blocking pool.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(Error::Invalid(format!("an image store task failed: {error}"))),
    }
}

/// The registry endpoints for one pull.
struct ImagePuller<'a> {
    endpoints: Failover<'a>,
    reference: &'a Reference,
    /// The stored blobs that need no download. `None` means all.
    usable_blobs: Option<BTreeSet<String>>,
}

/// Returns the tag or digest, and the capability that a host needs to serve it.
fn split_version(version: &Version) -> (&str, Capability) {
    match version {
        Version::Tag(tag) => (tag, Capability::Resolve),
        Version::Digest(digest) => (digest, Capability::Pull),
    }
}

impl<'a> ImagePuller<'a> {
    /// Uses this host's `hosts.toml` files instead of a node's settings.
    async fn for_user(reference: &'a Reference, keyring: &'a Keyring) -> Result<Self, Error> {
        let name = reference.registry.clone();
        let endpoints = run_read(move || RegistryConfig::default().find_endpoints(&name)).await?;
        let endpoints = Failover::new(reference, keyring, endpoints);
        Ok(Self { endpoints, reference, usable_blobs: None })
    }

    fn to_pull_error(&self, repository: &RepositoryClient, failure: &RegistryError) -> Error {
        let reference = self.reference.to_string();
        let message = repository.explain(failure);
        if failure.is_denied() {
            Error::Denied { reference, message }
        } else {
            Error::Pull { reference, message }
        }
    }

    /// Returns the image that was last pulled by this reference, with its digest in the registry.
    async fn find_stored(&self, content: &ContentStore) -> Result<Option<(String, Image)>, Error> {
        let content = content.clone();
        let name = self.reference.to_string();
        let stored = run_read(move || {
            let index = content.read_references()?;
            let entry = index.references.get(&name).filter(|entry| entry.pulled);
            // A corrupt image is pulled again.
            Ok(entry.and_then(|entry| {
                Some((entry.digest.clone(), content.load_image(&entry.manifest, &index).ok()?))
            }))
        });
        stored.await
    }

    /// Returns the reference's current digest. Uses HEAD, which does not count against rate limits.
    async fn resolve(&self) -> Result<String, Error> {
        let (name, capability) = split_version(&self.reference.version);
        let request = |repository: Arc<RepositoryClient>| async move {
            match repository
                .fetch_digest(name)
                .await
                .map_err(|failure| self.to_pull_error(&repository, &failure))?
            {
                Some(current) => Ok(current),
                None => self
                    .fetch_document(repository, &self.reference.version)
                    .await
                    .map(|(digest, ..)| digest),
            }
        };
        self.endpoints.run(capability, request).await
    }

    /// Fetches and verifies a manifest or an index. Returns its digest, bytes and parsed form.
    async fn fetch_document(
        &self,
        repository: Arc<RepositoryClient>,
        version: &Version,
    ) -> Result<(String, Vec<u8>, ManifestOrIndex), Error> {
        let (name, _) = split_version(version);
        let RawManifest { bytes, reported_digest } = repository
            .fetch_manifest(name)
            .await
            .map_err(|failure| self.to_pull_error(&repository, &failure))?;
        let expected = if matches!(version, Version::Digest(_)) {
            Some(name)
        } else {
            reported_digest.as_deref()
        };
        let actual = digest::compute(&bytes, expected);
        match (parse_document(&bytes), expected.filter(|expected| *expected != actual)) {
            // The digest of a schema 1 manifest excludes its signature; report the schema instead.
            (Err(error), _) if matches!(version, Version::Tag(_)) => Err(error),
            (_, Some(expected)) => Err(self.build_mismatch_error(expected, &actual)),
            (document, None) => Ok((actual, bytes, document?)),
        }
    }

    /// Stores this platform's manifest. Returns the digests of `version` and of that manifest.
    async fn store_manifest(
        &self,
        content: &ContentStore,
        mut version: Version,
    ) -> Result<(String, String, document::Manifest), Error> {
        let mut root_digest = None;
        for _ in 0..=limits::MAX_INDEX_DEPTH {
            let (_, capability) = split_version(&version);
            let (digest, bytes, document) = self
                .endpoints
                .run(capability, |repository| self.fetch_document(repository, &version))
                .await?;
            let root_digest = root_digest.get_or_insert_with(|| digest.clone()).clone();
            match document {
                ManifestOrIndex::Index(index) => {
                    version =
                        Version::Digest(choose_platform(&index, architecture())?.digest.clone())
                }
                ManifestOrIndex::Manifest(manifest) => {
                    manifest.ensure_image()?;
                    content.add_blob(&mut bytes.as_slice(), Some((&digest, bytes.len() as u64)))?;
                    return Ok((root_digest, digest, *manifest));
                }
            }
        }
        Err(Error::Pull {
            reference: self.reference.to_string(),
            message: "the registry's indexes are nested too deeply".into(),
        })
    }

    fn build_mismatch_error(&self, expected: &str, actual: &str) -> Error {
        Error::Pull {
            reference: self.reference.to_string(),
            message: format!(
                "digest mismatch: expected {expected}, but the registry sent {actual}"
            ),
        }
    }

    async fn fetch_blob(
        &self,
        content: &ContentStore,
        descriptor: &Descriptor,
        limit: u64,
    ) -> Result<(), Error> {
        let is_usable =
            self.usable_blobs.as_ref().is_none_or(|blobs| blobs.contains(&descriptor.digest));
        if is_usable && content.has_blob(&descriptor.digest, descriptor.size)? {
            return Ok(());
        }
        if descriptor.size > limit {
            return Err(Error::Invalid(format!(
                "the blob {} has {} bytes, more than {limit}",
                descriptor.digest, descriptor.size
            )));
        }
        content.meter.as_ref().map_or(Ok(()), |meter| meter.charge(descriptor.size, 1))?;
        if let Some(bytes) = descriptor.decode_data() {
            return content
                .add_blob(&mut bytes.as_slice(), Some((&descriptor.digest, descriptor.size)))
                .map(drop);
        }
        let download = |url| {
            self.endpoints.run(Capability::Pull, move |repository| {
                self.download(repository, content, descriptor, url)
            })
        };
        let Err(error) = download(None).await else { return Ok(()) };
        for url in descriptor.urls.iter().take(limits::MAX_LAYER_URLS) {
            // The image's author chooses the URL, so its response stays out of the Pod's events.
            match download(Some(url.as_str())).await {
                Ok(()) => return Ok(()),
                Err(error) => {
                    tracing::warn!(url, %error, "failed to download a layer from its external URL")
                }
            }
        }
        Err(error)
    }

    async fn download(
        &self,
        repository: Arc<RepositoryClient>,
        content: &ContentStore,
        descriptor: &Descriptor,
        url: Option<&str>,
    ) -> Result<(), Error> {
        let file = content.create_temporary_file()?;
        let clone = file.as_file().try_clone().map_err(|e| Error::io("write a blob", e))?;
        let mut writer = tokio::io::BufWriter::with_capacity(
            limits::COPY_BUFFER_BYTES,
            tokio::fs::File::from_std(clone),
        );
        let mut digest = Hasher::new(Some(&descriptor.digest));
        let mut total = 0u64;
        let mut retries = DownloadRetries::default();
        // Resume interrupted downloads if the registry supports range requests.
        loop {
            let mut source = match repository.fetch_blob(&descriptor.digest, url, total).await {
                Err(failure) => {
                    let Some(delay) = retries
                        .next_delay(total)
                        .filter(|_| failure.is_retryable() && repository.has_succeeded())
                    else {
                        return Err(self.to_pull_error(&repository, &failure));
                    };
                    tracing::debug!(
                        blob = descriptor.digest,
                        total,
                        "blob request failed; retrying"
                    );
                    failure.wait_for_retry(delay).await;
                    continue;
                }
                Ok(partial) if partial.status() == StatusCode::PARTIAL_CONTENT => partial,
                Ok(full) => {
                    writer.flush().await.map_err(|e| Error::io("write a blob", e))?;
                    writer
                        .seek(std::io::SeekFrom::Start(0))
                        .await
                        .map_err(|e| Error::io("write a blob", e))?;
                    file.as_file().set_len(0).map_err(|e| Error::io("write a blob", e))?;
                    digest = Hasher::new(Some(&descriptor.digest));
                    total = 0;
                    full
                }
            };
            let mut read_error = None;
            while let Some(chunk) = source.chunk().await.transpose() {
                let chunk = match chunk {
                    Ok(chunk) => chunk,
                    Err(error) => {
                        read_error = Some(format_error_chain(&error));
                        break;
                    }
                };
                total += chunk.len() as u64;
                if total > descriptor.size {
                    return Err(
                        self.build_mismatch_error(&format!("{} bytes", descriptor.size), "more")
                    );
                }
                digest.update(&chunk);
                writer.write_all(&chunk).await.map_err(|e| Error::io("write a blob", e))?;
            }
            if total == descriptor.size {
                break;
            }
            let delay = retries.next_delay(total);
            // A short but cleanly ended response is not transient. Retry without delay, then report
            // a digest mismatch.
            let Some(reason) = read_error else {
                if delay.is_none() {
                    break;
                }
                continue;
            };
            let Some(delay) = delay else {
                return Err(Error::Pull {
                    reference: self.reference.to_string(),
                    message: format!(
                        "the download of {} was interrupted: {reason}",
                        descriptor.digest
                    ),
                });
            };
            tracing::debug!(blob = descriptor.digest, total, "blob download interrupted; resuming");
            tokio::time::sleep(delay).await;
        }
        writer.flush().await.map_err(|e| Error::io("write a blob", e))?;
        let actual = digest.finish();
        if actual != descriptor.digest || total != descriptor.size {
            return Err(self.build_mismatch_error(&descriptor.digest, &actual));
        }
        let content = content.clone();
        let digest = descriptor.digest.clone();
        run_blocking(move || content.commit_blob(file, &digest)).await
    }
}
