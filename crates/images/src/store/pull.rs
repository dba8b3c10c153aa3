//! Pull: one reference from its registry into the store.
//!
//! In: a reference, credentials, mirrors, and the registry's answers. Out: verified blobs, then an image. Never: content whose digest does
//! not fit.

use super::content::Content;
use crate::oci::digest::{self, Hasher};
use crate::oci::document::{self, Descriptor, Document, architecture, choose_platform, parse_configuration, parse_document};
use crate::oci::reference::{Reference, Version};
use crate::registry::client::{Manifest, Repository};
use crate::registry::config::RegistryConfig;
use crate::registry::credentials::Keyring;
use crate::registry::error::Refusal;
use crate::registry::failover::Failover;
use crate::registry::hosts_file::Capability;
use crate::registry::retry::Tries;
use crate::{Error, Image, limits};
use futures::{StreamExt, TryStreamExt, stream};
use piecework_telemetry::format_error_chain;
use reqwest::StatusCode;
use std::sync::Arc;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

/// Pulls `reference`. Blobs that the store already has are not fetched again.
pub async fn pull(content: &Content, reference: &Reference, keyring: &Keyring, config: Arc<RegistryConfig>) -> Result<Image, Error> {
    let name = reference.registry.clone();
    let endpoints = reading(move || config.find_endpoints(&name)).await?;
    let registry = Registry { endpoints: Failover::new(reference, keyring, endpoints), reference };
    let mut version = reference.version.clone();
    let stored = registry.find_stored(content).await?;
    let is_split = registry.endpoints.has_split_capabilities();
    if stored.is_some() || is_split {
        let current = registry.resolve().await?;
        if let Some((_, image)) = stored.filter(|(digest, _)| *digest == current) {
            return Ok(image);
        }
        if is_split && matches!(version, Version::Tag(_)) {
            version = Version::Digest(current);
        }
    }
    let adding = {
        let content = content.clone();
        blocking(move || content.adding()).await?
    };
    let (digest, manifest_digest, manifest) = registry.store_manifest(content, version).await?;
    registry.blob(content, &manifest.config, limits::MAX_CONFIG_BYTES).await?;
    parse_configuration(&content.read_blob(&manifest.config.digest, limits::MAX_CONFIG_BYTES)?, manifest.layers.len())?;
    let registry = &registry;
    let downloads = manifest.layers.clone().into_iter().map(|layer| async move { registry.blob(content, &layer, u64::MAX).await });
    stream::iter(downloads).buffer_unordered(limits::CONCURRENT_DOWNLOADS).try_collect::<Vec<()>>().await?;
    let content = content.clone();
    let names = vec![reference.to_string()];
    // A pull that is given up cannot stop this, and must not make room for the next meanwhile.
    static UNPACKING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(limits::CONCURRENT_UNPACKING);
    let turn = UNPACKING.acquire().await;
    let unpack = move || {
        let _turn = turn;
        content.complete(&adding, &manifest_digest, &digest, &names, true)
    };
    blocking(unpack).await
}

/// A few short reads: off the async threads, but in the caller on a runtime of one thread, so that simulations replay (when another thread
/// is done, is chance).
pub async fn reading<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    match tokio::runtime::Handle::current().runtime_flavor() {
        tokio::runtime::RuntimeFlavor::CurrentThread => work(),
        _ => blocking(work).await,
    }
}

/// Runs file work off the async threads.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(Error::Invalid(format!("the image store's worker ended: {error}"))),
    }
}

/// Where one reference is pulled from.
struct Registry<'a> {
    endpoints: Failover<'a>,
    reference: &'a Reference,
}

/// Returns the tag or digest, and the capability that a host needs to serve it.
fn split_version(version: &Version) -> (&str, Capability) {
    match version {
        Version::Tag(tag) => (tag, Capability::Resolve),
        Version::Digest(digest) => (digest, Capability::Pull),
    }
}

