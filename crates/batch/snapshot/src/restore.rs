//! Reads the files of a snapshot. Every blob is verified before any of it is used.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use piecework_content::{BlobStore, BlobStream, Digest};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

use crate::{
    Content, Entry, Error, Kind, Progress, Result, Snapshot,
    error::run_blocking,
    format::Extent,
    limits::{BLOB_BYTES, CONCURRENT_BLOBS},
    selection::{NANOS_PER_SECOND, open_beneath},
};

/// Writes a part of a file, given the index of its entry and the offset in it. May block.
type Sink = Arc<dyn Fn(usize, u64, &[u8]) -> io::Result<()> + Send + Sync>;

impl Content {
    /// Streams one file of a [`Snapshot`]. This also fetches the files that share its blob, so use
    /// [`Snapshot::restore`] for many.
    pub fn read(&self, store: Arc<dyn BlobStore>) -> BlobStream {
        let read = move |(digest, extent): (Digest, Extent)| {
            let store = store.clone();
            async move {
                let blob = store.get_bytes(&digest, BLOB_BYTES).await.map_err(io::Error::from)?;
                cut(&blob, extent).map_err(io::Error::other)
            }
        };
        stream::iter(self.list_extents()).then(read).boxed()
    }
}

impl Snapshot {
    /// Creates the entries in `directory` with their modes and times, fetching each blob once.
    /// Directories are always accessible to their owner. Nothing is synced to disk.
    ///
    /// `directory` must exist, and nobody else may write to it meanwhile. Files are incomplete
    /// until this succeeds, so restore into a temporary directory and rename. Check [`Self::size`]
    /// first if the snapshot is untrusted.
    ///
    /// # Errors
    ///
    /// Fails if a path exists or cannot be written, if a blob is too short, or if the store fails.
    pub async fn restore(
        &self,
        store: &dyn BlobStore,
        directory: &Path,
        progress: Progress<'_>,
    ) -> Result<()> {
        self.apply_to_entries(directory, create).await?;
        let snapshot = self.clone();
        let root = directory.to_owned();
        let write = move |index: usize, offset: u64, bytes: &[u8]| {
            let path = root.join(&snapshot.entries()[index].path);
            File::options().write(true).open(path)?.write_all_at(bytes, offset)
        };
        self.fetch_contents(store, Arc::new(write), progress).await?;
        self.apply_to_entries(directory, set_attributes).await
    }

    /// Returns the snapshot without the files that `directory` is known to have. `locate` gives the
    /// relative path at which to look for an entry, if any. Follows no links, and blocks.
    ///
    /// Only blobs have digests, so a file stays if another one in its blob is missing or differs.
    pub fn omit_present(
        &self,
        directory: &Path,
        locate: impl Fn(&Entry) -> Option<PathBuf>,
    ) -> Self {
        let Ok(root) = File::open(directory).map(OwnedFd::from) else { return self.clone() };
        let rebuild = |mut extents: Vec<(usize, Extent)>| {
            extents.sort_by_key(|(_, extent)| extent.blob_offset);
            let mut blob = Vec::<u8>::new();
            for (index, extent) in extents {
                let entry = &self.entries[index];
                let file = open_beneath(&root, &locate(entry)?).ok()?;
                file.metadata()
                    .ok()
                    .filter(|found| found.is_file() && found.len() == entry.size())?;
                let mut bytes = vec![0; extent.length as usize];
                file.read_exact_at(&mut bytes, extent.file_offset).ok()?;
                // Equal parts of large files share an extent.
                match blob.get(extent.blob_offset as usize..)? {
                    [] => blob.extend(bytes),
                    known if known.starts_with(&bytes) => {}
                    _ => return None,
                }
            }
            Some(Digest::of(&blob))
        };
        let present: BTreeSet<Digest> = (self.group_extents().into_iter())
            .filter_map(|(digest, extents)| rebuild(extents).filter(|found| *found == digest))
            .collect();
        let is_present = |content: &Content| {
            content.size > 0 && content.blobs.iter().all(|digest| present.contains(digest))
        };
        let rest = self.entries.iter().filter(|entry| !entry.content().is_some_and(is_present));
        Self { entries: Arc::new(rest.cloned().collect()) }
    }

