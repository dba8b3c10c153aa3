//! The directories in which items keep environments and models for later items on this node.
//!
//! Each user of a namespace has one for containers and one for host processes. A cache is in use
//! while a Pod's volumes have a link to it, and is otherwise removed when space is short.
//! The methods block.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use piecework_fs::remove_tree;
use piecework_runtime::linux::rootless_session::read_host_uid;

use crate::{host::paths::Paths, volumes::host_directory};

/// The name of a Pod's link. The names of volumes have no dots.
const LINK: &str = "cache.link";
const CONTENTS: &str = "contents";

/// Who shares a cache.
pub struct CacheOwner {
    pub namespace: String,
    /// Keeps a namespace from inheriting the cache of an earlier one of its name.
    pub namespace_uid: String,
    /// A name or UID.
    pub user: String,
    pub is_host: bool,
}

/// One cache.
pub struct ItemCache {
    directory: PathBuf,
}

impl ItemCache {
    /// Returns the directory that items see.
    pub fn contents(&self) -> PathBuf {
        match host_directory::load(&self.directory) {
            Some(record) => record.path,
            None => self.directory.join(CONTENTS),
        }
    }

    /// Returns whether any Pod has the cache.
    pub fn is_used(&self, paths: &Paths) -> bool {
        list_paths(&paths.all_volumes()).iter().any(|volumes| self.is_used_by(volumes))
    }

    /// Returns whether the Pod with the directory `volumes` has the cache.
    pub fn is_used_by(&self, volumes: &Path) -> bool {
        volumes.join(LINK).read_link().is_ok_and(|target| target == self.directory)
    }

    /// Creates the contents where the host processes of `uid`, which cannot enter the data
    /// directory, can reach them.
    fn create_outside(&self, uid: u32) -> io::Result<()> {
        let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == uid;
        if self.contents().symlink_metadata().is_ok_and(is_own) {
            return Ok(());
        }
        // Choose a new name, because another user may have created a directory at the old one.
        let path = host_directory::reserve_new(&self.directory, "cache", None)?;
        DirBuilder::new().mode(0o700).create(&path)?;
        lchown(&path, Some(uid), None)
    }
}

/// The caches of a node. Clones share state.
#[derive(Clone)]
pub struct ItemCaches {
    paths: Paths,
    /// Keeps a cache from being removed while a Pod takes it.
    lock: Arc<Mutex<()>>,
}

impl ItemCaches {
    /// Creates no files.
    pub fn new(paths: Paths) -> Self {
        Self { paths, lock: Arc::default() }
    }

    /// Returns the contents of `owner`'s cache, which stay until the volumes of the Pod are removed.
    ///
    /// # Errors
    ///
    /// Fails if the data directory is full or unwritable.
    pub fn acquire(&self, owner: &CacheOwner, pod_uid: &str) -> io::Result<PathBuf> {
        let kind = if owner.is_host { "host" } else { "image" };
        let name = format!("{}-{kind}-{}", owner.namespace_uid, owner.user);
        let cache = ItemCache { directory: self.paths.item_cache(&owner.namespace, &name) };
        let volumes = self.paths.volumes(pod_uid);
        fs::create_dir_all(&volumes)?;

        let _lock = self.lock.lock();
        fs::create_dir_all(&cache.directory)?;
        // Only root runs host processes as other users.
        let may_be_other_user = owner.is_host && read_host_uid() == 0;
        match owner.user.parse().ok().filter(|uid| may_be_other_user && *uid != 0) {
            Some(uid) => cache.create_outside(uid)?,
            None if cache.contents().exists() => {}
            None => {
                fs::create_dir(cache.contents())?;
                fs::set_permissions(cache.contents(), Permissions::from_mode(0o777))?;
            }
        }
        match symlink(&cache.directory, volumes.join(LINK)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(cache.contents()),
        }
    }

    /// Lists the caches of one namespace, or of all.
    pub fn list(&self, namespace: Option<&str>) -> Vec<ItemCache> {
        let parents = match namespace {
            Some(namespace) => vec![self.paths.namespace_caches(namespace)],
            None => list_paths(&self.paths.item_caches()),
        };
        let directories = parents.iter().flat_map(|parent| list_paths(parent));
        directories.map(|directory| ItemCache { directory }).collect()
    }

    /// Removes the unused caches of one namespace, or of all. Failures are logged.
    pub fn remove_unused(&self, namespace: Option<&str>) {
        for cache in self.list(namespace) {
            if let Err(error) = self.remove_if_unused(&cache) {
                let path = cache.directory.display();
                tracing::warn!(%path, %error, "failed to remove a cache directory");
            }
        }
    }

    fn remove_if_unused(&self, cache: &ItemCache) -> io::Result<()> {
        // Rename first, so that no item finds a partly removed cache. After a crash, the renamed
        // directory is removed like any other unused cache.
        let removed = {
            let _lock = self.lock.lock();
            if cache.is_used(&self.paths) {
                return Ok(());
            }
            let inode = cache.directory.metadata()?.ino();
            let removed = cache.directory.with_file_name(format!("removed-{inode}"));
            fs::rename(&cache.directory, &removed)?;
            removed
        };
        host_directory::remove(&removed);
        remove_tree(&removed)
    }
}

fn list_paths(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn owner(namespace_uid: &str, user: &str) -> CacheOwner {
        CacheOwner {
            namespace: "lab".into(),
            namespace_uid: namespace_uid.into(),
            user: user.into(),
            is_host: false,
        }
    }

    #[test]
    fn only_the_same_user_of_the_same_namespace_shares_a_cache() {
        let data = tempfile::tempdir().unwrap();
        let caches = ItemCaches::new(Paths::new(data.path().into()));
        let first = caches.acquire(&owner("1", "0"), "a").unwrap();
        assert_eq!(caches.acquire(&owner("1", "0"), "b").unwrap(), first);
        assert_ne!(caches.acquire(&owner("1", "app"), "c").unwrap(), first);
        assert_ne!(caches.acquire(&owner("2", "0"), "d").unwrap(), first);
        let escaping = caches.acquire(&owner("1", "/../../../x"), "e").unwrap();
        assert!(escaping.canonicalize().unwrap().starts_with(data.path().join("caches/lab")));
    }

    #[test]
    fn a_cache_stays_until_its_last_pod_is_gone() {
        let data = tempfile::tempdir().unwrap();
        let paths = Paths::new(data.path().into());
        let caches = ItemCaches::new(paths.clone());
        let model = caches.acquire(&owner("1", "0"), "a").unwrap().join("model");
        fs::write(&model, "weights").unwrap();
        caches.acquire(&owner("1", "0"), "b").unwrap();

        fs::remove_dir_all(paths.volumes("a")).unwrap();
        caches.remove_unused(None);
        assert!(caches.list(Some("lab"))[0].is_used_by(&paths.volumes("b")));
        fs::remove_dir_all(paths.volumes("b")).unwrap();
        caches.remove_unused(Some("other"));
        assert!(model.exists());

        caches.remove_unused(Some("lab"));
        assert!(caches.list(None).is_empty());
        assert!(caches.acquire(&owner("1", "0"), "c").unwrap().exists() && !model.exists());
    }
}
