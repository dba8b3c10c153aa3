//! Locates the files that remember each directory's last upload, and removes old ones.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, Metadata},
    io,
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

use piecework_content::Digest;

use crate::command::caller::Caller;

const MAX_AGE_SECONDS: i64 = 30 * 24 * 3600;

/// Returns the cache file of `directory`, and creates its parents. Returns `None` if one of them
/// belongs to another user, as it can under sudo. That user must not decide what is uploaded.
pub(super) fn prepare(directory: &Path, caller: &Caller) -> Option<PathBuf> {
    let read = |name: &str| {
        caller.variables.get(OsStr::new(name)).map(PathBuf::from).filter(|p| p.is_absolute())
    };
    let is_own = |found: &Metadata| found.uid() == rustix::process::geteuid().as_raw();
    let mut path = read("XDG_CACHE_HOME").or_else(|| Some(read("HOME")?.join(".cache")))?;
    path.ancestors().find_map(|path| path.metadata().ok()).filter(is_own)?;
    for name in ["piecework", "uploads"] {
        path.push(name);
        DirBuilder::new().recursive(true).mode(0o700).create(&path).ok()?;
        path.symlink_metadata().ok().filter(is_own)?;
    }
    Some(path.join(Digest::of(directory.as_os_str().as_bytes()).hex()))
}

/// Removes the cache files that were written long before `latest`.
pub(super) fn prune(latest: &Path) -> io::Result<()> {
    let oldest = latest.metadata()?.mtime() - MAX_AGE_SECONDS;
    for entry in fs::read_dir(latest.with_file_name(""))?.flatten() {
        let is_cache = format!("sha256:{}", entry.file_name().display()).parse::<Digest>().is_ok();
        if is_cache && entry.metadata()?.mtime() < oldest {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn removes_the_caches_of_directories_that_are_no_longer_uploaded() {
        let home = tempfile::tempdir().unwrap();
        let variables = [("HOME".into(), home.path().into())].into();
        let caller = Caller { variables, ..Caller::default() };
        let now = home.path().metadata().unwrap().modified().unwrap();
        let paths = [("/a", 0), ("/b", 29), ("/c", 31)].map(|(directory, days)| {
            let path = prepare(Path::new(directory), &caller).unwrap();
            let time = now - Duration::from_secs(days * 24 * 3600);
            fs::File::create(&path).unwrap().set_modified(time).unwrap();
            path
        });
        prune(&paths[0]).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [true, true, false]);
    }
}
