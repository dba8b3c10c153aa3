//! The random ID after which a runtime root's cgroups, interfaces and firewall table are named.
//!
//! No two directories have the same ID. A path would not do, because it can mean another directory
//! in each mount namespace. The ID is bound to the root's inode, so a copy gets a new one.

use std::{
    fs,
    hash::{BuildHasher, RandomState},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::records::{self, list_names};
use crate::{Error, error::Context as _, host::process::boot_id};

const RECORD: &str = "identity.json";

/// A root's IDs, and where it was last opened.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct RootIdentity {
    pub id: u64,
    /// Labels the sandboxes in a CRI runtime. They outlast a reboot, which can renumber devices and
    /// so change `id`.
    pub cri_id: u64,
    path: PathBuf,
    /// The device and inode numbers.
    inode: (u64, u64),
    boot: String,
}

impl RootIdentity {
    pub(super) fn read(root: &Path) -> io::Result<Option<Self>> {
        records::read(&root.join(RECORD))
    }

    /// Keeps or renews the identity of `root`, which must be canonical. Call this before any other
    /// access to it. `pods` is the directory with an entry for each of its Pods.
    ///
    /// # Errors
    ///
    /// Fails if the root was moved or copied while it had Pods, or the record is inaccessible.
    pub fn establish(root: &Path, pods: &Path, durable: bool) -> Result<Self, Error> {
        let record = root.join(RECORD);
        let step = || format!("update {}", record.display());
        let metadata = fs::metadata(root).context(step)?;
        let inode = (metadata.dev(), metadata.ino());
        let has_pods = !list_names(pods)?.is_empty();
        let previous = Self::read(root).context(step)?;
        let id = match &previous {
            Some(previous) if previous.inode == inode => previous.id,
            _ => RandomState::new().hash_one(root),
        };
        let mut current = Self { id, cri_id: id, path: root.into(), inode, boot: boot_id().into() };
        if let Some(previous) = previous {
            let is_copy = previous.inode != inode && previous.boot == current.boot;
            if previous.path == root && !is_copy {
                current.cri_id = previous.cri_id;
            } else if has_pods {
                // Their records name the original's paths, processes and cgroups.
                return Err(Error::Failed(format!(
                    "{} was moved or copied from {} while it had Pods, which may still be running: \
                     move it back and delete them first (if it is a copy, remove {})",
                    root.display(),
                    previous.path.display(),
                    pods.display()
                )));
            }
            // At most the boot is new, and a node must be able to restart with a full disk.
            if previous.id == id && previous.path == root {
                records::write(&record, &current, durable).ok();
                return Ok(current);
            }
        }
        records::write(&record, &current, durable).context(step)?;
        Ok(current)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn open(root: &Path) -> Result<RootIdentity, Error> {
        fs::create_dir_all(root).unwrap();
        RootIdentity::establish(root, &root.join("pods"), false)
    }

    /// Moves `root` aside, and puts a copy of its record in its place.
    fn replace_with_copy(root: &Path) {
        let original = root.with_extension("original");
        fs::rename(root, &original).unwrap();
        fs::create_dir(root).unwrap();
        fs::copy(original.join(RECORD), root.join(RECORD)).unwrap();
    }

    #[test]
    fn id_follows_the_directory_instead_of_its_path() {
        let base = tempfile::tempdir().unwrap();
        let [here, there] = ["here", "there"].map(|name| base.path().join(name));
        let first = open(&here).unwrap();
        assert_eq!(open(&here).unwrap(), first);
        fs::rename(&here, &there).unwrap();
        assert_eq!(open(&there).unwrap().id, first.id);
        assert_ne!(open(&here).unwrap().id, first.id);
    }

    #[test]
    fn copy_at_the_same_path_gets_new_ids_but_no_pods() {
        let base = tempfile::tempdir().unwrap();
        let root = base.path().join("root");
        let original = open(&root).unwrap();
        replace_with_copy(&root);
        fs::create_dir_all(root.join("pods/p")).unwrap();
        assert!(open(&root).unwrap_err().to_string().contains("if it is a copy"));
        fs::remove_dir_all(root.join("pods")).unwrap();
        let copy = open(&root).unwrap();
        assert_ne!(copy.id, original.id);
        assert_ne!(copy.cri_id, original.cri_id);
    }

    #[test]
    fn cri_sandboxes_are_found_after_a_reboot_renumbers_the_disk() {
        let base = tempfile::tempdir().unwrap();
        let root = base.path().join("root");
        let before = RootIdentity { boot: "earlier".into(), ..open(&root).unwrap() };
        records::write(&root.join(RECORD), &before, false).unwrap();
        replace_with_copy(&root);
        fs::create_dir_all(root.join("pods/p")).unwrap();
        assert_eq!(open(&root).unwrap().cri_id, before.cri_id);
    }
}
