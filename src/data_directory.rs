//! Where a server keeps its state, and the one-line errors when it cannot.
//!
//! In: the `--data-dir` option and the environment. Out: an existing directory of mode 0700. Never: opens what is inside;
//! takes `/tmp` from everybody else.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};

/// The bit in the mode of `/tmp` and its like.
const STICKY: u32 = 0o1000;
/// What may be there before the first start: of the filesystem, of a restoration, seccomp profiles.
const PREPARED: [&str; 3] = ["lost+found", "volumes", "node"];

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
    piecework_private_file::make_directory(&path).with_context(advice)?;
    let path = path.canonicalize().with_context(advice)?;
    check_writable(&path).with_context(advice)?;
    Ok(path)
}

/// Why a directory that exists is not to be taken.
fn objection(path: &Path) -> Option<String> {
    let mode = fs::metadata(path).ok()?.mode();
    let own = ["store", "pki", "images", "node"].iter().find_map(|name| fs::metadata(path.join(name)).ok().filter(|_| is_own(path)));
    if let Some(own) = own {
        // Files of root would lock its user out, and root does not see the user's containers.
        let owner = own.uid();
        return (owner != nix::unistd::geteuid().as_raw())
            .then(|| format!("it is that of user {owner}: be that user, or name another --data-dir"));
    }
    let is_foreign = |entry: fs::DirEntry| entry.path().is_dir() && !PREPARED.iter().any(|name| entry.file_name() == *name);
    let is_shared = mode & STICKY != 0 || (mode & 0o077 != 0 && fs::read_dir(path).ok()?.flatten().any(is_foreign));
    is_shared.then(|| "others use it, and would be locked out: name a new directory in it with --data-dir, or `chmod 700` it if it is piecework's alone".to_owned())
}

fn is_own(path: &Path) -> bool {
    ["instance", "store/store.lock", "pki/pki", "images/content.lock"].iter().any(|name| path.join(name).exists())
}

fn check_writable(path: &Path) -> std::io::Result<()> {
    let probe = path.join(format!(".probe-{}", std::process::id()));
    fs::write(&probe, b"")?;
    fs::remove_file(&probe)
}

/// Who uses this directory, in all its lives: no other directory has the same text.
pub fn identity(state: &Path) -> anyhow::Result<String> {
    let path = state.join("instance");
    match fs::read_to_string(&path) {
        Ok(known) if !known.is_empty() => Ok(known),
        _ => {
            let new = crate::house::process_identity();
            piecework_private_file::write(&path, &new).with_context(|| format!("write {}", path.display()))?;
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
    fn a_directory_of_others_stays_as_it_is() {
        // (mode, what is in it, whether it is taken)
        let rows = [
            (0o1777, "", false),
            (0o755, "lib", false),
            (0o755, "images", false),
            (0o755, "volumes", true),
            (0o755, "pki/pki", true),
            (0o700, "lib", true),
        ];
        for (mode, inside, taken) in rows {
            let directory = tempfile::tempdir().unwrap();
            fs::create_dir_all(directory.path().join(inside)).unwrap();
            fs::set_permissions(directory.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(prepare(Some(directory.path().to_owned())).is_ok(), taken, "{mode:o} {inside}");
            assert_eq!(fs::metadata(directory.path()).unwrap().mode() & 0o7777, if taken { 0o700 } else { mode });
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
