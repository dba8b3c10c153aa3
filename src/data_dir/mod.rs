//! Where a server keeps its state, and the one-line errors when it cannot.
//!
//! In: the `--data-dir` option and the environment. Out: an existing directory of mode 0700. Never: opens what is inside;
//! takes `/tmp` from everybody else.

pub mod ephemeral;

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};

/// Directories that all users and services of a machine need.
const SHARED: [&str; 14] =
    ["/", "/dev/shm", "/etc", "/home", "/opt", "/run", "/srv", "/tmp", "/usr", "/usr/local", "/var", "/var/cache", "/var/lib", "/var/tmp"];

/// `/var/lib/piecework` as root, else `$XDG_DATA_HOME/piecework` (or `~/.local/share/piecework`).
pub fn default_path() -> anyhow::Result<PathBuf> {
    if is_root() {
        return Ok(PathBuf::from("/var/lib/piecework"));
    }
    let data_home = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/share"));
    match data_home.or(home) {
        Some(base) => Ok(base.join("piecework")),
        None => bail!("neither XDG_DATA_HOME nor HOME is set: name a directory with --data-dir"),
    }
}

pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Makes the directory (0700) if it is missing and checks that it can be written. An existing one is narrowed to 0700, unless it is
/// plainly somebody else's.
pub fn prepare(path: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let path = match path {
        Some(path) => path,
        None => default_path()?,
    };
    let advice = || format!("cannot use data directory {}: name a writable one with --data-dir", path.display());
    if let Some(why) = objection(&path) {
        bail!("cannot use data directory {}: {why}", path.display());
    }
    piecework_fs::private::make_directory(&path).with_context(advice)?;
    let path = path.canonicalize().with_context(advice)?;
    check_writable(&path).with_context(advice)?;
    Ok(path)
}

/// Why a directory that exists is not to be taken.
fn objection(path: &Path) -> Option<String> {
    let path = path.canonicalize().ok()?;
    if SHARED.iter().any(|shared| path == Path::new(shared)) {
        return Some("others use it, and would be locked out: name a new directory in it with --data-dir".to_owned());
    }
    // Files of root would lock its user out, and root does not see the user's containers.
    let owner = ["instance", "images/content.lock"].iter().find_map(|own| fs::metadata(path.join(own)).ok())?.uid();
    (owner != nix::unistd::geteuid().as_raw()).then(|| format!("it is that of user {owner}: be that user, or name another --data-dir"))
}

fn check_writable(path: &Path) -> std::io::Result<()> {
    let probe = path.join(format!(".probe-{}", std::process::id()));
    fs::write(&probe, b"")?;
    fs::remove_file(&probe)
}

/// Who uses this directory, in all its lives: no other directory has the same text.
pub fn identity(state: &Path) -> anyhow::Result<String> {
    let path = state.join("instance");
    match piecework_fs::private::read(&path).with_context(|| format!("read {}", path.display()))? {
        Some(known) if !known.is_empty() => Ok(known),
        _ => {
            let new = crate::host::process_identity();
            piecework_fs::private::write(&path, &new).with_context(|| format!("write {}", path.display()))?;
            Ok(new)
        }
    }
}

/// Where the image of this machine's root filesystem is mounted.
pub fn host_image(state: &Path) -> PathBuf {
    state.join("host-image")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_new_directory_is_private_and_an_old_one_is_narrowed() {
        let parent = tempfile::tempdir().unwrap();
        let fresh = prepare(Some(parent.path().join("a/b"))).unwrap();
        assert_eq!(fs::metadata(&fresh).unwrap().permissions().mode() & 0o777, 0o700);
        fs::set_permissions(&fresh, fs::Permissions::from_mode(0o755)).unwrap();
        prepare(Some(fresh.clone())).unwrap();
        assert_eq!(fs::metadata(&fresh).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn directories_of_others_are_refused() {
        for path in ["/", "/tmp/", "/var/lib/.."] {
            assert!(objection(Path::new(path)).is_some_and(|why| why.contains("others use it")), "{path}");
        }
        let directory = tempfile::tempdir().unwrap();
        identity(directory.path()).unwrap();
        assert_eq!(objection(directory.path()), None);
        if is_root() {
            std::os::unix::fs::chown(directory.path().join("instance"), Some(1234), None).unwrap();
            assert!(objection(directory.path()).is_some_and(|why| why.contains("user 1234")));
        }
    }

    #[test]
    fn a_file_in_the_way_is_one_line_that_says_what_to_do() {
        let parent = tempfile::tempdir().unwrap();
        let file = parent.path().join("file");
        fs::write(&file, "x").unwrap();
        let error = format!("{:#}", prepare(Some(file)).unwrap_err());
        assert!(error.contains("--data-dir") && !error.contains('\n'), "{error}");
    }
}
