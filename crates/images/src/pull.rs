//! Pull: one reference from its registry into the store.
//!
//! In: a reference, credentials, mirrors, and the registry's answers. Out: verified blobs, then an image. Never: content whose digest does
//! not fit.

use crate::{
    Error, Image,
    content::Content,
    credentials::Keyring,
    distribution::{Login, Manifest, Repository},
    document::{Descriptor, Document, MEDIA_MANIFEST, architecture, choose_platform, parse_configuration, parse_document},
    limits,
    reference::{Reference, Version},
    refusal::Refusal,
    tries::Tries,
};
use futures::{StreamExt, TryStreamExt, stream};
use piecework_causes::with_causes;
use reqwest::StatusCode;
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, io::Cursor};
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

/// Hosts that are asked first, by registry.
pub type Mirrors = BTreeMap<String, Vec<String>>;

/// Pulls `reference`; blobs that are in the store already are not fetched again. The registry's own answer counts when no mirror has the
/// image.
pub async fn pull(content: &Content, reference: &Reference, keyring: &Keyring, mirrors: &Mirrors) -> Result<Image, Error> {
    for host in mirrors.get(&reference.registry).into_iter().flatten() {
        match from_host(content, reference, host, keyring).await {
            Ok(image) => return Ok(image),
            Err(error) => tracing::debug!(host, %error, "a mirror did not give the image"),
        }
    }
    from_host(content, reference, &reference.registry, keyring).await
}

/// Tries one set of credentials after the other while the host refuses them, then none: an old login must not keep public images away.
async fn from_host(content: &Content, reference: &Reference, host: &str, keyring: &Keyring) -> Result<Image, Error> {
    let known = keyring.candidates(host, &reference.repository).into_iter().map(Some);
    let mut last = None;
    for login in known.chain([None]) {
        match pull_as(content, reference, host, login).await {
            Err(error @ Error::Denied { .. }) => last = Some(error),
            other => return other,
        }
    }
    Err(last.unwrap_or_else(|| Error::NotFound(reference.to_string())))
}

async fn pull_as(content: &Content, reference: &Reference, host: &str, login: Option<Login>) -> Result<Image, Error> {
    let failed = |message: String| Error::Pull { reference: reference.to_string(), message };
    let repository = Repository::new(host, &reference.repository, login).map_err(|refusal| failed(refusal.explain(host)))?;
    let registry = Registry { repository, reference, host };
    if let Some(image) = registry.unchanged(content).await? {
        return Ok(image);
    }
    let adding = {
        let content = content.clone();
        blocking(move || content.adding()).await?
    };
    let (digest, descriptor) = registry.manifest(content, limits::MAX_INDEX_DEPTH).await?;
    let Document::Manifest(manifest) = parse_document(&content.read_blob(&descriptor.digest, limits::MAX_MANIFEST_BYTES)?)? else {
        return Err(failed("the registry's index has no manifest in it".into()));
    };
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
        content.complete(&adding, &descriptor.digest, &digest, &names, true)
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
    repository: Repository,
    reference: &'a Reference,
    host: &'a str,
}

fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

