//! The store's directory: blobs by digest, unpacked layers (see `layer_places`), the index of references; locks and crash safety.
//!
//! In: verified bytes and manifests. Out: paths and `Image` values. Never: a name that is visible before its content is complete; the
//! network. Layout: `blobs/sha256/HEX`, `layers/HEX/fs`, `references.json`, `tmp/`, `content.lock`, `index.lock`.
//! Lock order: `content.lock` (shared while adding, exclusive while collecting garbage), then `index.lock` (exclusive, short).

use crate::layers::compression::decompress;
use crate::layers::unpack::{Purpose, unpack};
use crate::limits::{self, UnpackLimits};
use crate::oci::digest;
use crate::oci::document::{Configuration, Document, Manifest, parse_configuration, parse_document};
use crate::oci::reference::Reference;
use crate::{Error, Image};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// `references.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ReferenceIndex {
    /// By normalised reference.
    pub references: BTreeMap<String, Named>,
}

/// What a reference points at.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Named {
    /// Digest of this platform's manifest.
    pub manifest: String,
    /// Digest that the reference had in its registry or layout: of an index, or the same as `manifest`.
    pub digest: String,
    /// It came from its registry, which can be asked for it again; false: it was imported.
    #[serde(default)]
    pub pulled: bool,
}

/// The index of references, within the store.
const REFERENCES: &str = "references.json";

/// One state of the index, whoever wrote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    inode: u64,
    seconds: i64,
    nanoseconds: i64,
    bytes: u64,
}

/// The directory. All calls block: callers on an async runtime use `spawn_blocking`.
#[derive(Debug, Clone)]
pub struct Content {
    root: PathBuf,
    limits: UnpackLimits,
}

/// Nobody adds content while this lives.
pub struct Alone {
    _lock: LockFile,
}

/// While it lives no garbage is collected, so blobs without a reference stay.
#[derive(Debug)]
pub struct Adding {
    lock: LockFile,
}

/// Unlocks when dropped. Closing is not enough: a child process, such as a credential helper,
/// shares the descriptor until it calls `exec`.
#[derive(Debug)]
struct LockFile(File);

impl Drop for LockFile {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// A directory for what has no name yet. It goes at the end of this value, unless it has got one.
#[derive(Debug)]
pub struct Temporary(PathBuf);

impl Temporary {
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The directory has moved away, so there is nothing left to remove.
    fn moved(mut self) {
        self.0 = PathBuf::new();
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // Not `TempDir`: its end would go as deep as an archive does.
        let _ = piecework_fs::remove_tree(&self.0);
    }
}

/// The directory of an unpacked layer, within its place in the store, that containers mount and lock.
const LAYER_FILES: &str = "fs";

/// `sha256:HEX` -> HEX. Digests were checked when they were parsed; anything else would be a path.
fn hex_of(digest: &str) -> Result<&str, Error> {
    // All algorithms share one directory; their digests differ in length.
    digest::parse(digest).map(|_| digest::strip_algorithm(digest)).ok_or_else(|| Error::Invalid(format!("{digest:?} is not a digest")))
}

/// Whether what was read is lost or wrong. Other faults of a disk may pass.
pub fn is_damage(error: &Error) -> bool {
    !matches!(error, Error::Io { source, .. } if source.kind() != io::ErrorKind::NotFound)
}

/// Makes the names in it durable.
fn sync_directory(path: &Path) -> Result<(), Error> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(|e| Error::io(format!("flush {}", path.display()), e))
}

