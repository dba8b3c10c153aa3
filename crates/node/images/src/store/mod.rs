//! The local image store, and the imports and pulls that fill it.
//!
//! Both store an image's blobs, unpack its layers and only then add its name to the reference
//! index, so a visible image is complete. Garbage collection removes content that the index does
//! not reach. File locks let several processes share the store.

mod archive;
mod cache;
pub mod content;
pub mod import;
mod layout;
pub mod pull;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use cache::ImageCache;
use content::ContentStore;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared, WeakShared},
};
use import::Naming;
use parking_lot::Mutex;
use pull::PullSource;

use crate::{
    Error, Image,
    engine::EngineUse,
    host::{self, HostImage},
    limits,
    oci::{
        digest,
        reference::{Reference, Version},
    },
    registry::{Keyring, RegistryConfig},
};

type PullResult = Result<Image, Arc<Error>>;
type SharedPull = Shared<BoxFuture<'static, PullResult>>;

/// Returns whether a Job may be pinned to the image with this digest. It may block.
pub type PinCheck = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// What is left of a removed image.
#[derive(Debug)]
pub struct Removal {
    /// The names under which it stays until the disk fills up, because it is pinned.
    pub kept: Vec<String>,
    /// Whether it had been sent to the directory's server.
    pub was_published: bool,
}

/// In-flight pulls, keyed by reference and keyring.
#[derive(Default, Clone)]
struct Pulls(Arc<Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, PullResult>>>>>);

impl std::fmt::Debug for Pulls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pulls")
    }
}

/// A directory of content-addressed blobs and unpacked layers. Cheap to clone; safe for several
/// processes (file locks).
#[derive(Debug, Clone)]
pub struct ImageStore {
    /// The absolute path of the store directory.
    pub root: PathBuf,
    /// What the node that uses this store does with Docker and Podman.
    pub engines: EngineUse,
    pub(crate) content: ContentStore,
    unpack_limits: limits::UnpackLimits,
    pulls: Pulls,
    registries: Arc<RegistryConfig>,
    cache: ImageCache,
    host: Option<Arc<HostImage>>,
    allows_host_processes: bool,
}

impl ImageStore {
    /// Opens or creates the store and removes stale temporary files.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Io`] if the directory cannot be created or read.
    pub fn open(root: &Path) -> Result<Self, Error> {
        Self::open_with_limits(root, limits::UnpackLimits::default())
    }

    /// Like [`Self::open`], with custom decompression limits.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Io`] if the directory cannot be created or read.
    pub fn open_with_limits(
        root: &Path,
        unpack_limits: limits::UnpackLimits,
    ) -> Result<Self, Error> {
        let root = std::path::absolute(root)
            .map_err(|e| Error::io(format!("open {}", root.display()), e))?;
        let content = ContentStore::open(&root, unpack_limits)?;
        Ok(Self {
            root,
            engines: EngineUse::Never,
            content,
            unpack_limits,
            pulls: Pulls::default(),
            registries: Arc::default(),
            cache: ImageCache::default(),
            host: None,
            allows_host_processes: false,
        })
    }

    /// Sets the mirrors, CAs and insecure hosts that pulls use.
    pub fn with_registries(self, registries: RegistryConfig) -> Self {
        Self { registries: Arc::new(registries), ..self }
    }

    /// Charges `meter` for the blobs that pulls download and the files that they unpack.
    pub fn with_meter(mut self, meter: Arc<dyn limits::Meter>) -> Self {
        self.content.meter = Some(meter);
        self
    }

    /// Enables the host root filesystem image.
    pub fn with_host(self, host: HostImage) -> Self {
        Self { host: Some(Arc::new(host)), ..self }
    }

    /// Sets whether [`host::PROCESS_NAME`] can be used.
    pub fn with_host_processes(self, allows_host_processes: bool) -> Self {
        Self { allows_host_processes, ..self }
    }