impl Registry<'_> {
    fn failed(&self, refusal: &Refusal) -> Error {
        let (reference, message) = (self.reference.to_string(), refusal.explain(self.host));
        if refusal.is_denied() { Error::Denied { reference, message } } else { Error::Pull { reference, message } }
    }

    fn version(&self) -> &str {
        let (Version::Tag(version) | Version::Digest(version)) = &self.reference.version;
        version
    }

    /// The image that was pulled by this reference before, if the registry still means the same one. Only its digest is asked for: whoever
    /// gets a manifest has pulled, and registries count pulls and refuse them after some.
    async fn unchanged(&self, content: &Content) -> Result<Option<Image>, Error> {
        let (content, name) = (content.clone(), self.reference.to_string());
        let stored = reading(move || {
            let index = content.references()?;
            let named = index.references.get(&name).filter(|named| named.pulled);
            // One that is damaged is pulled again.
            Ok(named.and_then(|named| Some((named.digest.clone(), content.image(&named.manifest, &index).ok()?))))
        });
        let Some((digest, image)) = stored.await? else { return Ok(None) };
        let current = match self.repository.digest(self.version()).await.map_err(|e| self.failed(&e))? {
            Some(current) => current,
            None => digest_of(&self.repository.manifest(self.version()).await.map_err(|e| self.failed(&e))?.bytes),
        };
        Ok((current == digest).then_some(image))
    }

    /// Stores this platform's manifest. Returns the digest the reference has in the registry and the manifest's descriptor.
    async fn manifest(&self, content: &Content, depth: usize) -> Result<(String, Descriptor), Error> {
        let mut wanted = matches!(self.reference.version, Version::Digest(_)).then(|| self.version().to_owned());
        let mut top = None;
        for _ in 0..=depth {
            let version = wanted.as_deref().unwrap_or(self.version());
            let Manifest { bytes, promised } = self.repository.manifest(version).await.map_err(|e| self.failed(&e))?;
            let actual = digest_of(&bytes);
            if let Some(other) = wanted.iter().chain(&promised).find(|digest| **digest != actual) {
                return Err(self.mismatch(other, &actual));
            }
            let top = top.get_or_insert_with(|| actual.clone()).clone();
            match parse_document(&bytes)? {
                Document::Index(index) => wanted = Some(choose_platform(&index, architecture())?.digest.clone()),
                Document::Manifest(_) => {
                    let size = bytes.len() as u64;
                    content.add_blob(&mut Cursor::new(&bytes), Some((&actual, size)))?;
                    let descriptor = Descriptor {
                        media_type: MEDIA_MANIFEST.into(),
                        digest: actual,
                        size,
                        annotations: Default::default(),
                        platform: None,
                    };
                    return Ok((top, descriptor));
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
        let file = content.temporary_file()?;
        let clone = file.as_file().try_clone().map_err(|e| Error::io("write a blob", e))?;
        let mut writer = tokio::io::BufWriter::with_capacity(limits::COPY_BUFFER_BYTES, tokio::fs::File::from_std(clone));
        let mut digest = Sha256::new();
        let (mut total, mut tries) = (0u64, Tries::default());
        // A download that breaks off goes on where it ended, if the registry can do that.
        loop {
            let mut source = match self.repository.blob(&descriptor.digest, total).await {
                Err(refusal) => {
                    let Some(pause) = tries.next_pause(total).filter(|_| refusal.may_pass()) else { return Err(self.failed(&refusal)) };
                    tracing::debug!(blob = descriptor.digest, total, "a registry does not give a blob; it is asked again");
                    tokio::time::sleep(pause).await;
                    continue;
                }
                Ok(rest) if rest.status() == StatusCode::PARTIAL_CONTENT => rest,
                Ok(all) => {
                    writer.flush().await.map_err(|e| Error::io("write a blob", e))?;
                    writer.seek(std::io::SeekFrom::Start(0)).await.map_err(|e| Error::io("write a blob", e))?;
                    file.as_file().set_len(0).map_err(|e| Error::io("write a blob", e))?;
                    (digest, total) = (Sha256::new(), 0);
                    all
                }
            };
            let mut broken = None;
            while let Some(chunk) = source.chunk().await.transpose() {
                let chunk = match chunk {
                    Ok(chunk) => chunk,
                    Err(error) => {
                        broken = Some(with_causes(&error));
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
        let actual = format!("sha256:{}", hex::encode(digest.finalize()));
        if actual != descriptor.digest || total != descriptor.size {
            return Err(self.mismatch(&descriptor.digest, &actual));
        }
        let (content, digest) = (content.clone(), descriptor.digest.clone());
        blocking(move || content.keep_blob(file, &digest)).await
    }
}
