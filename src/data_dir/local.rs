//! Keeps the state of processes off network filesystems, where other hosts would misread it.

use std::{
    fs::DirBuilder,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use anyhow::Context;
use piecework_content::Digest;
use piecework_fs::is_network_directory;

/// Returns the directory for this host's process state, which is `data_dir` itself if it is local.
///
/// # Errors
///
/// Fails if no private local directory can be created.
pub fn prepare(data_dir: &Path) -> anyhow::Result<PathBuf> {
    if !is_network_directory(data_dir) {
        return Ok(data_dir.to_owned());
    }
    let hash = Digest::of(data_dir.canonicalize()?.as_os_str().as_encoded_bytes()).hex();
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
    use std::{fs, os::unix::fs::PermissionsExt};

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