    /// Imports an OCI layout or Docker archive from a directory or tar file (plain, gzip or zstd).
    /// `name` overrides its references.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::import_as`].
    pub async fn import(&self, path: &Path, name: Option<&str>) -> Result<Vec<Image>, Error> {
        self.import_as(
            path,
            name.map_or(Naming::FromArchive, |name| Naming::Reference(name.to_owned())),
        )
        .await
    }

    /// Imports the layout or archive at `path` (`-` is standard input) and names its images.
    ///
    /// # Errors
    ///
    /// Fails if the archive is corrupt or has no image for this host, or if `naming` leaves an
    /// image unnamed.
    pub async fn import_as(&self, path: &Path, naming: Naming) -> Result<Vec<Image>, Error> {
        let content = self.content.clone();
        let limits = self.unpack_limits;
        let path = path.to_path_buf();
        pull::run_blocking(move || {
            import::import(&content, &path, &naming, limits, &|guard, manifest, digest, names| {
                content.commit_image(guard, manifest, digest, names, false)
            })
        })
        .await
    }

    /// Returns the names of the imports that have not been sent to the directory's server, oldest
    /// first. The server must get them in that order, because its newest tag wins.
    pub fn list_unpublished(&self) -> Result<Vec<String>, Error> {
        let mut entries = Vec::from_iter(self.content.read_references()?.references);
        entries.retain(|(_, entry)| !entry.pulled && entry.published.is_none());
        entries.sort_by_key(|(_, entry)| entry.sequence);
        Ok(entries.into_iter().map(|(name, _)| name).collect())
    }

    /// Returns `REPOSITORY@DIGEST`, with the digest that the image had in its registry or archive.
    pub async fn find_exact_name(&self, reference: &str) -> Result<Option<String>, Error> {
        let content = self.content.clone();
        let index = pull::run_read(move || content.read_references()).await?;
        index.find(reference).map(|(name, entry)| format_exact_name(name, entry)).transpose()
    }

    /// Lists images, ordered by their first reference. Corrupt ones are skipped with a warning.
    pub async fn list(&self) -> Result<Vec<Image>, Error> {
        let content = self.content.clone();
        pull::run_read(move || {
            let index = content.read_references()?;
            let mut manifests: Vec<&str> = Vec::new();
            for entry in index.references.values() {
                if !manifests.contains(&entry.manifest.as_str()) {
                    manifests.push(&entry.manifest);
                }
            }
            let mut images = Vec::new();
            for manifest in manifests {
                match content.load_image(manifest, &index) {
                    Ok(image) => images.push(image),
                    Err(error) => tracing::warn!(manifest, %error, "skipping a corrupt image"),
                }
            }
            Ok(images)
        })
        .await
    }

    /// Looks up an image by reference or ID. A corrupt image that can be pulled again is reported
    /// as absent.
    ///
    /// # Errors
    ///
    /// Fails on an invalid reference, an ambiguous ID, a corrupt imported image or an I/O error.
    pub async fn get(&self, reference: &str) -> Result<Option<Image>, Error> {
        if reference == host::PROCESS_NAME {
            return Ok(self.allows_host_processes.then(host::build_process_image));
        }
        if host::is_host_image(reference) {
            return Ok(self.host.as_ref().map(|host| host.to_image()));
        }
        let stamp = self.content.read_stamp();
        if let Some(image) = self
            .cache
            .get(stamp, reference)
            .filter(|image| image.layers.iter().all(|layer| layer.is_dir()))
        {
            return Ok(Some(image));
        }
        let content = self.content.clone();
        let query = reference.to_string();
        let found = pull::run_read(move || {
            let index = content.read_references()?;
            let Some(manifest) = find_manifests(&content, &index, &query)?.into_iter().next()
            else {
                return Ok(None);
            };
            // A corrupt imported image must not be replaced by a registry image of the same name.
            let is_pulled = match index.find(&query) {
                Some((_, entry)) => entry.pulled,
                None => index
                    .references
                    .values()
                    .all(|entry| entry.pulled || entry.manifest != manifest),
            };
            match content.load_image(&manifest, &index) {
                Err(error) if is_pulled && content::is_corruption(&error) => Ok(None),
                found => Ok(Some(Image { pulled: is_pulled, ..found? })),
            }
        })
        .await?;
        if let Some(image) = &found {
            self.cache.insert(stamp, reference, image);
        }
        Ok(found)
    }

