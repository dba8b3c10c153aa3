//! Makes the current executable runnable in any image, by copying it with its loader and libraries.
//!
//! Unlike the originals, the copies are readable by every user, are not replaced by an upgrade and
//! are never executed on the host.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::{COMMAND, DIRECTORY, add_path, sys};

/// The name under which the copies are mounted in [`DIRECTORY`].
pub const PROGRAM_DIRECTORY: &str = "bin";
const EXECUTABLE: &str = "piecework";

/// Fills `directory`, and returns the command that starts the runner in a container. Runners that
/// were started from earlier copies are not affected.
pub fn install(directory: &Path) -> io::Result<Vec<String>> {
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    if statvfs(directory)?.f_flag.contains(StatVfsMountFlags::NOEXEC) {
        return Err(io::Error::other("its filesystem is mounted noexec; use another --data-dir"));
    }
    let mounted = format!("{DIRECTORY}/{PROGRAM_DIRECTORY}");
    let mut command = Vec::new();
    for object in sys::list_shared_objects() {
        let name = object.path.file_name().unwrap_or_default();
        match copy_file(&object.path, &directory.join(name)) {
            // A plugin that was loaded at run time may have been uninstalled since.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !object.is_loader => {}
            result => result?,
        }
        if object.is_loader {
            // The option takes the place of the container's `LD_LIBRARY_PATH`.
            let loader = format!("{mounted}/{}", name.display());
            command = vec![loader, "--library-path".into(), mounted.clone()];
        }
    }
    copy_file(Path::new("/proc/self/exe"), &directory.join(EXECUTABLE))?;
    command.extend([format!("{mounted}/{EXECUTABLE}"), COMMAND.into()]);
    Ok(command)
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