    /// Returns the paths of the `wanted` files that `directory` has with the same bytes. Fetches only
    /// the blobs in which something differs. Follows no links.
    ///
    /// # Errors
    ///
    /// Fails if `directory` cannot be opened, if a blob is too short, or if the store fails.
    pub async fn list_equal(
        &self,
        store: &dyn BlobStore,
        directory: &Path,
        wanted: impl Fn(&Entry) -> bool,
    ) -> Result<BTreeSet<PathBuf>> {
        let root = File::open(directory).map_err(|error| Error::read(directory, error))?;
        let root = OwnedFd::from(root);
        let has_size = |entry: &Entry| {
            let found = open_beneath(&root, &entry.path).ok().and_then(|file| file.metadata().ok());
            found.is_some_and(|found| found.is_file() && found.len() == entry.size())
        };
        let files = self.entries.iter().filter(|entry| entry.content().is_some() && wanted(entry));
        let candidates =
            Self { entries: Arc::new(files.filter(|e| has_size(e)).cloned().collect()) };
        let paths = candidates.entries.iter().map(|entry| entry.path.clone());
        let equal = Arc::new(Mutex::new(BTreeSet::from_iter(paths)));
        let uncertain = candidates.omit_present(directory, |entry| Some(entry.path.clone()));
        let (entries, remaining) = (uncertain.entries.clone(), equal.clone());
        let compare = move |index: usize, offset: u64, bytes: &[u8]| {
            let path = &entries[index].path;
            let mut local = vec![0; bytes.len()];
            let file = open_beneath(&root, path).ok();
            if file.is_none_or(|file| file.read_exact_at(&mut local, offset).is_err())
                || local != bytes
            {
                remaining.lock().remove(path);
            }
            Ok(())
        };
        uncertain.fetch_contents(store, Arc::new(compare), &|_, _| {}).await?;
        Ok(std::mem::take(&mut equal.lock()))
    }

    /// Returns the extents in each blob, with the indexes of their entries.
    fn group_extents(&self) -> BTreeMap<Digest, Vec<(usize, Extent)>> {
        let mut blobs = BTreeMap::<Digest, Vec<(usize, Extent)>>::new();
        for (index, entry) in self.entries().iter().enumerate() {
            for (digest, extent) in entry.content().map(Content::list_extents).unwrap_or_default() {
                blobs.entry(digest).or_default().push((index, extent));
            }
        }
        blobs
    }

    pub(crate) async fn fetch_contents(
        &self,
        store: &dyn BlobStore,
        sink: Sink,
        progress: Progress<'_>,
    ) -> Result<()> {
        let mut fetches = stream::iter(self.group_extents())
            .map(move |(digest, extents)| async move {
                store.get_bytes(&digest, BLOB_BYTES).await.map(|blob| (blob, extents))
            })
            .buffer_unordered(CONCURRENT_BLOBS)
            .boxed();
        let mut done = 0;
        let total = self.size();
        while let Some((blob, extents)) = fetches.try_next().await? {
            let snapshot = self.clone();
            let sink = sink.clone();
            done += run_blocking(move || snapshot.write(&sink, &blob, &extents)).await?;
            progress(done, total);
        }
        Ok(())
    }

    async fn apply_to_entries(
        &self,
        directory: &Path,
        step: fn(&Path, &Entry) -> io::Result<()>,
    ) -> Result<()> {
        let snapshot = self.clone();
        let directory = directory.to_owned();
        run_blocking(move || {
            snapshot.entries().iter().try_for_each(|entry| {
                step(&directory.join(&entry.path), entry)
                    .map_err(|error| Error::Write(entry.path.clone(), error))
            })
        })
        .await
    }

    /// Returns the number of bytes written.
    fn write(&self, sink: &Sink, blob: &Bytes, extents: &[(usize, Extent)]) -> Result<u64> {
        for &(index, extent) in extents {
            let path = &self.entries()[index].path;
            let bytes = cut(blob, extent)?;
            sink(index, extent.file_offset, &bytes)
                .map_err(|error| Error::Write(path.clone(), error))?;
        }
        Ok(extents.iter().map(|(_, extent)| extent.length).sum())
    }
}

fn cut(blob: &Bytes, extent: Extent) -> Result<Bytes> {
    let range = extent.blob_offset as usize..(extent.blob_offset + extent.length) as usize;
    if range.end > blob.len() {
        return Err(Error::Invalid("a file extends beyond its blob".into()));
    }
    Ok(blob.slice(range))
}

/// Fails if the path exists. Every parent is thus a new directory, and not a link.
pub(crate) fn create(path: &Path, entry: &Entry) -> io::Result<()> {
    match &entry.kind {
        Kind::Directory => DirBuilder::new().mode(0o700).create(path),
        Kind::File(_) => {
            File::options().write(true).create_new(true).mode(0o600).open(path).map(drop)
        }
        Kind::Link(target) => symlink(target, path),
    }
}

/// Gives `path` the permissions and time of `entry`. A directory stays open to its owner. Blocks.
///
/// # Errors
///
/// Fails if `path` is missing or belongs to another user.
pub fn set_attributes(path: &Path, entry: &Entry) -> io::Result<()> {
    match entry.kind {
        Kind::Directory => fs::set_permissions(path, Permissions::from_mode(entry.mode | 0o700))?,
        Kind::File(_) => fs::set_permissions(path, Permissions::from_mode(entry.mode))?,
        Kind::Link(_) => {}
    }
    let time = Timespec {
        tv_sec: entry.mtime.div_euclid(NANOS_PER_SECOND),
        tv_nsec: entry.mtime.rem_euclid(NANOS_PER_SECOND),
    };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
