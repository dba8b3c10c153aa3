//! Keeps the state of processes off network filesystems, where other hosts would misread it.
//!
//! The system may clean the local directory, so nothing that should last stays there.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use anyhow::Context;
use piecework_content::Digest;
use piecework_fs::{is_data_directory, is_network_directory};

/// Has a data directory for the personal server of each host, if its parent is shared.
const HOSTS: &str = "hosts";

/// Returns the data directory of this host's personal server, for one on a network filesystem.
pub fn locate_host_directory(shared: &Path) -> PathBuf {
    shared.join(HOSTS).join(crate::host::default_node_name())
}

/// Returns the argument of [`locate_host_directory`], if `path` is its result.
pub fn find_shared_directory(path: &Path) -> Option<&Path> {
    let shared = path.parent()?.parent()?;
    (locate_host_directory(shared) == path && is_data_directory(shared)).then_some(shared)
}

/// Returns the parent of a server's `node` and `runtime`, which need a local disk for containers.
///
/// # Errors
///
/// Fails like [`prepare`].
pub fn prepare_node_directory(state_dir: &Path) -> anyhow::Result<PathBuf> {
    match find_shared_directory(state_dir) {
        Some(_) => prepare(state_dir),
        None => Ok(state_dir.to_owned()),
    }
}

/// Copies the entries `names` of a local directory to a new data directory on a network filesystem.
pub fn copy_data_directory(from: &Path, to: &Path, names: &[&str]) -> io::Result<()> {
    if from.join("history").is_dir() {
        // Without locks across hosts, an archive that exists is open only to the host it names.
        fs::write(from.join("history/owner"), rustix::system::uname().nodename().to_bytes())?;
    }
    piecework_fs::copy_tree(from, to, |name| names.iter().any(|wanted| name == *wanted))?;
    piecework_fs::private::make_directory(to)?;
    piecework_fs::mark_data_directory(to)
}

/// Returns the directory for this host's process state, which is `data_dir` itself if it is local.
///
/// # Errors
///
/// Fails if no private local directory can be created.
pub fn prepare(data_dir: &Path) -> anyhow::Result<PathBuf> {
    if !is_network_directory(data_dir) {
        return Ok(data_dir.to_owned());
    }
    let data_dir = &data_dir.canonicalize()?;
    // A personal server shares the namespaces and the devices of the host's local runs.
    let shared = find_shared_directory(data_dir).unwrap_or(data_dir);
    let hash = Digest::of(shared.as_os_str().as_encoded_bytes()).hex();
    let name = format!(
        "piecework-{}-{hash:.12}",
        piecework_runtime::linux::rootless_session::read_host_uid()
    );
    // `TMPDIR` comes last, because it can differ between processes that have to find each other.
    let parents = [PathBuf::from("/var/tmp"), std::env::temp_dir()];
    parents.iter().find_map(|parent| claim(parent, &name)).with_context(|| {
        format!(
            "{} is on a network filesystem, and /var/tmp/{name} is not a private local directory; \
             set TMPDIR or --data-dir to a local one",
            data_dir.display()
        )
    })
}

/// Creates a private directory, unless another user has taken its name.
fn claim(parent: &Path, name: &str) -> Option<PathBuf> {
    let path = parent.canonicalize().ok()?.join(name);
    let _ = DirBuilder::new().mode(0o700).create(&path);
    let found = path.symlink_metadata().ok()?;
    let is_private =
        found.uid() == nix::unistd::geteuid().as_raw() && found.mode() & 0o777 == 0o700;
    (found.is_dir() && is_private && !is_network_directory(&path)).then_some(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn rejects_links_and_accessible_directories() {
        let parent = tempfile::tempdir().unwrap();
        let own = claim(parent.path(), "own").unwrap();
        assert_eq!(claim(parent.path(), "own").unwrap(), own);
        std::os::unix::fs::symlink(&own, parent.path().join("link")).unwrap();
        assert_eq!(claim(parent.path(), "link"), None);
        fs::set_permissions(&own, fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(claim(parent.path(), "own"), None);
    }
}
