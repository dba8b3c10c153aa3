//! Tells piecework's data directories from those with other files.
//!
//! The marker is created before anything else, so whoever sees a file of piecework's also finds it.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

const MARKER: &str = "piecework-data-dir";
/// Earlier releases wrote no marker. Whichever command used a directory left one of these groups.
const EARLIER_LAYOUTS: [&[&str]; 7] = [
    &["images/content.lock", "images/blobs"],
    &["store/store.lock"],
    &["agent.lock", "runtime"],
    &["personal-use.lock"],
    &["history/lock", "history/1/archive.db"],
    &["history/lock", "history/limits.json"],
    &["history/lock", "history/damaged"],
];
/// The directories that may exist while they are empty, for example as mount points.
const SUBDIRECTORIES: [&str; 8] =
    ["claims", "content", "history", "images", "node", "runtime", "store", "volumes"];
/// What a filesystem puts at its root.
const FILESYSTEM_ENTRIES: [&str; 4] = ["lost+found", ".snapshot", ".snapshots", ".zfs"];
/// What shares the default directory if the tarball is unpacked in `~/.local`, or if several XDG
/// variables have the same value.
const INSTALLED_ENTRIES: [&str; 4] = ["deploy", "agent.toml", "server.toml", "uploads"];
/// The name prefix of the scratch directory of `piecework doctor`.
pub const DOCTOR_PREFIX: &str = ".piecework-doctor-";

/// Returns whether any release of piecework has used `path` as a data directory. It lists nothing.
pub fn is_data_directory(path: &Path) -> bool {
    let exists = |name: &&str| path.join(name).symlink_metadata().is_ok();
    exists(&MARKER) || EARLIER_LAYOUTS.iter().any(|names| names.iter().all(exists))
}

/// Makes an existing directory a data directory. Call it before creating anything else there.
pub fn mark_data_directory(path: &Path) -> io::Result<()> {
    match File::create_new(path.join(MARKER)) {
        // Freeing space on a full disk must work in the directory of an earlier release.
        Err(error) if !is_data_directory(path) => Err(error),
        _ => Ok(()),
    }
}

/// Returns an entry that keeps `path` from becoming a data directory, unless it already is one.
///
/// # Errors
///
/// Fails if the directory exists and cannot be listed.
pub fn find_foreign_entry(path: &Path) -> io::Result<Option<PathBuf>> {
    let is_default = path.ends_with("piecework");
    let found = find_entry(path, |name| {
        name.starts_with(DOCTOR_PREFIX)
            || (is_default && INSTALLED_ENTRIES.contains(&name))
            || is_unused_subdirectory(path, name)
    })?;
    // This comes last, because another command may have begun to use the directory meanwhile.
    Ok(found.filter(|_| !is_data_directory(path)))
}

fn is_unused_subdirectory(parent: &Path, name: &str) -> bool {
    let path = parent.join(name);
    SUBDIRECTORIES.contains(&name)
        && matches!(find_entry(&path, |name| is_unused_subdirectory(&path, name)), Ok(None))
}

fn find_entry(path: &Path, is_allowed: impl Fn(&str) -> bool) -> io::Result<Option<PathBuf>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        if !FILESYSTEM_ENTRIES.contains(&&*text) && !is_allowed(&text) {
            return Ok(Some(name.into()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a directory with these paths is piecework's, and whether it may be used.
    /// A path that ends with a slash is a directory.
    fn classify(name: &str, paths: &str) -> (bool, bool) {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join(name);
        for path in paths.split_whitespace() {
            let (directory, file) = path.rsplit_once('/').unwrap_or(("", path));
            fs::create_dir_all(root.join(directory)).unwrap();
            if !file.is_empty() {
                fs::write(root.join(path), "").unwrap();
            }
        }
        (is_data_directory(&root), find_foreign_entry(&root).unwrap().is_none())
    }

    #[test]
    fn familiar_names_do_not_make_a_directory_ours() {
        for paths in [
            "notes.txt",
            ".hidden",
            "raw/",
            "history",
            "history/2024/",
            "history/2024/sales.csv history/lock",
            "images/tmp/a.png images/layers/b.png",
            "kubeconfig instance server.json store/a volumes/b pki/ca.crt",
            "deploy/app.yaml",
        ] {
            assert_eq!(classify("data", paths), (false, false), "{paths}");
        }
        assert_eq!(classify("piecework", "deploy/a Cargo.toml"), (false, false));
    }

    #[test]
    fn mount_points_and_installed_files_count_as_empty() {
        for paths in
            ["", "lost+found/", "history/lost+found/ node/volumes/", ".piecework-doctor-a/b"]
        {
            assert_eq!(classify("data", paths), (false, true), "{paths}");
        }
        assert_eq!(classify("share/piecework", "deploy/systemd/a.service"), (false, true));
    }

    #[test]
    fn recognizes_what_each_command_of_an_earlier_release_left() {
        for paths in [
            "images/content.lock images/blobs/ notes.txt",
            "history/lock history/1/archive.db content/",
            "history/lock history/7/archive.db history/damaged/",
            "store/store.lock store/store.db pki/",
            "agent.lock runtime/ node-identity/",
            "personal-use.lock server.json",
        ] {
            assert_eq!(classify("data", paths), (true, true), "{paths}");
        }
    }

    #[test]
    fn simultaneous_first_commands_accept_each_other() {
        let root = tempfile::tempdir().unwrap();
        let start = |number: u32| {
            assert_eq!(find_foreign_entry(root.path()).unwrap(), None);
            mark_data_directory(root.path()).unwrap();
            fs::create_dir(root.path().join(format!("run-{number}"))).unwrap();
        };
        std::thread::scope(|scope| {
            for number in 0..16 {
                scope.spawn(move || start(number));
            }
        });
    }
}
