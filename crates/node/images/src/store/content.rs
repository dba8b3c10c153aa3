//! On-disk storage for blobs, unpacked layers and the reference index.
//!
//! Content is complete before its name becomes visible. The layout is `blobs/sha256/HEX`,
//! `layers/HEX/fs`, `references.json`, `tmp/`, `content.lock` and `index.lock`.
//!
//! Lock order: `content.lock` (shared while adding, exclusive for garbage collection), then
//! `index.lock` (exclusive, held briefly).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions},
    io::{self, BufReader, Read, Seek},
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, linkat};
use serde::{Deserialize, Serialize};

use crate::{
    Error, Image,
    layers::{
        compression::decompress,
        unpack::{UnpackMode, unpack},
    },
    limits::{self, Meter, UnpackLimits},
    oci::{
        digest::{self, Hasher},
        document::{Configuration, Manifest, ManifestOrIndex, parse_configuration, parse_document},
        reference::Reference,
    },
};

/// `references.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ReferenceIndex {
    /// By normalised reference.
    pub references: BTreeMap<String, ReferenceEntry>,
}

impl ReferenceIndex {
    /// Returns the entries that a name can mean: its own, and an import under its other spelling.
    pub fn list_matches(&self, query: &str) -> Vec<(&String, &ReferenceEntry)> {
        let names = Reference::list_spellings(query).unwrap_or_default();
        let matches = names.iter().enumerate().filter_map(|(position, name)| {
            let found = self.references.get_key_value(&name.to_string());
            found.filter(|(_, entry)| position == 0 || !entry.pulled)
        });
        matches.collect()
    }

    /// Returns the entry that a name means: the newest import, or else what was pulled.
    pub fn find(&self, query: &str) -> Option<(&String, &ReferenceEntry)> {
        self.list_matches(query)
            .into_iter()
            .max_by_key(|(_, entry)| (!entry.pulled, entry.sequence))
    }

    /// Returns `REPOSITORY@DIGEST` for the pulls of a manifest. The oldest of a repository comes
    /// first, so that a build that changes only attestations does not rename the image.
    fn list_digests(&self, manifest: &str) -> Vec<String> {
        let entries = self.references.iter().filter(|(_, entry)| entry.manifest == manifest);
        let named =
            entries.filter_map(|(name, it)| Some((Reference::parse(name).ok()?.name(), it)));
        let (mut pulled, imported): (Vec<_>, Vec<_>) = named.partition(|(_, entry)| entry.pulled);
        // What is kept of an earlier import has no more of a registry than the current one.
        pulled.retain(|(name, _)| imported.iter().all(|(other, _)| other != name));
        pulled.sort_by_key(|(name, entry)| (name.clone(), entry.sequence));
        let mut digests =
            Vec::from_iter(pulled.iter().map(|(name, entry)| format!("{name}@{}", entry.digest)));
        let mut seen = BTreeSet::new();
        digests.retain(|digest| seen.insert(digest.clone()));
        digests
    }

    /// Sets a reference. A Job may be pinned to the import that it replaces, which therefore stays
    /// as `REPOSITORY@DIGEST` until the disk fills up, like a pulled image. So does the digest of
    /// an index that has changed around the same manifest, by which results know their image.
    fn insert(&mut self, name: &str, entry: ReferenceEntry) {
        let repository = Reference::parse(name).map(|parsed| parsed.name()).unwrap_or_default();
        let own = format!("{repository}@{}", entry.digest);
        if !entry.pulled {
            self.references.retain(|name, kept| !kept.pulled || *name != own);
        }
        let manifest = entry.manifest.clone();
        if let Some(old) = self.references.insert(name.to_owned(), entry) {
            let kept = format!("{repository}@{}", old.digest);
            if (!old.pulled || old.manifest == manifest) && kept != own {
                self.references.entry(kept).or_insert(ReferenceEntry { pulled: true, ..old });
            }
        }
    }
}

/// The target of a reference.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReferenceEntry {
    /// Digest of this platform's manifest.
    pub manifest: String,
    /// Digest that the reference had in its registry or layout: of an index, or the same as
    /// `manifest`.
    pub digest: String,
    /// True if pulled from a registry, false if imported.
    #[serde(default)]
    pub pulled: bool,
    /// Orders the entries by when they were set, whatever happens to the clock.
    #[serde(default)]
    pub sequence: u64,
    /// The [`crate::server::ServerImage`] as which the directory's server has this import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published: Option<String>,
}

