//! A runtime root that was moved, or copied, since a runtime opened it last.
//!
//! In: the root, and where it was then. Out: an error while its Pods may run: they have files open at the old place, and what they have on
//! the machine is named after it. Otherwise nothing is left that has the old names.
//! Never: touches what belongs to a root that is still at the old place: this one is a copy of it.

use std::{collections::BTreeSet, fs, path::PathBuf};

use super::{directories::Directories, records, recovery};
use crate::{
    Error,
    error::Context as _,
    linux::{cgroup::Layout, containers::names, network::Network},
};

/// Where the root was. Not synced: when the machine has crashed nothing runs.
const RECORD: &str = "path.json";

/// Called before anything else is looked at or made in the root.
pub fn settle(directories: &Directories, layout: &Layout) -> Result<(), Error> {
    let (root, record) = (directories.root(), directories.root().join(RECORD));
    let before: Option<PathBuf> = records::read(&record).context(|| format!("read {}", record.display()))?;
    if before.as_deref() == Some(root) {
        return Ok(());
    }
    if let Some(before) = before {
        if !names(&directories.sandboxes())?.is_empty() {
            return Err(Error::Failed(format!(
                "{} was {} when its Pods started, which may still run there: move it back and delete them before you move it \
                 (if it is a copy, remove {})",
                root.display(),
                before.display(),
                directories.live().display()
            )));
        }
        // A link from there to here is no other root.
        let is_copy = fs::canonicalize(&before).is_ok_and(|found| found != root);
        if !is_copy {
            // Of a server that was killed: its bridge has the addresses that this one's will get.
            let old = Directories::new(before);
            let removed = Network::new(old.clone(), BTreeSet::new()).and_then(|network| recovery::remove_common(&old, layout, &network));
            if let Err(error) = removed {
                tracing::warn!(%error, "something is left on the machine from when {} was {}", root.display(), old.root().display());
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
    fn only_without_pods_may_a_root_have_moved() {
        let place = tempfile::tempdir().unwrap();
        let place = fs::canonicalize(place.path()).unwrap();
        let (here, there) = (Directories::new(place.join("here")), Directories::new(place.join("there")));
        let settled = |directories: &Directories| settle(directories, &Layout::Absent).map_err(|error| error.to_string());
        let recorded = |directories: &Directories| records::read::<PathBuf>(&directories.root().join(RECORD)).unwrap().unwrap();
        fs::create_dir_all(here.sandbox("p").unwrap()).unwrap();
        // Of an earlier version, which left no record.
        settled(&here).unwrap();
        settled(&here).unwrap();
        fs::rename(here.root(), there.root()).unwrap();
        let refused = settled(&there).unwrap_err();
        assert!(refused.starts_with(&format!("{} was {} when", there.root().display(), here.root().display())), "{refused}");
        fs::rename(there.root(), here.root()).unwrap();
        settled(&here).unwrap();
        fs::remove_dir(here.sandbox("p").unwrap()).unwrap();
        fs::rename(here.root(), there.root()).unwrap();
        settled(&there).unwrap();
        assert_eq!(recorded(&there), there.root());
    }
}
