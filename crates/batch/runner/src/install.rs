//! Makes the current executable runnable in any image, by copying it with its loader and libraries.
//!
//! Unlike the originals, the copies are readable by every user, are not replaced by an upgrade and
//! are never executed on the host.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use piecework_runtime::host::process::boot_id;
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::{COMMAND, DIRECTORY, add_path, sys};

/// The name under which the copies are mounted in [`DIRECTORY`].
pub const PROGRAM_DIRECTORY: &str = "bin";
const EXECUTABLE: &str = "piecework";

/// Fills `directory`, and returns the command that starts the runner in a container. Runners that
/// were started from earlier copies are not affected.
///
/// All directories with the same `cache` share one copy of the executable.
pub fn install(directory: &Path, cache: Option<&Path>) -> io::Result<Vec<String>> {
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    if is_noexec(directory) {
        return Err(io::Error::other("its filesystem is mounted noexec; use another --data-dir"));
    }
    for object in sys::list_shared_objects() {
        let name = object.path.file_name().unwrap_or_default();
        match copy_file(&object.path, &directory.join(name)) {
            // A plugin that was loaded at run time may have been uninstalled since.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !object.is_loader => {}
            result => result?,
        }
    }
    let source = Path::new("/proc/self/exe");
    match cache.filter(|_| !boot_id().is_empty()) {
        Some(cache) => link_or_copy(source, &directory.join(EXECUTABLE), cache)?,
        None => copy_file(source, &directory.join(EXECUTABLE))?,
    }
    Ok(build_command(COMMAND))
}

/// Returns the command that starts the copy in a container, with `argument`.
pub fn build_command(argument: &str) -> Vec<String> {
    let mounted = format!("{DIRECTORY}/{PROGRAM_DIRECTORY}");
    let mut command = Vec::new();
    if let Some(loader) = sys::list_shared_objects().into_iter().find(|object| object.is_loader) {
        let name = loader.path.file_name().unwrap_or_default().display();
        // The option takes the place of the container's `LD_LIBRARY_PATH`.
        command = vec![format!("{mounted}/{name}"), "--library-path".into(), mounted.clone()];
    }
    command.extend([format!("{mounted}/{EXECUTABLE}"), argument.into()]);
    command
}

/// Returns whether `directory` is on a mount from which the copies could not be executed.
pub fn is_noexec(directory: &Path) -> bool {
    statvfs(directory).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::NOEXEC))
}

/// Makes `target` a hard link to the cached copy of `source`, or else a new copy that replaces the
/// cached one. A server of another build keeps its own link, so no lock is needed.
fn link_or_copy(source: &Path, target: &Path, cache: &Path) -> io::Result<()> {
    let file = fs::metadata(source)?;
    let build = format!(
        "{}-{}-{}-{}.{}",
        file.dev(),
        file.ino(),
        file.len(),
        file.mtime(),
        file.mtime_nsec()
    );
    // A copy is not synced, so it can be trusted only until the next boot.
    let cached = cache.join(format!("{}-{build}", boot_id()));
    let is_whole = fs::metadata(&cached).is_ok_and(|copy| copy.len() == file.len());
    if !is_whole || fs::hard_link(&cached, target).is_err() {
        let _ = fs::remove_dir_all(cache);
        copy_file(source, target)?;
        // If this fails, the next server makes another copy.
        let _ = fs::create_dir_all(cache).and_then(|()| fs::hard_link(target, &cached));
    }
    Ok(())
}

fn copy_file(source: &Path, target: &Path) -> io::Result<()> {
    let mut original = File::open(source).map_err(add_path(source))?;
    let temporary = target.with_file_name("incomplete");
    let mut copy = File::create(&temporary)?;
    // A partial copy would keep the disk full.
    io::copy(&mut original, &mut copy).inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    copy.set_permissions(Permissions::from_mode(0o755))?;
    fs::rename(temporary, target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_share_one_copy_until_the_executable_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let install = |name: &str| {
            link_or_copy(&path("original"), &path(name), &path("cache")).unwrap();
            fs::metadata(path(name)).unwrap().ino()
        };
        fs::write(path("original"), "old").unwrap();
        let first = install("first");
        assert_ne!(first, fs::metadata(path("original")).unwrap().ino());
        assert_eq!(install("second"), first);

        fs::write(path("original"), "newer").unwrap();
        install("third");
        let contents = ["first", "third"].map(|name| fs::read_to_string(path(name)).unwrap());
        assert_eq!(contents, ["old", "newer"]);
        assert_eq!(fs::read_dir(path("cache")).unwrap().count(), 1);

        // This truncates the cached copy too.
        fs::write(path("third"), "").unwrap();
        install("fourth");
        assert_eq!(fs::read_to_string(path("fourth")).unwrap(), "newer");
    }
}