/// The file name of the reference index.
const REFERENCES: &str = "references.json";

/// Identifies a version of the reference index across processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexStamp {
    inode: u64,
    seconds: i64,
    nanoseconds: i64,
    bytes: u64,
}

/// The store directory. All methods block, so async callers should use `spawn_blocking`.
#[derive(Debug, Clone)]
pub struct ContentStore {
    root: PathBuf,
    limits: UnpackLimits,
    pub meter: Option<Arc<dyn Meter>>,
}

/// An exclusive lock that prevents adding content.
pub struct ExclusiveGuard {
    _lock: LockFile,
    _unpaused: piecework_fs::pause::Guard,
}

/// A shared lock that keeps garbage collection from removing content that is not yet referenced.
#[derive(Debug)]
pub struct AddGuard {
    lock: LockFile,
    /// The digests of the blobs that its holder has just hashed.
    pub verified: Mutex<BTreeSet<String>>,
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

/// A temporary directory that is removed on drop unless it has been moved into place.
#[derive(Debug)]
pub struct StagingDir(PathBuf);

impl StagingDir {
    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Cancels the cleanup after the directory has been renamed.
    fn disarm(mut self) {
        self.0 = PathBuf::new();
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // `TempDir` would recurse as deeply as the archive nests.
        let _ = piecework_fs::remove_tree(&self.0);
    }
}

/// The subdirectory of an unpacked layer that containers mount and lock.
const LAYER_FILES: &str = "fs";

/// Returns the hex part of a digest, validating it because it is used as a path.
fn extract_digest_hex(digest: &str) -> Result<&str, Error> {
    // All algorithms share one directory; their digests differ in length.
    digest::parse(digest)
        .map(|_| digest::strip_algorithm(digest))
        .ok_or_else(|| Error::Invalid(format!("{digest:?} is not a digest")))
}

/// Returns whether content is missing or corrupt. Other I/O errors may be transient.
pub fn is_corruption(error: &Error) -> bool {
    !matches!(error, Error::Io { source, .. } if source.kind() != io::ErrorKind::NotFound)
}

fn buffer<R: Read>(source: R) -> BufReader<R> {
    BufReader::with_capacity(limits::COPY_BUFFER_BYTES, source)
}

/// Makes the directory's entries durable.
fn sync_directory(path: &Path) -> Result<(), Error> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|e| Error::io(format!("flush {}", path.display()), e))
}

