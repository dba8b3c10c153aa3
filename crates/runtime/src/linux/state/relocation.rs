//! Handles a runtime root that was moved or copied since it was last opened.
//!
//! Running Pods use the old path, and host resources are named after it, so a root with Pods is
//! rejected. Otherwise the old resources are removed, unless the original root still exists.

use std::{collections::BTreeSet, fs, path::PathBuf};

use super::{directories::Directories, records, recovery};
use crate::{
    Error,
    error::Context as _,
    linux::{cgroup::CgroupLayout, containers::list_names, network::Network},
};

/// Stores the root's last path. It is not synced, since no Pods survive a host crash.
const RECORD: &str = "path.json";

/// Checks for a move and records the current path. Call this before any other access to the root.
///
/// # Errors
///
/// Fails if the root was moved while it had Pods, or the record is inaccessible.
pub fn check(directories: &Directories, layout: &CgroupLayout) -> Result<(), Error> {
    let (root, record) = (directories.root(), directories.root().join(RECORD));
    let previous: Option<PathBuf> =
        records::read(&record).context(|| format!("read {}", record.display()))?;
    if previous.as_deref() == Some(root) {
        return Ok(());
    }
    if let Some(previous) = previous {
        if !list_names(&directories.sandboxes())?.is_empty() {
            return Err(Error::Failed(format!(
                "{} was {} when its Pods started, and they may still be running: move it back and \
                 delete them before moving it (if it is a copy, remove {})",
                root.display(),
                previous.display(),
                directories.live().display()
            )));
        }
        // A symlink at the old path does not count as a separate root.
        let is_copy = fs::canonicalize(&previous).is_ok_and(|resolved| resolved != root);
        if !is_copy {
            // A killed server may have left a bridge with the same subnet.
            let old = Directories::new(previous);
            let removed = Network::new(old.clone(), BTreeSet::new())
                .and_then(|network| recovery::remove_common(&old, layout, &network));
            if let Err(error) = removed {
                tracing::warn!(
                    %error,
                    "failed to remove the host resources of {} from its previous location {}",
                    root.display(),
                    old.root().display()
                );
            }
        }
    }
    records::write(&record, &root, false).context(|| format!("write {}", record.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn rejects_moved_root_with_pods() {
        let base = tempfile::tempdir().unwrap();
        let base = fs::canonicalize(base.path()).unwrap();
        let (original, moved) =
            (Directories::new(base.join("here")), Directories::new(base.join("there")));
        let run_check = |directories: &Directories| {
            check(directories, &CgroupLayout::Absent).map_err(|error| error.to_string())
        };
        let recorded = |directories: &Directories| {
            records::read::<PathBuf>(&directories.root().join(RECORD)).unwrap().unwrap()
        };
        fs::create_dir_all(original.sandbox("p").unwrap()).unwrap();
        // A root from an earlier version has no record.
        run_check(&original).unwrap();
        run_check(&original).unwrap();
        fs::rename(original.root(), moved.root()).unwrap();
        let error = run_check(&moved).unwrap_err();
        assert!(
            error.starts_with(&format!(
                "{} was {} when",
                moved.root().display(),
                original.root().display()
            )),
            "{error}"
        );
        fs::rename(moved.root(), original.root()).unwrap();
        run_check(&original).unwrap();
        fs::remove_dir(original.sandbox("p").unwrap()).unwrap();
        fs::rename(original.root(), moved.root()).unwrap();
        run_check(&moved).unwrap();
        assert_eq!(recorded(&moved), moved.root());
    }
}
