//! The local image store, and the imports and pulls that fill it.

mod cache;
pub mod content;
pub mod import;
mod layout;
mod pull;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};

use crate::host::{self, HostImage};
use crate::oci::digest;
use crate::oci::reference::{Reference, Version};
use crate::registry::{Keyring, RegistryConfig};
use crate::{Error, Image, limits};
use cache::Known;
use content::Content;
use import::Naming;

type PullResult = Result<Image, Arc<Error>>;
type SharedPull = Shared<BoxFuture<'static, PullResult>>;

/// The pulls that run at this moment, by reference.
#[derive(Default, Clone)]
struct Pulls(Arc<Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, PullResult>>>>>);

impl std::fmt::Debug for Pulls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pulls")
    }
}

/// A directory of content-addressed blobs and unpacked layers. Cheap to clone; safe for several processes (file locks).
#[derive(Debug, Clone)]
pub struct ImageStore {
    pub root: PathBuf,
    pub(crate) content: Content,
    unpack_limits: limits::UnpackLimits,
    pulls: Pulls,
    registries: Arc<RegistryConfig>,
    known: Known,
    host: Option<Arc<HostImage>>,
}

impl ImageStore {
    /// Opens or creates the store; removes what a killed process left half done.
    pub fn open(root: &Path) -> Result<Self, Error> {
        Self::open_with_limits(root, limits::UnpackLimits::default())
    }

    /// Like `open` with other guards against decompression bombs.
    pub fn open_with_limits(root: &Path, unpack_limits: limits::UnpackLimits) -> Result<Self, Error> {
        let root = std::path::absolute(root).map_err(|e| Error::io(format!("open {}", root.display()), e))?;
        let content = Content::open(&root, unpack_limits)?;
        Ok(Self { root, content, unpack_limits, pulls: Pulls::default(), registries: Arc::default(), known: Known::default(), host: None })
    }

    /// Sets the mirrors, CAs and insecure hosts that pulls use.
    pub fn with_registries(self, registries: RegistryConfig) -> Self {
        Self { registries: Arc::new(registries), ..self }
    }

    /// Has an image of the machine's own root filesystem, too.
    pub fn with_host(self, host: HostImage) -> Self {
        Self { host: Some(Arc::new(host)), ..self }
    }

    /// An OCI layout (directory or tar, gzip and zstd too) or a docker archive. `name` overrides the references found inside.
    pub async fn import(&self, path: &Path, name: Option<&str>) -> Result<Vec<Image>, Error> {
        self.import_as(path, name.map_or(Naming::FromArchive, |name| Naming::Reference(name.to_owned()))).await
    }

    /// Imports the layout or archive at `path` (`-` is standard input) and names its images.
    ///
    /// # Errors
    /// If the archive is damaged, has no image for this host, or `naming` leaves an image unnamed.
    pub async fn import_as(&self, path: &Path, naming: Naming) -> Result<Vec<Image>, Error> {
        let (content, limits, path) = (self.content.clone(), self.unpack_limits, path.to_path_buf());
        pull::blocking(move || import::import(&content, &path, &naming, limits)).await
    }

    /// All images in the order of their first reference. Damaged ones are left out with a warning.
    pub async fn list(&self) -> Result<Vec<Image>, Error> {
        let content = self.content.clone();
        pull::reading(move || {
            let index = content.references()?;
            let mut manifests: Vec<&str> = Vec::new();
            for named in index.references.values() {
                if !manifests.contains(&named.manifest.as_str()) {
                    manifests.push(&named.manifest);
                }
            }
            let mut images = Vec::new();
            for manifest in manifests {
                match content.image(manifest, &index) {
                    Ok(image) => images.push(image),
                    Err(error) => tracing::warn!(manifest, %error, "an image in the store is damaged"),
                }
            }
            Ok(images)
        })
        .await
    }

    /// By reference (normalised first) or id. One that is damaged and can be pulled again is not there.
    pub async fn get(&self, reference: &str) -> Result<Option<Image>, Error> {
        if host::is_named(reference) {
            return Ok(self.host.as_ref().map(|host| host.image()));
        }
        let stamp = self.content.stamp();
        if let Some(image) = self.known.get(stamp, reference).filter(|image| image.layers.iter().all(|layer| layer.is_dir())) {
            return Ok(Some(image));
        }
        let (content, wanted) = (self.content.clone(), reference.to_string());
        let found = pull::reading(move || {
            let index = content.references()?;
            let Some(manifest) = find(&content, &index, &wanted)?.into_iter().next() else { return Ok(None) };
            // The name of an imported one must not go to whatever a registry has by that name.
            let is_pulled = match Reference::parse(&wanted).ok().and_then(|name| index.references.get(&name.to_string())) {
                Some(named) => named.pulled,
                None => index.references.values().all(|named| named.pulled || named.manifest != manifest),
            };
            match content.image(&manifest, &index) {
                Err(error) if is_pulled && content::is_damage(&error) => Ok(None),
                found => Ok(Some(Image { pulled: is_pulled, ..found? })),
            }
        })
        .await?;
        if let Some(image) = &found {
            self.known.keep(stamp, reference, image);
        }
        Ok(found)
    }