    /// Removes a reference, or all references to an ID, and then unreferenced content. Waits for
    /// running pulls and imports.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] if nothing matches, or [`Error::Io`] if the store cannot be
    /// updated.
    pub async fn remove(&self, reference: &str) -> Result<(), Error> {
        self.remove_unpinned(reference, Arc::new(|_: &str| false)).await.map(drop)
    }

    /// Like [`Self::remove`], but a pinned image stays as `REPOSITORY@DIGEST` unless `reference`
    /// has that form.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::remove`].
    pub async fn remove_unpinned(
        &self,
        reference: &str,
        is_pinned: PinCheck,
    ) -> Result<Removal, Error> {
        let content = self.content.clone();
        let query = reference.to_string();
        pull::run_blocking(move || {
            let keeps = |digest: &str| !query.contains('@') && is_pinned(digest);
            let removal = remove_references(&content, &query, &keeps)?;
            content.collect_garbage().map(|()| removal)
        })
        .await
    }

    /// Like [`Self::remove`], but does nothing and returns `false` during a pull or import.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::remove`].
    pub async fn remove_if_idle(&self, reference: &str) -> Result<bool, Error> {
        let content = self.content.clone();
        let query = reference.to_string();
        // Use a single blocking task, since pulls waiting for the lock may occupy all other
        // threads.
        pull::run_blocking(move || {
            let Some(guard) = content.try_lock_exclusive()? else { return Ok(false) };
            remove_references(&content, &query, &|_| false)?;
            content.remove_unreachable(&guard).map(|_| true)
        })
        .await
    }

    /// Removes unreferenced content left by moved tags and failed pulls, unless a pull or import is
    /// running. Returns the number of blobs and layers removed.
    pub async fn collect_garbage(&self) -> Result<usize, Error> {
        let content = self.content.clone();
        pull::run_blocking(move || content.collect_idle_garbage()).await
    }

    /// Pulls an image with the node's credentials.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::pull_with`].
    pub async fn pull(&self, reference: &str) -> Result<Image, Error> {
        self.pull_with(reference, Keyring::default()).await
    }

    /// Pulls an image, trying `keyring` before the node's credentials. Concurrent pulls with the
    /// same reference and keyring are deduplicated.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Denied`] if no credentials are accepted, [`Error::Pull`] for other registry
    /// failures and [`Error::HostImage`] if the host image is disabled. Also fails on an invalid
    /// reference, invalid content or an I/O error.
    pub async fn pull_with(&self, reference: &str, keyring: Keyring) -> Result<Image, Error> {
        self.pull_from(reference, PullSource::Registry { keyring, usable_images: None }).await
    }

    /// Pulls an image from `source`, and stores it as `reference`.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::pull_with`], or with [`Error::NotServed`].
    pub async fn pull_from(&self, reference: &str, source: PullSource) -> Result<Image, Error> {
        if reference == host::PROCESS_NAME {
            return self.get(reference).await?.ok_or(Error::HostProcess);
        }
        if host::is_host_image(reference) {
            return self.host.as_ref().map(|host| host.to_image()).ok_or(Error::HostImage);
        }
        let reference = Reference::parse(reference)?;
        let key = match &source {
            PullSource::Registry { keyring, usable_images } => {
                format!("{reference} {} {usable_images:?}", keyring.fingerprint())
            }
            PullSource::Server(..) | PullSource::Engine(_) => reference.to_string(),
        };
        let shared: SharedPull = {
            let mut pulls = self.pulls.0.lock();
            pulls.retain(|_, pull| pull.upgrade().is_some());
            match pulls.get(&key).and_then(WeakShared::upgrade) {
                Some(running) => running,
                None => {
                    let content = self.content.clone();
                    let registries = self.registries.clone();
                    let started = async move {
                        pull::pull(&content, &reference, &source, registries)
                            .await
                            .map_err(Arc::new)
                    }
                    .boxed()
                    .shared();
                    if let Some(weak) = started.downgrade() {
                        pulls.insert(key, weak);
                    }
                    started
                }
            }
        };
        shared.await.map_err(|error| error.duplicate())
    }
}