impl Registry<'_> {
    fn failed(&self, repository: &Repository, refusal: &Refusal) -> Error {
        let (reference, message) = (self.reference.to_string(), refusal.explain(repository.host()));
        if refusal.is_denied() { Error::Denied { reference, message } } else { Error::Pull { reference, message } }
    }

    /// Returns the image that was last pulled by this reference, with its digest in the registry.
    async fn find_stored(&self, content: &Content) -> Result<Option<(String, Image)>, Error> {
        let (content, name) = (content.clone(), self.reference.to_string());
        let stored = reading(move || {
            let index = content.references()?;
            let named = index.references.get(&name).filter(|named| named.pulled);
            // One that is damaged is pulled again.
            Ok(named.and_then(|named| Some((named.digest.clone(), content.image(&named.manifest, &index).ok()?))))
        });
        stored.await
    }

    /// Returns the reference's current digest. Uses HEAD, which does not count against rate limits.
    async fn resolve(&self) -> Result<String, Error> {
        let (name, capability) = split_version(&self.reference.version);
        let request = |repository: Arc<Repository>| async move {
            match repository.digest(name).await.map_err(|refusal| self.failed(&repository, &refusal))? {
                Some(current) => Ok(current),
                None => self.fetch_document(repository, &self.reference.version).await.map(|(digest, ..)| digest),
            }
        };
        self.endpoints.run(capability, request).await
    }

    /// Fetches and verifies a manifest or an index. Returns its digest, bytes and parsed form.
    async fn fetch_document(&self, repository: Arc<Repository>, version: &Version) -> Result<(String, Vec<u8>, Document), Error> {
        let (name, _) = split_version(version);
        let Manifest { bytes, promised } = repository.manifest(name).await.map_err(|refusal| self.failed(&repository, &refusal))?;
        let expected = if matches!(version, Version::Digest(_)) { Some(name) } else { promised.as_deref() };
        let actual = digest::compute(&bytes, expected);
        match (parse_document(&bytes), expected.filter(|expected| *expected != actual)) {
            // The digest of a schema 1 manifest excludes its signature; report the schema instead.
            (Err(error), _) if matches!(version, Version::Tag(_)) => Err(error),
            (_, Some(expected)) => Err(self.mismatch(expected, &actual)),
            (document, None) => Ok((actual, bytes, document?)),
        }
    }

    /// Stores this platform's manifest. Returns the digests of `version` and of that manifest.
    async fn store_manifest(&self, content: &Content, mut version: Version) -> Result<(String, String, document::Manifest), Error> {
        let mut top = None;
        for _ in 0..=limits::MAX_INDEX_DEPTH {
            let (_, capability) = split_version(&version);
            let (digest, bytes, document) = self.endpoints.run(capability, |repository| self.fetch_document(repository, &version)).await?;
            let top = top.get_or_insert_with(|| digest.clone()).clone();
            match document {
                Document::Index(index) => version = Version::Digest(choose_platform(&index, architecture())?.digest.clone()),
                Document::Manifest(manifest) => {
                    manifest.ensure_image()?;
                    content.add_blob(&mut bytes.as_slice(), Some((&digest, bytes.len() as u64)))?;
                    return Ok((top, digest, *manifest));
                }
            }
        }
        Err(Error::Pull { reference: self.reference.to_string(), message: "the registry's indexes are nested too deeply".into() })
    }

    fn mismatch(&self, expected: &str, actual: &str) -> Error {
        Error::Pull {
            reference: self.reference.to_string(),
            message: format!("digest mismatch: the registry promised {expected} and sent {actual}; nothing was kept"),
        }
    }

    async fn blob(&self, content: &Content, descriptor: &Descriptor, limit: u64) -> Result<(), Error> {
        if content.has_blob(&descriptor.digest, descriptor.size)? {
            return Ok(());
        }
        if descriptor.size > limit {
            return Err(Error::Invalid(format!("the blob {} has {} bytes, more than {limit}", descriptor.digest, descriptor.size)));
        }
        if let Some(bytes) = descriptor.decode_data() {
            return content.add_blob(&mut bytes.as_slice(), Some((&descriptor.digest, descriptor.size))).map(drop);
        }
        let download = |url| self.endpoints.run(Capability::Pull, move |repository| self.download(repository, content, descriptor, url));
        let Err(error) = download(None).await else { return Ok(()) };
        for url in descriptor.urls.iter().take(limits::MAX_LAYER_URLS) {
            // The image's author chooses the URL, so its response stays out of the Pod's events.
            match download(Some(url.as_str())).await {
                Ok(()) => return Ok(()),
                Err(error) => tracing::warn!(url, %error, "failed to download a layer from its external URL"),
            }
        }
        Err(error)
    }

    async fn download(
        &self,
        repository: Arc<Repository>,
        content: &Content,
        descriptor: &Descriptor,
        url: Option<&str>,
    ) -> Result<(), Error> {
        let file = content.temporary_file()?;
        let clone = file.as_file().try_clone().map_err(|e| Error::io("write a blob", e))?;
        let mut writer = tokio::io::BufWriter::with_capacity(limits::COPY_BUFFER_BYTES, tokio::fs::File::from_std(clone));
        let mut digest = Hasher::new(Some(&descriptor.digest));
        let (mut total, mut tries) = (0u64, Tries::default());
        // A download that breaks off goes on where it ended, if the registry can do that.
        loop {
            let mut source = match repository.blob(&descriptor.digest, url, total).await {
                Err(refusal) => {
                    let Some(pause) = tries.next_pause(total).filter(|_| refusal.may_pass() && repository.has_succeeded()) else {
                        return Err(self.failed(&repository, &refusal));
                    };
                    tracing::debug!(blob = descriptor.digest, total, "a registry does not give a blob; it is asked again");
                    tokio::time::sleep(pause).await;
                    continue;
                }
                Ok(rest) if rest.status() == StatusCode::PARTIAL_CONTENT => rest,
                Ok(all) => {
                    writer.flush().await.map_err(|e| Error::io("write a blob", e))?;
                    writer.seek(std::io::SeekFrom::Start(0)).await.map_err(|e| Error::io("write a blob", e))?;
                    file.as_file().set_len(0).map_err(|e| Error::io("write a blob", e))?;
                    (digest, total) = (Hasher::new(Some(&descriptor.digest)), 0);
                    all
                }
            };
            let mut broken = None;
            while let Some(chunk) = source.chunk().await.transpose() {
                let chunk = match chunk {
                    Ok(chunk) => chunk,
                    Err(error) => {
                        broken = Some(format_error_chain(&error));
                        break;
                    }
                };
                total += chunk.len() as u64;
                if total > descriptor.size {
                    return Err(self.mismatch(&format!("{} bytes", descriptor.size), "more"));
                }
                digest.update(&chunk);
                writer.write_all(&chunk).await.map_err(|e| Error::io("write a blob", e))?;
            }
            if total == descriptor.size {
                break;
            }
            let pause = tries.next_pause(total);
            // One that ended too early, but in order, has another digest, and nothing that would pass with time.
            let Some(why) = broken else {
                if pause.is_none() {
                    break;
                }
                continue;
            };
            let Some(pause) = pause else {
                return Err(Error::Pull {
                    reference: self.reference.to_string(),
                    message: format!("the download of {} broke off: {why}", descriptor.digest),
                });
            };
            tracing::debug!(blob = descriptor.digest, total, "a download broke off; it goes on");
            tokio::time::sleep(pause).await;
        }
        writer.flush().await.map_err(|e| Error::io("write a blob", e))?;
        let actual = digest.finish();
        if actual != descriptor.digest || total != descriptor.size {
            return Err(self.mismatch(&descriptor.digest, &actual));
        }
        let (content, digest) = (content.clone(), descriptor.digest.clone());
        blocking(move || content.keep_blob(file, &digest)).await
    }
}