    /// Removes a reference, or all references of an id, and the content nobody names any more. Waits for all pulls and imports.
    pub async fn remove(&self, reference: &str) -> Result<(), Error> {
        let (content, wanted) = (self.content.clone(), reference.to_string());
        pull::blocking(move || forget(&content, &wanted).and_then(|()| content.collect_garbage())).await
    }

    /// The same, unless somebody pulls or imports: then nothing happens. Returns whether it is gone.
    pub async fn remove_if_idle(&self, reference: &str) -> Result<bool, Error> {
        let (content, wanted) = (self.content.clone(), reference.to_string());
        // On one thread: pulls that wait for the lock may have all others.
        pull::blocking(move || {
            let Some(alone) = content.alone()? else { return Ok(false) };
            forget(&content, &wanted)?;
            content.remove_unreachable(&alone).map(|_| true)
        })
        .await
    }

    /// Removes what no reference reaches: of tags that have moved on, of pulls that failed. Nothing goes while somebody pulls or imports.
    /// Returns how many blobs and layers went.
    pub async fn collect_garbage(&self) -> Result<usize, Error> {
        let content = self.content.clone();
        pull::blocking(move || content.collect_idle_garbage()).await
    }

    /// From its registry, with the credentials of this machine.
    pub async fn pull(&self, reference: &str) -> Result<Image, Error> {
        self.pull_with(reference, Keyring::default()).await
    }

    /// From its registry; `keyring` is tried before the machine's credentials. Concurrent pulls of one reference by one keyring are one
    /// pull.
    pub async fn pull_with(&self, reference: &str, keyring: Keyring) -> Result<Image, Error> {
        if host::is_named(reference) {
            return self.host.as_ref().map(|host| host.image()).ok_or(Error::HostImage);
        }
        let reference = Reference::parse(reference)?;
        let key = format!("{reference} {}", keyring.fingerprint());
        let shared: SharedPull = {
            let mut pulls = self.pulls.0.lock().unwrap_or_else(PoisonError::into_inner);
            pulls.retain(|_, pull| pull.upgrade().is_some());
            match pulls.get(&key).and_then(WeakShared::upgrade) {
                Some(running) => running,
                None => {
                    let (content, registries) = (self.content.clone(), self.registries.clone());
                    let started =
                        async move { pull::pull(&content, &reference, &keyring, registries).await.map_err(Arc::new) }.boxed().shared();
                    if let Some(weak) = started.downgrade() {
                        pulls.insert(key, weak);
                    }
                    started
                }
            }
        };
        shared.await.map_err(|error| error.repeat())
    }
}

/// Takes a reference, or all of an id, out of the index.
fn forget(content: &Content, wanted: &str) -> Result<(), Error> {
    let index = content.references()?;
    let manifests = find(content, &index, wanted)?;
    if manifests.is_empty() {
        return Err(Error::NotFound(wanted.to_owned()));
    }
    let name = Reference::parse(wanted).map(|r| r.to_string()).unwrap_or_default();
    let change = |index: &mut content::ReferenceIndex| {
        if index.references.remove(&name).is_none() {
            index.references.retain(|_, named| !manifests.contains(&named.manifest));
        }
        true
    };
    match content.change_references(change) {
        // The new index needs room, too.
        Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::StorageFull => {
            manifests.iter().for_each(|manifest| content.remove_packed_layers(manifest));
            content.change_references(change)
        }
        changed => changed,
    }
}

/// The manifest that a reference stands for, or those of an id or the beginning of an id (12 digits or more): registries may have one image
/// packed in several ways.
fn find(content: &Content, index: &content::ReferenceIndex, wanted: &str) -> Result<Vec<String>, Error> {
    let parsed = Reference::parse(wanted);
    if let Ok(reference) = &parsed {
        if let Some(named) = index.references.get(&reference.to_string()) {
            return Ok(vec![named.manifest.clone()]);
        }
        if let Version::Digest(digest) = &reference.version {
            let prefixes = [format!("{}:", reference.name()), format!("{}@", reference.name())];
            let same = |(name, named): &(&String, &content::Named)| {
                prefixes.iter().any(|p| name.starts_with(p)) && (named.digest == *digest || named.manifest == *digest)
            };
            return Ok(index.references.iter().find(same).map(|(_, named)| named.manifest.clone()).into_iter().collect());
        }
    }
    let digits = digest::strip_algorithm(wanted);
    if digits.len() >= 12 && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        let (mut ids, mut found) = (BTreeSet::new(), BTreeSet::new());
        for named in index.references.values() {
            if let Ok((manifest, _)) = content.manifest(&named.manifest)
                && digest::strip_algorithm(&manifest.config.digest).starts_with(digits)
            {
                ids.insert(manifest.config.digest);
                found.insert(named.manifest.clone());
            }
        }
        if ids.len() > 1 {
            return Err(Error::Invalid(format!("{wanted} is the beginning of several image ids")));
        }
        return Ok(found.into_iter().collect());
    }
    parsed.map(|_| Vec::new())
}