fn format_exact_name(name: &str, entry: &content::ReferenceEntry) -> Result<String, Error> {
    Ok(format!("{}@{}", Reference::parse(name)?.name(), entry.digest))
}

/// Removes a reference, or all references to an ID, from the index. A short name loses both of its
/// spellings, because it would otherwise mean the older import again.
fn remove_references(
    content: &ContentStore,
    query: &str,
    keeps: &dyn Fn(&str) -> bool,
) -> Result<Removal, Error> {
    let index = content.read_references()?;
    let manifests = find_manifests(content, &index, query)?;
    if manifests.is_empty() {
        return Err(Error::NotFound(query.to_owned()));
    }
    let names = Vec::from_iter(index.list_matches(query).into_iter().map(|(name, _)| name.clone()));
    let mut removed = index.references;
    removed.retain(|name, entry| match names.is_empty() {
        true => manifests.contains(&entry.manifest),
        false => names.contains(name),
    });
    let mut kept = BTreeMap::new();
    for (name, entry) in removed.iter().filter(|(_, entry)| keeps(&entry.digest)) {
        let exact = format_exact_name(name, entry)?;
        kept.insert(exact, content::ReferenceEntry { pulled: true, ..entry.clone() });
    }
    let change = |index: &mut content::ReferenceIndex| {
        index.references.retain(|name, _| !removed.contains_key(name));
        for (name, entry) in &kept {
            index.references.entry(name.clone()).or_insert_with(|| entry.clone());
        }
        true
    };
    match content.update_references(change) {
        // Rewriting the index needs free space.
        Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::StorageFull => {
            manifests.iter().for_each(|manifest| content.remove_packed_layers(manifest));
            content.update_references(change)?;
        }
        result => result?,
    }
    let was_published = removed.values().any(|entry| !entry.pulled && entry.published.is_some());
    Ok(Removal { kept: kept.into_keys().collect(), was_published })
}

/// Resolves a reference, ID or ID prefix (at least 12 digits) to manifest digests. An ID has
/// several manifests if its layers were compressed differently.
fn find_manifests(
    content: &ContentStore,
    index: &content::ReferenceIndex,
    query: &str,
) -> Result<Vec<String>, Error> {
    let parsed = Reference::parse(query);
    if let Ok(reference) = &parsed {
        let name = reference.to_string();
        let find_published =
            || index.references.values().find(|entry| entry.published.as_ref() == Some(&name));
        if let Some(entry) = index.find(query).map(|(_, entry)| entry).or_else(find_published) {
            return Ok(vec![entry.manifest.clone()]);
        }
        if let Version::Digest(digest) = &reference.version {
            let prefixes = [format!("{}:", reference.name()), format!("{}@", reference.name())];
            let has_digest = |(name, entry): &(&String, &content::ReferenceEntry)| {
                prefixes.iter().any(|p| name.starts_with(p))
                    && (entry.digest == *digest || entry.manifest == *digest)
            };
            return Ok(index
                .references
                .iter()
                .find(has_digest)
                .map(|(_, entry)| entry.manifest.clone())
                .into_iter()
                .collect());
        }
    }
    let digits = digest::strip_algorithm(query);
    if digits.len() >= 12 && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        let mut ids = BTreeSet::new();
        let mut manifests = BTreeSet::new();
        for entry in index.references.values() {
            if let Ok((manifest, _)) = content.read_manifest(&entry.manifest)
                && digest::strip_algorithm(&manifest.config.digest).starts_with(digits)
            {
                ids.insert(manifest.config.digest);
                manifests.insert(entry.manifest.clone());
            }
        }
        if ids.len() > 1 {
            return Err(Error::Invalid(format!("the image ID prefix {query} is ambiguous")));
        }
        return Ok(manifests.into_iter().collect());
    }
    parsed.map(|_| Vec::new())
}
