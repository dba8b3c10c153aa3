//! The part of a volume that a container mounts (`subPath`), found without leaving the volume.
//!
//! In: the volume on the machine and a relative path below it. Out: a descriptor of that file or directory, which is what gets mounted.
//! Never: follows a link out of the volume, even one that a container swaps in meanwhile: each step is the kernel's, from a descriptor.

use std::{
    collections::VecDeque,
    fs::File,
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Component, Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, readlinkat},
    sys::stat::{Mode, fchmod, mkdirat},
};
use rustix::fs::ResolveFlags;

use super::safe_path;

/// Absolute links that are followed on the way to a subPath.
const MAX_ABSOLUTE_LINKS: usize = 8;

/// Opens `path` below `volume`, as a place only. A part that is missing is made as a directory with the volume's own mode.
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
            _ => return Err(io::Error::new(io::ErrorKind::InvalidInput, "a subPath is relative and has no '..'")),
        }
    }
    let mut so_far = PathBuf::from(".");
    let mut place = beneath(&root, &so_far, OFlag::O_PATH)?;
    let mut links = 0..MAX_ABSOLUTE_LINKS;
    while let Some(name) = names.pop_front() {
        so_far.push(&name);
        place = match beneath(&root, &so_far, OFlag::O_PATH) {
            Ok(found) => found,
            Err(Errno::ENOENT) => {
                match mkdirat(Some(place.as_raw_fd()), name.as_os_str(), mode) {
                    Ok(()) => {
                        // The umask must not narrow it, and the descriptor is certainly what was made.
                        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
                        fchmod(beneath(&root, &so_far, flags)?.as_raw_fd(), mode)?;
                    }
                    Err(Errno::EEXIST) => {}
                    Err(error) => return Err(error.into()),
                }
                beneath(&root, &so_far, OFlag::O_PATH)?
            }
            // An absolute link may still name a place in the volume. The way there begins anew.
            Err(Errno::EXDEV) => {
                let target = links.next().and_then(|_| readlinkat(Some(place.as_raw_fd()), name.as_os_str()).ok());
                let Some(inside) = target.and_then(|target| relative_to(volume, Path::new(&target))) else {
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, "subPath leads out of its volume"));
                };
                inside.iter().rev().for_each(|name| names.push_front(name.to_owned()));
                so_far = PathBuf::from(".");
                beneath(&root, &so_far, OFlag::O_PATH)?
            }
            Err(error) => return Err(error.into()),
        };
    }
    Ok(place)
}

/// By its text alone: nothing outside of the volume is looked at.
fn relative_to(volume: &Path, target: &Path) -> Option<PathBuf> {
    target.strip_prefix(volume).ok().or_else(|| target.strip_prefix(volume.canonicalize().ok()?).ok()).map(Path::to_owned)
}

fn beneath(root: &File, path: &Path, flags: OFlag) -> Result<OwnedFd, Errno> {
    safe_path::resolve(root, path, flags, ResolveFlags::BENEATH)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{
        fs,
        os::unix::fs::{PermissionsExt, symlink},
    };

    use super::*;

    fn place(fd: &OwnedFd) -> PathBuf {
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
        // subPath, what is mounted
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
        for (path, wanted) in cases {
            let got = open(&root, path);
            assert_eq!(got.as_ref().ok().map(place), wanted.map(|wanted| root.join(wanted)), "{path}: {got:?}");
        }
        assert_eq!(fs::metadata(root.join("new")).unwrap().permissions().mode() & 0o7777, 0o777);
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
