//! Resolves a volume's `subPath` to an fd.
//!
//! Every step uses `RESOLVE_BENEATH`, so symlinks cannot escape the volume even if a container
//! swaps them concurrently.

use std::{
    collections::VecDeque,
    fs::File,
    io,
    os::fd::OwnedFd,
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{Mode, OFlags, ResolveFlags, fchmod, mkdirat},
    io::Errno,
};

use crate::safe_path;

/// Maximum absolute symlinks followed in one `subPath`.
const MAX_ABSOLUTE_LINKS: usize = 8;

/// Opens `path` in `volume` with `O_PATH`, creating missing components as directories with the
/// volume's mode.
///
/// # Errors
///
/// Fails if `path` is absolute, contains `..`, escapes the volume or cannot be created.
pub fn open(volume: &Path, path: &str) -> io::Result<OwnedFd> {
    let root = File::open(volume)?;
    let mode = {
        use std::os::unix::fs::PermissionsExt;
        Mode::from_bits_truncate(root.metadata()?.permissions().mode() & 0o7777)
    };
    let mut names = VecDeque::new();
    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) => names.push_back(name.to_owned()),
            Component::CurDir => {}
            _ => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "subPath must be relative and must not contain '..'",
                ));
            }
        }
    }
    let mut current = PathBuf::from(".");
    let mut handle = open_beneath(&root, &current, OFlags::PATH)?;
    let mut links = 0..MAX_ABSOLUTE_LINKS;
    while let Some(name) = names.pop_front() {
        current.push(&name);
        handle = match open_beneath(&root, &current, OFlags::PATH) {
            Ok(opened) => opened,
            Err(Errno::NOENT) => {
                match mkdirat(&handle, name.as_os_str(), mode) {
                    Ok(()) => {
                        // Override the umask, without following a symlink swapped in since.
                        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
                        fchmod(open_beneath(&root, &current, flags)?, mode)?;
                    }
                    Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
                open_beneath(&root, &current, OFlags::PATH)?
            }
            // An absolute symlink may still point into the volume. If so, restart from its root.
            Err(Errno::XDEV) => {
                let target = links.next().and_then(|_| safe_path::read_link(&handle, &name).ok());
                let Some(relative) =
                    target.and_then(|target| strip_volume_prefix(volume, Path::new(&target)))
                else {
                    return Err(io::Error::new(
                        io::ErrorKind::PermissionDenied,
                        "subPath escapes its volume",
                    ));
                };
                relative.iter().rev().for_each(|name| names.push_front(name.to_owned()));
                current = PathBuf::from(".");
                open_beneath(&root, &current, OFlags::PATH)?
            }
            Err(error) => return Err(error.into()),
        };
    }
    Ok(handle)
}

/// Strips the volume's prefix lexically, without accessing `target`.
fn strip_volume_prefix(volume: &Path, target: &Path) -> Option<PathBuf> {
    target
        .strip_prefix(volume)
        .ok()
        .or_else(|| target.strip_prefix(volume.canonicalize().ok()?).ok())
        .map(Path::to_owned)
}

fn open_beneath(root: &File, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    safe_path::resolve(root, path, flags, ResolveFlags::BENEATH)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{
        fs,
        os::{
            fd::AsRawFd,
            unix::fs::{PermissionsExt, symlink},
        },
    };

    use super::*;

    fn fd_path(fd: &OwnedFd) -> PathBuf {
        fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd())).unwrap()
    }

    #[test]
    fn stays_in_the_volume() {
        let outside = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(volume.path()).unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o777)).unwrap();
        fs::create_dir(root.join("real")).unwrap();
        fs::write(root.join("real/file"), "x").unwrap();
        symlink("real", root.join("inner")).unwrap();
        symlink("../..", root.join("real/up")).unwrap();
        symlink(outside.path(), root.join("absolute")).unwrap();
        symlink("/proc/self/root", root.join("magic")).unwrap();
        symlink(root.join("real"), root.join("current")).unwrap();
        symlink("nowhere", root.join("dangling")).unwrap();
        // (subPath, resolved path)
        let cases = [
            ("real", Some("real")),
            ("./real/file", Some("real/file")),
            ("inner/file", Some("real/file")),
            ("inner/made/deep", Some("real/made/deep")),
            ("new", Some("new")),
            ("current/file", Some("real/file")),
            ("current/made/too", Some("real/made/too")),
            ("current/up", None),
            ("real/up", None),
            ("absolute", None),
            ("absolute/made", None),
            ("magic/etc", None),
            ("dangling/x", None),
            ("../x", None),
            ("/etc", None),
            ("real/file/x", None),
        ];
        for (path, expected) in cases {
            let result = open(&root, path);
            assert_eq!(
                result.as_ref().ok().map(fd_path),
                expected.map(|expected| root.join(expected)),
                "{path}: {result:?}"
            );
        }
        assert_eq!(fs::metadata(root.join("new")).unwrap().permissions().mode() & 0o7777, 0o777);
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