impl ContentStore {
    fn create_directories(root: &Path) -> Result<(), Error> {
        for directory in ["blobs/sha256", "layers", "tmp"] {
            let path = root.join(directory);
            // Layers can contain setuid binaries, so keep other users out.
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)
                .map_err(|e| Error::io(format!("create {}", path.display()), e))?;
        }
        Ok(())
    }

    /// Opens or creates the store and removes stale temporary files.
    pub fn open(root: &Path, limits: UnpackLimits) -> Result<Self, Error> {
        Self::create_directories(root)?;
        let content = Self { root: root.to_path_buf(), limits, meter: None };
        // Clean up after killed processes, unless another process is adding content.
        let lock = content.open_lock_file("content.lock")?;
        if lock.0.try_lock().is_ok() {
            let temporary = root.join("tmp");
            for entry in fs::read_dir(&temporary)
                .map_err(|e| Error::io(format!("read {}", temporary.display()), e))?
                .flatten()
            {
                let removed = piecework_fs::remove_tree(&entry.path());
                if let Err(error) = removed {
                    tracing::warn!(
                        path = %entry.path().display(),
                        %error,
                        "failed to remove a stale temporary file"
                    );
                }
            }
        }
        Ok(content)
    }

    fn open_lock_file(&self, name: &str) -> Result<LockFile, Error> {
        let path = self.root.join(name);
        // NFS grants a shared lock only to a reader.
        OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map(LockFile)
            .map_err(|e| Error::io(format!("open {}", path.display()), e))
    }

    /// Blocks garbage collection until the guard is dropped.
    pub fn lock_for_adding(&self) -> Result<AddGuard, Error> {
        // The user may have emptied the store to free disk space.
        Self::create_directories(&self.root)?;
        let lock = self.open_lock_file("content.lock")?;
        lock.0.lock_shared().map_err(|e| Error::io("lock the image store", e))?;
        Ok(AddGuard { lock, verified: Mutex::default() })
    }

    /// Returns the path of a blob.
    pub fn blob_path(&self, digest: &str) -> Result<PathBuf, Error> {
        Ok(self.root.join("blobs/sha256").join(extract_digest_hex(digest)?))
    }

    /// Returns whether the blob exists with this size. A different size indicates a torn write.
    pub fn has_blob(&self, digest: &str, size: u64) -> Result<bool, Error> {
        Ok(fs::metadata(self.blob_path(digest)?).is_ok_and(|m| m.len() == size))
    }

    /// Creates a private temporary file on the store's filesystem.
    pub fn create_temporary_file(&self) -> Result<tempfile::NamedTempFile, Error> {
        tempfile::NamedTempFile::new_in(self.root.join("tmp"))
            .map_err(|e| Error::io("create a temporary file", e))
    }

    /// Creates a temporary directory on the store's filesystem.
    pub fn create_temporary_directory(&self) -> Result<StagingDir, Error> {
        let directory = tempfile::TempDir::new_in(self.root.join("tmp"))
            .map_err(|e| Error::io("create a temporary directory", e))?;
        Ok(StagingDir(directory.keep()))
    }

    /// Stores a blob and returns its digest and size.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the blob is too large or differs from `expected`.
    pub fn add_blob(
        &self,
        source: &mut dyn Read,
        expected: Option<(&str, u64)>,
    ) -> Result<(String, u64), Error> {
        if let Some((digest, size)) = expected
            && self.has_blob(digest, size)?
        {
            return Ok((digest.to_string(), size));
        }
        let mut file = self.create_temporary_file()?;
        let limit = self.limit_blob(expected).saturating_add(1);
        io::copy(&mut buffer(source.take(limit)), file.as_file_mut())
            .map_err(|e| Error::io("copy a blob", e))?;
        self.verify_blob(file, expected)
    }

    /// Like [`Self::add_blob`], but stores `source` itself if the filesystem can link it. Nobody
    /// may change it afterwards.
    pub fn adopt_blob(
        &self,
        mut source: File,
        expected: Option<(&str, u64)>,
    ) -> Result<(String, u64), Error> {
        let original = format!("/proc/self/fd/{}", source.as_raw_fd());
        let link = |path: &Path| {
            linkat(CWD, original.as_str(), CWD, path, AtFlags::SYMLINK_FOLLOW)?;
            source.try_clone()
        };
        let linked = tempfile::Builder::new().make_in(self.root.join("tmp"), link);
        let Ok(file) = linked else { return self.add_blob(&mut source, expected) };
        let link = file.path().to_owned();
        let added = self.verify_blob(file, expected);
        // If the blob was stored from this file before, the rename has left both names.
        let _ = fs::remove_file(link);
        added
    }

    fn limit_blob(&self, expected: Option<(&str, u64)>) -> u64 {
        expected.map_or(self.limits.bytes, |(_, size)| size)
    }

    /// Hashes a temporary file, and moves it into place.
    fn verify_blob(
        &self,
        file: tempfile::NamedTempFile,
        expected: Option<(&str, u64)>,
    ) -> Result<(String, u64), Error> {
        let mut source = file.as_file();
        let mut hasher = Hasher::new(expected.map(|(digest, _)| digest));
        let hashed = std::thread::scope(|scope| {
            // Writing to the disk takes about as long as hashing.
            let syncing = scope.spawn(|| file.as_file().sync_data());
            source.rewind()?;
            let total = io::copy(&mut buffer(hasher.watch(source)), &mut io::sink());
            syncing.join().expect("a sync does not panic").and(total)
        });
        let total = hashed.map_err(|e| Error::io("write a blob", e))?;
        let allowed = self.limit_blob(expected);
        if total > allowed {
            return Err(Error::Invalid(format!(
                "a blob exceeds its allowed size of {allowed} bytes"
            )));
        }
        let actual = hasher.finish();
        if let Some((expected, size)) = expected
            && (actual != expected || total != size)
        {
            return Err(Error::Invalid(format!(
                "digest mismatch: a blob should be {expected} ({size} bytes) and is {actual} \
                 ({total} bytes)"
            )));
        }
        self.commit_blob(file, &actual)?;
        Ok((actual, total))
    }

    /// Moves a verified file into place. Syncs it first, because a blob of the right size is never
    /// fetched again.
    pub fn commit_blob(&self, file: tempfile::NamedTempFile, digest: &str) -> Result<(), Error> {
        file.as_file().sync_data().map_err(|e| Error::io("write a blob", e))?;
        file.persist(self.blob_path(digest)?)
            .map(drop)
            .map_err(|e| Error::io("store a blob", e.error))
    }

    /// Reads a small blob and verifies its digest.
    ///
    /// # Errors
    ///
    /// Fails if the blob is unreadable, larger than `limit` or corrupt.
    pub fn read_blob(&self, digest: &str, limit: u64) -> Result<Vec<u8>, Error> {
        let path = self.blob_path(digest)?;
        let context = || format!("read {}", path.display());
        let mut bytes = Vec::new();
        File::open(&path)
            .map_err(|e| Error::io(context(), e))?
            .take(limit + 1)
            .read_to_end(&mut bytes)
            .map_err(|e| Error::io(context(), e))?;
        if bytes.len() as u64 > limit {
            return Err(Error::Invalid(format!("the blob {digest} has more than {limit} bytes")));
        }
        let actual = crate::oci::digest::compute(&bytes, Some(digest));
        if actual != digest {
            // Otherwise the next pull would reuse it, since its size matches.
            let _ = fs::remove_file(&path);
            return Err(Error::Invalid(format!(
                "digest mismatch: the blob {digest} in the store is {actual}; \
                 pull or import the image again"
            )));
        }
        Ok(bytes)
    }

    /// Returns the two candidate directories of each layer, preferred first.
    ///
    /// A layer that inherits directory attributes is keyed by a hash of its own and all lower diff
    /// IDs. Other layers are keyed by diff ID alone. Older stores key every layer by diff ID, and
    /// those are used as they are.
    fn compute_layer_paths(&self, diff_ids: &[String]) -> Result<Vec<[PathBuf; 2]>, Error> {
        let layers = self.root.join("layers");
        let mut chain = piecework_content::Hasher::new();
        let mut candidates = Vec::new();
        for diff_id in diff_ids {
            chain.update(diff_id.as_bytes());
            candidates.push([
                layers.join(chain.clone().finish().hex()),
                layers.join(extract_digest_hex(diff_id)?),
            ]);
        }
        Ok(candidates)
    }

    /// Reads a stored manifest and its configuration.
    ///
    /// # Errors
    ///
    /// Fails if either is missing or invalid, or if `digest` names an index.
    pub fn read_manifest(&self, digest: &str) -> Result<(Manifest, Configuration), Error> {
        let ManifestOrIndex::Manifest(manifest) =
            parse_document(&self.read_blob(digest, limits::MAX_MANIFEST_BYTES)?)?
        else {
            return Err(Error::Invalid(format!("{digest} is an index, not a manifest")));
        };
        let configuration = parse_configuration(
            &self.read_blob(&manifest.config.digest, limits::MAX_CONFIG_BYTES)?,
            manifest.layers.len(),
        )?;
        Ok((*manifest, configuration))
    }

    /// Returns the manifest and configuration of each intact image.
    pub fn list_manifests(&self) -> Result<Vec<(Manifest, Configuration)>, Error> {
        let entries = self.read_references()?.references.into_values();
        Ok(entries.filter_map(|entry| self.read_manifest(&entry.manifest).ok()).collect())
    }

    /// Unpacks missing layers and adds `references` to the index. All blobs must be stored already.
    /// The result lists only `references`, not the image's earlier names.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, an invalid layer or a diff ID mismatch.
    pub fn commit_image(
        &self,
        guard: &AddGuard,
        manifest_digest: &str,
        digest: &str,
        references: &[String],
        pulled: bool,
    ) -> Result<Image, Error> {
        let (manifest, configuration) = self.read_manifest(manifest_digest)?;
        let diff_ids = &configuration.rootfs.diff_ids;
        let mut staged: Vec<(StagingDir, PathBuf)> = Vec::new();
        let mut verified = BTreeSet::new();
        for (known, configuration) in self.list_manifests()? {
            let digests = known.layers.into_iter().map(|layer| layer.digest);
            verified.extend(digests.zip(configuration.rootfs.diff_ids));
        }
        // The directories of the layers so far, lowest first.
        let mut lower: Vec<PathBuf> = Vec::new();
        for ((layer, diff_id), candidates) in
            manifest.layers.iter().zip(diff_ids).zip(self.compute_layer_paths(diff_ids)?)
        {
            let staged_layer = staged
                .iter()
                .find(|(_, target)| candidates.contains(target))
                .map(|(directory, _)| directory.path());
            let find_stored_layer = || {
                candidates
                    .iter()
                    .map(PathBuf::as_path)
                    .find(|candidate| candidate.join(LAYER_FILES).is_dir())
            };
            let existing = staged_layer
                .or_else(find_stored_layer)
                .map(|candidate| candidate.join(LAYER_FILES));
            let files = match existing {
                Some(files) => {
                    // Otherwise, naming a private layer's diff ID would be enough to use it.
                    if pulled && verified.insert((layer.digest.clone(), diff_id.clone())) {
                        let scratch = self.create_temporary_directory()?;
                        self.unpack_into(guard, scratch.path(), &layer.digest, diff_id, &lower)?;
                    }
                    files
                }
                None => {
                    let staging = self.create_temporary_directory()?;
                    let depends_on_lower =
                        self.unpack_into(guard, staging.path(), &layer.digest, diff_id, &lower)?;
                    let files = staging.path().join(LAYER_FILES);
                    let [by_chain, by_diff_id] = candidates;
                    staged.push((staging, if depends_on_lower { by_chain } else { by_diff_id }));
                    files
                }
            };
            lower.push(files);
        }
        // Sync all layers before publishing them. Use the lock file, since syncfs reliably reports
        // only errors that occur after the descriptor was opened.
        rustix::fs::syncfs(&guard.lock.0)
            .map_err(|e| Error::io(format!("flush {}", self.root.display()), e.into()))?;
        for (directory, target) in staged {
            match fs::rename(directory.path(), &target) {
                Ok(()) => directory.disarm(),
                // A concurrent pull or import unpacked the same layer.
                Err(_) if target.exists() => {}
                Err(e) => {
                    return Err(Error::io(format!("store the layer {}", target.display()), e));
                }
            }
        }
        sync_directory(&self.root.join("layers"))?;
        self.update_references(|index| {
            let newest = index.references.values().map(|entry| entry.sequence).max();
            for reference in references {
                index.insert(
                    reference,
                    ReferenceEntry {
                        manifest: manifest_digest.to_string(),
                        digest: digest.to_string(),
                        pulled,
                        sequence: newest.unwrap_or_default() + 1,
                        published: None,
                    },
                );
            }
            true
        })?;
        let mut names = self.read_references()?;
        names.references.retain(|name, _| references.contains(name));
        self.load_image(manifest_digest, &names)
    }

    /// Returns whether the unpacked layer depends on `lower`.
    fn unpack_into(
        &self,
        guard: &AddGuard,
        staging: &Path,
        digest: &str,
        diff_id: &str,
        lower: &[PathBuf],
    ) -> Result<bool, Error> {
        let fs_directory = staging.join(LAYER_FILES);
        fs::DirBuilder::new()
            .mode(0o755)
            .create(&fs_directory)
            .map_err(|e| Error::io(format!("create {}", fs_directory.display()), e))?;
        let path = self.blob_path(digest)?;
        let blob =
            File::open(&path).map_err(|e| Error::io(format!("open {}", path.display()), e))?;
        let meter = self.meter.as_deref();
        let extract = |tar: &mut dyn Read| {
            unpack(tar, &fs_directory, UnpackMode::Layer, lower, self.limits, meter)
        };
        // The digest of an uncompressed layer is its diff ID, so it need not be hashed again.
        let (unpacked, actual) = if digest == diff_id && guard.verified.lock().contains(digest) {
            (extract(&mut buffer(blob))?, digest.to_owned())
        } else {
            let tar =
                decompress(blob).map_err(|e| Error::io(format!("read {}", path.display()), e))?;
            let mut hasher = Hasher::new(None);
            let unpacked = extract(&mut hasher.watch(tar))?;
            (unpacked, hasher.finish())
        };
        if actual != diff_id {
            // A torn blob must not be found again by the next attempt.
            let _ = fs::remove_file(&path);
            return Err(Error::Invalid(format!(
                "digest mismatch: the layer {digest} unpacks to {actual} but the image \
                 configuration expects {diff_id}"
            )));
        }
        if unpacked.skipped_devices > 0 {
            tracing::debug!(
                layer = digest,
                count = unpacked.skipped_devices,
                "skipped device nodes in layer"
            );
        }
        Ok(unpacked.depends_on_lower)
    }

    /// Returns the index's current version with one system call, or `None` if there is no index.
    pub fn read_stamp(&self) -> Option<IndexStamp> {
        // Every update replaces the file, so the inode alone is almost sufficient.
        let meta = fs::metadata(self.root.join(REFERENCES)).ok()?;
        Some(IndexStamp {
            inode: meta.ino(),
            seconds: meta.mtime(),
            nanoseconds: meta.mtime_nsec(),
            bytes: meta.len(),
        })
    }

    /// Reads the reference index. A missing file is an empty index.
    pub fn read_references(&self) -> Result<ReferenceIndex, Error> {
        let path = self.root.join(REFERENCES);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|e| Error::Invalid(format!("{} is corrupt: {e}", path.display()))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(ReferenceIndex::default()),
            Err(e) => Err(Error::io(format!("read {}", path.display()), e)),
        }
    }

    /// Updates the index atomically. `change` returns whether to write it.
    pub fn update_references(
        &self,
        change: impl FnOnce(&mut ReferenceIndex) -> bool,
    ) -> Result<(), Error> {
        let _unpaused = piecework_fs::pause::defer();
        let lock = self.open_lock_file("index.lock")?;
        lock.0.lock().map_err(|e| Error::io("lock the image index", e))?;
        let mut index = self.read_references()?;
        if !change(&mut index) {
            return Ok(());
        }
        let mut file = self.create_temporary_file()?;
        serde_json::to_writer_pretty(&mut file, &index)
            .map_err(|e| Error::io("write the image index", e.into()))?;
        file.as_file().sync_all().map_err(|e| Error::io("write the image index", e))?;
        file.persist(self.root.join(REFERENCES))
            .map_err(|e| Error::io("write the image index", e.error))?;
        sync_directory(&self.root)
    }

    /// Loads the image with this manifest digest.
    pub fn load_image(
        &self,
        manifest_digest: &str,
        index: &ReferenceIndex,
    ) -> Result<Image, Error> {
        let (manifest, configuration) = self.read_manifest(manifest_digest)?;
        let mut layers: Vec<PathBuf> = Vec::new();
        for (diff_id, candidates) in configuration
            .rootfs
            .diff_ids
            .iter()
            .zip(self.compute_layer_paths(&configuration.rootfs.diff_ids)?)
        {
            let files = candidates
                .into_iter()
                .map(|candidate| candidate.join(LAYER_FILES))
                .find(|files| files.is_dir());
            let files = files.ok_or_else(|| {
                Error::Invalid(format!(
                    "the layer {diff_id} is missing; import or pull the image again"
                ))
            })?;
            // No-op build steps repeat layers, and overlayfs rejects duplicates. Keep the topmost
            // copy, which shadows the others.
            layers.retain(|lower| *lower != files);
            layers.push(files);
        }
        let target =
            || index.references.iter().filter(|(_, target)| target.manifest == manifest_digest);
        let references = target().map(|(name, _)| name.clone()).collect();
        let size_bytes =
            manifest.layers.iter().map(|l| l.size).fold(manifest.config.size, u64::saturating_add);
        let pulled = target().all(|(_, target)| target.pulled);
        Ok(Image {
            id: manifest.config.digest,
            references,
            digests: index.list_digests(manifest_digest),
            size_bytes,
            layers,
            config: configuration.to_image_config(),
            pulled,
        })
    }

    /// Frees disk space without allocating any, by deleting layer blobs. The image only needs its
    /// unpacked layers.
    pub fn remove_packed_layers(&self, manifest: &str) {
        let layers =
            self.read_manifest(manifest).map(|(manifest, _)| manifest.layers).unwrap_or_default();
        for path in layers.iter().filter_map(|layer| self.blob_path(&layer.digest).ok()) {
            let _ = fs::remove_file(path);
        }
    }

    /// Waits for pulls and imports, then removes unreferenced blobs and layers. Layers locked by a
    /// container are left for a later run.
    pub fn collect_garbage(&self) -> Result<(), Error> {
        let lock = self.open_lock_file("content.lock")?;
        lock.0.lock().map_err(|e| Error::io("lock the image store", e))?;
        let _unpaused = piecework_fs::pause::defer();
        self.remove_unreachable(&ExclusiveGuard { _lock: lock, _unpaused }).map(drop)
    }

    /// Collects garbage unless content is being added. Returns the number of blobs and layers
    /// removed.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::collect_garbage`].
    pub fn collect_idle_garbage(&self) -> Result<usize, Error> {
        self.try_lock_exclusive()?.map_or(Ok(0), |guard| self.remove_unreachable(&guard))
    }

    /// Takes the exclusive lock, or returns `None` if it is busy.
    pub fn try_lock_exclusive(&self) -> Result<Option<ExclusiveGuard>, Error> {
        let lock = self.open_lock_file("content.lock")?;
        let _unpaused = piecework_fs::pause::defer();
        Ok(lock.0.try_lock().is_ok().then_some(ExclusiveGuard { _lock: lock, _unpaused }))
    }

    /// Removes unreferenced, unlocked content and returns the number of items removed.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or a corrupt index.
    pub fn remove_unreachable(&self, _guard: &ExclusiveGuard) -> Result<usize, Error> {
        let mut removed = 0;
        let mut blobs: BTreeSet<String> = BTreeSet::new();
        let mut layers: BTreeSet<String> = BTreeSet::new();
        for target in self.read_references()?.references.values() {
            let (manifest, configuration) = match self.read_manifest(&target.manifest) {
                Ok(documents) => documents,
                // The error may be transient, and an imported image could not be recovered.
                Err(error) if !is_corruption(&error) => return Err(error),
                // A corrupt image keeps nothing alive.
                Err(_) => continue,
            };
            blobs.insert(extract_digest_hex(&target.manifest)?.to_string());
            blobs.insert(extract_digest_hex(&manifest.config.digest)?.to_string());
            for layer in &manifest.layers {
                blobs.insert(extract_digest_hex(&layer.digest)?.to_string());
            }
            for candidate in
                self.compute_layer_paths(&configuration.rootfs.diff_ids)?.iter().flatten()
            {
                layers
                    .extend(candidate.file_name().map(|name| name.to_string_lossy().into_owned()));
            }
        }
        for (directory, keep) in [("blobs/sha256", &blobs), ("layers", &layers)] {
            let directory = self.root.join(directory);
            for entry in fs::read_dir(&directory)
                .map_err(|e| Error::io(format!("read {}", directory.display()), e))?
            {
                let entry =
                    entry.map_err(|e| Error::io(format!("read {}", directory.display()), e))?;
                if keep.contains(entry.file_name().to_string_lossy().as_ref()) {
                    continue;
                }
                // The shim locks the layers of running containers. Blobs and stray files have no
                // lock.
                let layer =
                    match File::open(entry.path().join(LAYER_FILES)) {
                        Err(error)
                            if matches!(
                                error.kind(),
                                std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory
                            ) =>
                        {
                            None
                        }
                        opened => Some(opened.map_err(|e| {
                            Error::io(format!("open {}", entry.path().display()), e)
                        })?),
                    };
                if layer.as_ref().is_some_and(|layer| layer.try_lock().is_err()) {
                    continue;
                }
                // Rename first so that a crash cannot leave a partial layer in place. Create
                // nothing, since the disk may be full.
                let trash = self.root.join("tmp").join(entry.file_name());
                let _ = piecework_fs::remove_tree(&trash);
                fs::rename(entry.path(), &trash)
                    .map_err(|e| Error::io(format!("remove {}", entry.path().display()), e))?;
                if layer.is_some() {
                    sync_directory(&directory)?;
                }
                piecework_fs::remove_tree(&trash)
                    .map_err(|e| Error::io("remove unreferenced content", e))?;
                removed += 1;
            }
        }
        Ok(removed)
    }
}
