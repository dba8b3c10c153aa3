//! Locates, creates and validates the data directory.
//!
//! The directory gets mode 0700, and piecework deletes files in it. One that is neither empty nor
//! its own is therefore rejected.

pub mod claims;
pub mod ephemeral;
pub mod live_run;
pub mod local;
mod recovery;
pub mod reserve;
pub mod sweep_lock;

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};

use crate::config::{self, Environment};

/// Other users need these even while they are empty.
const TEMPORARY_DIRS: [&str; 3] = ["/dev/shm", "/tmp", "/var/tmp"];

/// Returns the directory for a command without `--data-dir`: the configured one, or else the
/// standard one.
///
/// # Errors
///
/// See [`find_configured_path`] and [`standard_path`].
pub fn default_path() -> anyhow::Result<PathBuf> {
    find_configured_path()?.map_or_else(standard_path, Ok)
}

/// Returns the directory that `PIECEWORK_DATA_DIR` or the server's configuration file sets. On a
/// host without a server, the agent's file counts too.
pub fn find_configured_path() -> anyhow::Result<Option<PathBuf>> {
    let environment = Environment::capture();
    let has_server = || standard_path().is_ok_and(|path| path.join("kubeconfig").exists());
    match config::find_data_dir("server", &environment)? {
        None if !has_server() => config::find_data_dir("agent", &environment),
        directory => Ok(directory),
    }
}

/// Returns `/var/lib/piecework` for root, and otherwise `$XDG_DATA_HOME/piecework` or
/// `~/.local/share/piecework`.
///
/// # Errors
///
/// Fails for a non-root user if neither `XDG_DATA_HOME` nor `HOME` is set.
pub fn standard_path() -> anyhow::Result<PathBuf> {
    if is_root() {
        return Ok(PathBuf::from("/var/lib/piecework"));
    }
    let data_home =
        std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/share"));
    match data_home.or(home) {
        Some(base) => Ok(base.join("piecework")),
        None => bail!("neither XDG_DATA_HOME nor HOME is set; specify a directory with --data-dir"),
    }
}

/// Returns whether the effective user is root.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Creates the directory if needed, restricts it to mode 0700 and returns its canonical path.
///
/// # Errors
///
/// Fails if the directory has other files, belongs to another user or is not writable.
pub fn prepare(path: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let path = path.map_or_else(default_path, Ok)?;
    let hint = || {
        format!(
            "cannot use data directory {}: specify a writable one with --data-dir",
            path.display()
        )
    };
    reject(&path, find_rejection_reason(&path))?;
    piecework_fs::private::make_directory(&path).with_context(hint)?;
    piecework_fs::mark_data_directory(&path).with_context(hint)?;
    let path = path.canonicalize().with_context(hint)?;
    tempfile::tempfile_in(&path).with_context(hint)?;
    Ok(path)
}

/// Returns why an existing directory must not be used, if there is a reason.
pub(crate) fn find_rejection_reason(path: &Path) -> Option<String> {
    // Files created by root would lock out the owner, and root cannot see the owner's rootless
    // containers.
    describe_other_use(path).or_else(|| list_other_owners(path).next().map(describe_owner))
}

fn describe_other_use(path: &Path) -> Option<String> {
    let canonical = path.canonicalize().unwrap_or_default();
    let reason = match piecework_fs::find_foreign_entry(path) {
        _ if TEMPORARY_DIRS.iter().any(|shared| canonical == Path::new(shared)) => {
            "it is shared with other users".to_owned()
        }
        Ok(entry) => format!("it is neither empty nor piecework's (it contains {:?})", entry?),
        // A lack of permission must not look like an empty directory.
        Err(error) => format!("it cannot be read ({error})"),
    };
    Some(format!("{reason}; pass a new or empty directory for piecework's state with --data-dir"))
}

fn reject(path: &Path, reason: Option<String>) -> anyhow::Result<()> {
    reason.map_or(Ok(()), |reason| bail!("cannot use data directory {}: {reason}", path.display()))
}

/// Checks that a directory is piecework's, empty or missing, without changing it.
///
/// # Errors
///
/// Fails if it has other files.
pub fn check_contents(path: &Path) -> anyhow::Result<()> {
    reject(path, describe_other_use(path))
}

/// Checks that a client can trust the directory, whose kubeconfig and records can name programs.
///
/// # Errors
///
/// Fails like [`check_contents`], or if it belongs to a user other than the caller and root.
pub fn check(path: &Path) -> anyhow::Result<()> {
    reject(path, list_other_owners(path).find(|owner| *owner != 0).map(describe_owner))?;
    check_contents(path)
}

fn list_other_owners(path: &Path) -> impl Iterator<Item = u32> {
    ["instance", "images/content.lock", "history", "kubeconfig", "store"]
        .into_iter()
        .filter_map(|file| Some(path.join(file).symlink_metadata().ok()?.uid()))
        .filter(|owner| *owner != nix::unistd::geteuid().as_raw())
}

fn describe_owner(uid: u32) -> String {
    format!("it belongs to user {uid}; run as that user or pass a different --data-dir")
}

/// Returns the directory's unique, persistent ID, generating it on first use.
pub fn load_or_create_id(state_dir: &Path) -> anyhow::Result<String> {
    let path = state_dir.join("instance");
    match piecework_fs::private::read(&path)
        .with_context(|| format!("failed to read {}", path.display()))?
    {
        Some(existing) if !existing.trim().is_empty() => Ok(existing.trim().to_owned()),
        _ => {
            let new = crate::host::generate_process_identity();
            piecework_fs::private::write(&path, &new)
                .with_context(|| format!("failed to write {}", path.display()))?;
            Ok(new)
        }
    }
}

/// Returns the mount point of the host image.
pub fn host_image_path(state_dir: &Path) -> PathBuf {
    state_dir.join("host-image")
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn restricts_directory_to_owner() {
        let parent = tempfile::tempdir().unwrap();
        let fresh = prepare(Some(parent.path().join("a/b"))).unwrap();
        assert_eq!(fs::metadata(&fresh).unwrap().permissions().mode() & 0o777, 0o700);
        fs::set_permissions(&fresh, fs::Permissions::from_mode(0o755)).unwrap();
        prepare(Some(fresh.clone())).unwrap();
        assert_eq!(fs::metadata(&fresh).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn rejects_shared_and_foreign_directories() {
        for path in ["/", "/tmp/", "/dev/shm", "/var/lib/.."] {
            assert!(find_rejection_reason(Path::new(path)).is_some(), "{path}");
        }
        let directory = tempfile::tempdir().unwrap();
        prepare(Some(directory.path().into())).unwrap();
        load_or_create_id(directory.path()).unwrap();
        assert_eq!(find_rejection_reason(directory.path()), None);
        if is_root() {
            std::os::unix::fs::chown(directory.path().join("instance"), Some(1234), None).unwrap();
            assert!(
                find_rejection_reason(directory.path())
                    .is_some_and(|reason| reason.contains("user 1234"))
            );
        }
    }

    #[test]
    fn unusable_path_gives_one_line_hint() {
        let parent = tempfile::tempdir().unwrap();
        let file = parent.path().join("file");
        fs::write(&file, "x").unwrap();
        let error = format!("{:#}", prepare(Some(file)).unwrap_err());
        assert!(error.contains("--data-dir") && !error.contains('\n'), "{error}");
    }
}