impl Content {
    fn make_directories(root: &Path) -> Result<(), Error> {
        for directory in ["blobs/sha256", "layers", "tmp"] {
            let path = root.join(directory);
            // Layers hold set-user-id programs of other systems: nobody else may reach them.
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)
                .map_err(|e| Error::io(format!("create {}", path.display()), e))?;
        }
        Ok(())
    }

    pub fn open(root: &Path, limits: UnpackLimits) -> Result<Self, Error> {
        Self::make_directories(root)?;
        let content = Self { root: root.to_path_buf(), limits };
        // What a killed process left half done; only when nobody is adding at this moment.
        let lock = content.lock_file("content.lock")?;
        if lock.0.try_lock().is_ok() {
            let temporary = root.join("tmp");
            for entry in fs::read_dir(&temporary).map_err(|e| Error::io(format!("read {}", temporary.display()), e))?.flatten() {
                let removed = piecework_fs::remove_tree(&entry.path());
                if let Err(error) = removed {
                    tracing::warn!(path = %entry.path().display(), %error, "a leftover could not be removed");
                }
            }
        }
        Ok(content)
    }

    fn lock_file(&self, name: &str) -> Result<LockFile, Error> {
        let path = self.root.join(name);
        OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map(LockFile)
            .map_err(|e| Error::io(format!("open {}", path.display()), e))
    }

    /// Keeps garbage collection away.
    pub fn adding(&self) -> Result<Adding, Error> {
        // Somebody may have emptied the store by hand, to free the disk.
        Self::make_directories(&self.root)?;
        let lock = self.lock_file("content.lock")?;
        lock.0.lock_shared().map_err(|e| Error::io("lock the image store", e))?;
        Ok(Adding { lock })
    }

    pub fn blob_path(&self, digest: &str) -> Result<PathBuf, Error> {
        Ok(self.root.join("blobs/sha256").join(hex_of(digest)?))
    }

    /// Whether a blob of exactly this size is there (another size: a write torn by a power failure).
    pub fn has_blob(&self, digest: &str, size: u64) -> Result<bool, Error> {
        Ok(fs::metadata(self.blob_path(digest)?).is_ok_and(|m| m.len() == size))
    }

    /// A new private file or directory on the same file system.
    pub fn temporary_file(&self) -> Result<tempfile::NamedTempFile, Error> {
        tempfile::NamedTempFile::new_in(self.root.join("tmp")).map_err(|e| Error::io("create a temporary file", e))
    }

    pub fn temporary_directory(&self) -> Result<Temporary, Error> {
        let made = tempfile::TempDir::new_in(self.root.join("tmp")).map_err(|e| Error::io("create a temporary directory", e))?;
        Ok(Temporary(made.keep()))
    }

    /// Stores what `source` yields; refuses it when digest or size differ from what was promised. Returns the digest and the size.
    pub fn add_blob(&self, source: &mut dyn Read, expected: Option<(&str, u64)>) -> Result<(String, u64), Error> {
        if let Some((digest, size)) = expected
            && self.has_blob(digest, size)?
        {
            return Ok((digest.to_string(), size));
        }
        let mut file = self.temporary_file()?;
        let mut digest = crate::oci::digest::Hasher::new(expected.map(|(digest, _)| digest));
        let mut buffer = vec![0; limits::COPY_BUFFER_BYTES];
        let mut total = 0u64;
        let allowed = expected.map_or(self.limits.bytes, |(_, size)| size);
        loop {
            let count = source.read(&mut buffer).map_err(|e| Error::io("read a blob", e))?;
            if count == 0 {
                break;
            }
            total += count as u64;
            if total > allowed {
                return Err(Error::Invalid(format!("a blob is longer than the {allowed} bytes it should have")));
            }
            digest.update(&buffer[..count]);
            file.write_all(&buffer[..count]).map_err(|e| Error::io("write a blob", e))?;
        }
        let actual = digest.finish();
        if let Some((expected, size)) = expected
            && (actual != expected || total != size)
        {
            return Err(Error::Invalid(format!(
                "digest mismatch: a blob should be {expected} ({size} bytes) and is {actual} ({total} bytes)"
            )));
        }
        self.keep_blob(file, &actual)?;
        Ok((actual, total))
    }

    /// Gives a verified temporary file its name, once it is on the disk: whoever finds a blob of the right size does not fetch it again.
    pub fn keep_blob(&self, file: tempfile::NamedTempFile, digest: &str) -> Result<(), Error> {
        file.as_file().sync_data().map_err(|e| Error::io("write a blob", e))?;
        file.persist(self.blob_path(digest)?).map(drop).map_err(|e| Error::io("store a blob", e.error))
    }

    /// A small blob whose content is checked against its name.
    pub fn read_blob(&self, digest: &str, limit: u64) -> Result<Vec<u8>, Error> {
        let path = self.blob_path(digest)?;
        let doing = || format!("read {}", path.display());
        let mut bytes = Vec::new();
        File::open(&path).map_err(|e| Error::io(doing(), e))?.take(limit + 1).read_to_end(&mut bytes).map_err(|e| Error::io(doing(), e))?;
        if bytes.len() as u64 > limit {
            return Err(Error::Invalid(format!("the blob {digest} has more than {limit} bytes")));
        }
        let actual = crate::oci::digest::compute(&bytes, Some(digest));
        if actual != digest {
            // Or whoever gets the image again would keep it, for its size.
            let _ = fs::remove_file(&path);
            return Err(Error::Invalid(format!("digest mismatch: the blob {digest} in the store is {actual}; get the image again")));
        }
        Ok(bytes)
    }

    /// The two places where each layer of an image may be, the better one first. A layer is named by its diff id and is the same above all
    /// others. But one that leaves directories to the layers below depends on them, so its name is a digest of all diff ids down to the
    /// lowest. Older stores have these, too, by their diff id alone; they are used as they are.
    fn layer_places(&self, diff_ids: &[String]) -> Result<Vec<[PathBuf; 2]>, Error> {
        let layers = self.root.join("layers");
        let (mut all, mut places) = (Sha256::new(), Vec::new());
        for diff_id in diff_ids {
            all.update(diff_id);
            places.push([layers.join(hex::encode(all.clone().finalize())), layers.join(hex_of(diff_id)?)]);
        }
        Ok(places)
    }

    /// The manifest and the configuration behind a manifest digest, from blobs that are there.
    pub fn manifest(&self, digest: &str) -> Result<(Manifest, Configuration), Error> {
        let Document::Manifest(manifest) = parse_document(&self.read_blob(digest, limits::MAX_MANIFEST_BYTES)?)? else {
            return Err(Error::Invalid(format!("{digest} is an index, not a manifest")));
        };
        let configuration =
            parse_configuration(&self.read_blob(&manifest.config.digest, limits::MAX_CONFIG_BYTES)?, manifest.layers.len())?;
        Ok((*manifest, configuration))
    }

    /// Unpacks the layers that are missing, then names the image. All blobs are there already.
    /// The result lists only `references`, not the names that the image had before.
    pub fn complete(
        &self,
        adding: &Adding,
        manifest_digest: &str,
        digest: &str,
        references: &[String],
        pulled: bool,
    ) -> Result<Image, Error> {
        let (manifest, configuration) = self.manifest(manifest_digest)?;
        let diff_ids = &configuration.rootfs.diff_ids;
        let mut staged: Vec<(Temporary, PathBuf)> = Vec::new();
        // The files of the layers below the next one, the lowest first.
        let mut lower: Vec<PathBuf> = Vec::new();
        for ((layer, diff_id), places) in manifest.layers.iter().zip(diff_ids).zip(self.layer_places(diff_ids)?) {
            let new = staged.iter().find(|(_, target)| places.contains(target)).map(|(directory, _)| directory.path());
            let old = || places.iter().map(PathBuf::as_path).find(|place| place.join(LAYER_FILES).is_dir());
            let there = new.or_else(old).map(|place| place.join(LAYER_FILES));
            let files = match there {
                Some(files) => files,
                None => {
                    let staging = self.temporary_directory()?;
                    let depends_on_lower = self.unpack_into(staging.path(), &layer.digest, diff_id, &lower)?;
                    let files = staging.path().join(LAYER_FILES);
                    let [above_these, above_any] = places;
                    staged.push((staging, if depends_on_lower { above_these } else { above_any }));
                    files
                }
            };
            lower.push(files);
        }
        // Durable before visible: one flush for all layers. Only a file that was open before they were written is told of every fault.
        rustix::fs::syncfs(&adding.lock.0).map_err(|e| Error::io(format!("flush {}", self.root.display()), e.into()))?;
        for (directory, target) in staged {
            match fs::rename(directory.path(), &target) {
                Ok(()) => directory.moved(),
                // Someone else unpacked the same layer meanwhile.
                Err(_) if target.exists() => {}
                Err(e) => return Err(Error::io(format!("store the layer {}", target.display()), e)),
            }
        }
        sync_directory(&self.root.join("layers"))?;
        self.change_references(|index| {
            for reference in references {
                index
                    .references
                    .insert(reference.clone(), Named { manifest: manifest_digest.to_string(), digest: digest.to_string(), pulled });
            }
            true
        })?;
        let mut names = self.references()?;
        names.references.retain(|name, _| references.contains(name));
        self.image(manifest_digest, &names)
    }

    /// Returns whether the result is right above the layers in `lower` only.
    fn unpack_into(&self, staging: &Path, digest: &str, diff_id: &str, lower: &[PathBuf]) -> Result<bool, Error> {
        let fs_directory = staging.join(LAYER_FILES);
        fs::DirBuilder::new().mode(0o755).create(&fs_directory).map_err(|e| Error::io(format!("create {}", fs_directory.display()), e))?;
        let path = self.blob_path(digest)?;
        let blob = File::open(&path).map_err(|e| Error::io(format!("open {}", path.display()), e))?;
        let plain = decompress(blob).map_err(|e| Error::io(format!("read {}", path.display()), e))?;
        let unpacked = unpack(plain, &fs_directory, Purpose::Layer, lower, self.limits)?;
        if unpacked.digest != diff_id {
            // A torn blob must not be found again by the next attempt.
            let _ = fs::remove_file(&path);
            return Err(Error::Invalid(format!(
                "digest mismatch: the layer {digest} unpacks to {} and the image configuration promises {diff_id}",
                unpacked.digest
            )));
        }
        if unpacked.skipped_devices > 0 {
            tracing::debug!(layer = digest, count = unpacked.skipped_devices, "device nodes of the layer were left out");
        }
        Ok(unpacked.depends_on_lower)
    }

    /// What tells one state of the index from another; None while there is none. One system call.
    pub fn stamp(&self) -> Option<Stamp> {
        // Every change puts a new file in the old one's place, so the inode alone nearly says it.
        let meta = fs::metadata(self.root.join(REFERENCES)).ok()?;
        Some(Stamp { inode: meta.ino(), seconds: meta.mtime(), nanoseconds: meta.mtime_nsec(), bytes: meta.len() })
    }

    /// Names and manifests as they are on disk now.
    pub fn references(&self) -> Result<ReferenceIndex, Error> {
        let path = self.root.join(REFERENCES);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| Error::Invalid(format!("{} is damaged: {e}", path.display()))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(ReferenceIndex::default()),
            Err(e) => Err(Error::io(format!("read {}", path.display()), e)),
        }
    }

    /// Changes the index atomically; `change` says whether there is something to write.
    pub fn change_references(&self, change: impl FnOnce(&mut ReferenceIndex) -> bool) -> Result<(), Error> {
        let lock = self.lock_file("index.lock")?;
        lock.0.lock().map_err(|e| Error::io("lock the image index", e))?;
        let mut index = self.references()?;
        if !change(&mut index) {
            return Ok(());
        }
        let mut file = self.temporary_file()?;
        serde_json::to_writer_pretty(&mut file, &index).map_err(|e| Error::io("write the image index", e.into()))?;
        file.as_file().sync_all().map_err(|e| Error::io("write the image index", e))?;
        file.persist(self.root.join(REFERENCES)).map_err(|e| Error::io("write the image index", e.error))?;
        sync_directory(&self.root)
    }

    /// The image behind a manifest digest.
    pub fn image(&self, manifest_digest: &str, index: &ReferenceIndex) -> Result<Image, Error> {
        let (manifest, configuration) = self.manifest(manifest_digest)?;
        let mut layers: Vec<PathBuf> = Vec::new();
        for (diff_id, places) in configuration.rootfs.diff_ids.iter().zip(self.layer_places(&configuration.rootfs.diff_ids)?) {
            let files = places.into_iter().map(|place| place.join(LAYER_FILES)).find(|files| files.is_dir());
            let files = files.ok_or_else(|| Error::Invalid(format!("the layer {diff_id} is missing; import or pull the image again")))?;
            // The same layer once more, as of build steps that change nothing: it hides what it showed further down, and overlayfs refuses
            // one directory in two places.
            layers.retain(|lower| *lower != files);
            layers.push(files);
        }
        let named = || index.references.iter().filter(|(_, named)| named.manifest == manifest_digest);
        let references = named().map(|(name, _)| name.clone()).collect();
        let digests = named().filter(|(_, named)| named.pulled).filter_map(|(name, named)| {
            let reference = Reference::parse(name).ok()?;
            Some(format!("{}@{}", reference.name(), named.digest))
        });
        let digests = digests.collect::<BTreeSet<String>>().into_iter().collect();
        let size_bytes = manifest.layers.iter().map(|l| l.size).fold(manifest.config.size, u64::saturating_add);
        let pulled = named().all(|(_, named)| named.pulled);
        Ok(Image { id: manifest.config.digest, references, digests, size_bytes, layers, config: configuration.image_config(), pulled })
    }

    /// Makes room without any: an image that is there needs only the unpacked ones.
    pub fn remove_packed_layers(&self, manifest: &str) {
        let layers = self.manifest(manifest).map(|(manifest, _)| manifest.layers).unwrap_or_default();
        for path in layers.iter().filter_map(|layer| self.blob_path(&layer.digest).ok()) {
            let _ = fs::remove_file(path);
        }
    }

    /// Removes blobs and layers that no reference reaches, except what a container has locked: that goes with a later collection. Waits
    /// until nobody is adding.
    pub fn collect_garbage(&self) -> Result<(), Error> {
        let lock = self.lock_file("content.lock")?;
        lock.0.lock().map_err(|e| Error::io("lock the image store", e))?;
        self.remove_unreachable(&Alone { _lock: lock }).map(drop)
    }

    /// The same, but nothing goes while somebody is adding. Returns how many blobs and layers went.
    pub fn collect_idle_garbage(&self) -> Result<usize, Error> {
        self.alone()?.map_or(Ok(0), |alone| self.remove_unreachable(&alone))
    }

    /// None: somebody is adding.
    pub fn alone(&self) -> Result<Option<Alone>, Error> {
        let lock = self.lock_file("content.lock")?;
        Ok(lock.0.try_lock().is_ok().then_some(Alone { _lock: lock }))
    }

    pub fn remove_unreachable(&self, _alone: &Alone) -> Result<usize, Error> {
        let mut removed = 0;
        let mut blobs: BTreeSet<String> = BTreeSet::new();
        let mut layers: BTreeSet<String> = BTreeSet::new();
        for named in self.references()?.references.values() {
            let (manifest, configuration) = match self.manifest(&named.manifest) {
                Ok(found) => found,
                // That may pass, and an imported image cannot be had again.
                Err(error) if !is_damage(&error) => return Err(error),
                // One that is damaged reaches nothing; what it had is rubbish.
                Err(_) => continue,
            };
            blobs.insert(hex_of(&named.manifest)?.to_string());
            blobs.insert(hex_of(&manifest.config.digest)?.to_string());
            for layer in &manifest.layers {
                blobs.insert(hex_of(&layer.digest)?.to_string());
            }
            for place in self.layer_places(&configuration.rootfs.diff_ids)?.iter().flatten() {
                layers.extend(place.file_name().map(|name| name.to_string_lossy().into_owned()));
            }
        }
        for (directory, keep) in [("blobs/sha256", &blobs), ("layers", &layers)] {
            let directory = self.root.join(directory);
            for entry in fs::read_dir(&directory).map_err(|e| Error::io(format!("read {}", directory.display()), e))? {
                let entry = entry.map_err(|e| Error::io(format!("read {}", directory.display()), e))?;
                if keep.contains(entry.file_name().to_string_lossy().as_ref()) {
                    continue;
                }
                // Containers lock the layers that they run on (see the runtime's shim). A blob, or rubbish, is nobody's.
                let layer = match File::open(entry.path().join(LAYER_FILES)) {
                    Err(error) if matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory) => None,
                    opened => Some(opened.map_err(|e| Error::io(format!("open {}", entry.path().display()), e))?),
                };
                if layer.as_ref().is_some_and(|layer| layer.try_lock().is_err()) {
                    continue;
                }
                // Away from its name first: a crash in the middle must not leave half a layer under it. Nothing is made for that: the
                // disk may be full.
                let grave = self.root.join("tmp").join(entry.file_name());
                let _ = piecework_fs::remove_tree(&grave);
                fs::rename(entry.path(), &grave).map_err(|e| Error::io(format!("remove {}", entry.path().display()), e))?;
                if layer.is_some() {
                    sync_directory(&directory)?;
                }
                piecework_fs::remove_tree(&grave).map_err(|e| Error::io("remove unreferenced content", e))?;
                removed += 1;
            }
        }
        Ok(removed)
    }
}
