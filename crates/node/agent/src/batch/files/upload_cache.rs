//! The node's copies of uploads: one read-only bundle for each namespace and snapshot.
//!
//! A bundle gets its name only when it is whole and synced. It is in use while a task holds its
//! lock or a Pod has a hard link to it.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use piecework_content::{BlobStore, Digest};
use piecework_snapshot::{Error, Result, Snapshot};
use rustix::fs::{FallocateFlags, fallocate};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::{
    host::disk,
    limits::{MAX_UNUSED_UPLOAD_BYTES, MAX_UNUSED_UPLOADS},
};

/// The subdirectory for bundles that are being fetched.
const INCOMPLETE: &str = "incomplete";

/// Clones share state.
#[derive(Clone)]
pub struct UploadCache {
    directory: PathBuf,
    locks: Arc<parking_lot::Mutex<BTreeMap<PathBuf, Weak<Mutex<PathBuf>>>>>,
    /// Held from a check for free space until that space is allocated.
    allocation: Arc<parking_lot::Mutex<()>>,
}

/// A locked bundle.
pub struct CachedUpload(OwnedMutexGuard<PathBuf>);

impl CachedUpload {
    /// Returns the bundle's file.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl UploadCache {
    /// Removes what an earlier agent was fetching into `directory`, which need not exist.
    pub fn open(directory: PathBuf) -> Self {
        let _ = fs::remove_dir_all(directory.join(INCOMPLETE));
        Self { directory, locks: Arc::default(), allocation: Arc::default() }
    }

    /// Returns the snapshot `root` of `namespace`. Concurrent calls share one download.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is unavailable or invalid, or does not fit on the disk.
    pub async fn fetch(
        &self,
        store: &dyn BlobStore,
        namespace: &str,
        root: &Digest,
    ) -> Result<CachedUpload> {
        let path = self.locate(namespace, root);
        let upload = CachedUpload(self.find_lock(&path).lock_owned().await);
        if path.exists() {
            return Ok(upload);
        }
        let snapshot = Snapshot::load(store, root).await?;
        let cache = self.clone();
        let size = snapshot.size();
        let create = move || -> io::Result<_> {
            let incomplete = cache.directory.join(INCOMPLETE);
            fs::create_dir_all(&incomplete)?;
            let _allocating = cache.allocation.lock();
            cache.make_room(size)?;
            let temporary = tempfile::NamedTempFile::new_in(incomplete)?;
            // Not every filesystem can allocate in advance.
            let _ = fallocate(temporary.as_file(), FallocateFlags::empty(), 0, size);
            Ok((temporary.as_file().try_clone()?, temporary))
        };
        let (file, temporary) = self.run_blocking(create).await?;
        snapshot.write_bundle(store, file).await?;
        let publish = move || -> io::Result<_> {
            temporary.as_file().set_permissions(Permissions::from_mode(0o444))?;
            temporary.as_file().sync_all()?;
            temporary.persist(path)?;
            Ok(upload)
        };
        let upload = self.run_blocking(publish).await?;
        tracing::debug!(namespace, %root, size, "fetched an upload");
        Ok(upload)
    }

    /// Returns where the snapshot `root` of `namespace` is cached, if it is.
    pub fn locate(&self, namespace: &str, root: &Digest) -> PathBuf {
        self.directory.join(format!("{}{}", build_prefix(namespace), root.hex()))
    }

    /// Returns the bytes of a namespace's bundles that Pods use, and of its others. Blocking.
    pub fn measure(&self, namespace: &str) -> (u64, u64) {
        let files = self.list(Some(namespace)).filter_map(|entry| entry.metadata().ok());
        files.fold((0, 0), |(used, unused), file| match file.nlink() {
            1 => (used, unused + file.len()),
            _ => (used + file.len(), unused),
        })
    }

    fn list(&self, namespace: Option<&str>) -> impl Iterator<Item = fs::DirEntry> + use<> {
        let prefix = namespace.map(build_prefix).unwrap_or_default();
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter(move |entry| entry.file_name().to_string_lossy().starts_with(&prefix))
    }

    /// Removes the least recently used bundles of one namespace or of all, until at most
    /// `max_bytes` are unused. Blocking.
    pub fn trim(&self, max_bytes: u64, namespace: Option<&str>) {
        let mut unused = Vec::from_iter(self.list(namespace).filter_map(|entry| {
            let path = self.find_lock(&entry.path()).try_lock_owned().ok()?;
            let file = entry.metadata().ok()?;
            (file.is_file() && file.nlink() == 1).then_some((path, file))
        }));
        // Removing a Pod's hard link updates the ctime, which is thus the time of the last use.
        unused.sort_by_key(|(_, file)| Reverse((file.ctime(), file.ctime_nsec())));
        let mut bytes = 0;
        for (position, (path, file)) in unused.into_iter().enumerate() {
            bytes += file.len();
            if (bytes > max_bytes || position >= MAX_UNUSED_UPLOADS)
                && let Err(error) = fs::remove_file(&*path)
            {
                tracing::warn!(path = %path.display(), %error, "failed to remove an upload");
            }
        }
    }

    /// Checks for space for the bundle and one item's copy, since no quota limits their size.
    fn make_room(&self, size: u64) -> io::Result<()> {
        for max_bytes in [MAX_UNUSED_UPLOAD_BYTES, 0] {
            self.trim(max_bytes, None);
            let space = rustix::fs::statvfs(&self.directory)?;
            if space.f_bavail.saturating_mul(space.f_frsize) >= 2 * size {
                return Ok(());
            }
        }
        let message = format!("the upload needs {} bytes of free space", 2 * size);
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    fn find_lock(&self, path: &Path) -> Arc<Mutex<PathBuf>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let known = locks.get(path).and_then(Weak::upgrade);
        let lock = known.unwrap_or_else(|| Arc::new(Mutex::new(path.to_owned())));
        locks.insert(path.to_owned(), Arc::downgrade(&lock));
        lock
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let result = disk::run_blocking(work).await.flatten();
        result.map_err(|error| Error::Write(self.directory.clone(), error))
    }
}

/// Returns how the names of a namespace's bundles start. The hash is safe as a file name.
fn build_prefix(namespace: &str) -> String {
    Digest::of(namespace.as_bytes()).hex()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use piecework_content::Bucket;
    use piecework_snapshot::{Selection, store};

    use super::*;

    #[tokio::test]
    async fn fetches_once_per_namespace_and_keeps_what_is_in_use() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("file"), "text").unwrap();
        let full = Bucket::in_memory();
        let empty = Bucket::in_memory();
        let files = Selection::all(directory.path()).unwrap();
        let root = store(&files, &full, &|_, _| {}).await.unwrap().root;
        let cache = UploadCache::open(directory.path().join("cache"));
        let is_found = async |blobs: &Bucket, namespace: &str| {
            cache.fetch(blobs, namespace, &root).await.is_ok()
        };

        assert_eq!(tokio::join!(is_found(&full, "a"), is_found(&empty, "a")), (true, true));
        assert!(!is_found(&empty, "b").await);

        let link = directory.path().join("link");
        fs::hard_link(cache.fetch(&empty, "a", &root).await.unwrap().path(), &link).unwrap();
        cache.trim(0, None);
        assert!(is_found(&empty, "a").await);
        assert!(matches!((cache.measure("a"), cache.measure("b")), ((1.., 0), (0, 0))));
        fs::remove_file(link).unwrap();
        cache.trim(0, Some("b"));
        assert!(matches!(cache.measure("a"), (0, 1..)));
        cache.trim(0, Some("a"));
        assert!(!is_found(&empty, "a").await);
    }
}
