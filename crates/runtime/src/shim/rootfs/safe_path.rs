//! Reading and making things below a directory whose content is not trusted.
//!
//! In: a root directory and a path inside. Out: files and directories that are certainly inside.
//! Never: leaves the root through a link or `..` (the kernel resolves as if the root were `/`), nor through one of the kernel's own links:
//! `/proc/self/fd/7` and `/proc/1/root` lead wherever a process has something open, whatever the root is.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Component, Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, readlinkat},
    sys::{
        stat::{Mode, SFlag, fchmod, fstat, major, minor, mkdirat},
        statfs::{PROC_SUPER_MAGIC, SYSFS_MAGIC, fstatfs},
    },
};
use rustix::fs::{OFlags, ResolveFlags, openat2};

/// Tries at a path that is followed while something is mounted or renamed: the kernel says EAGAIN then.
const TRIES: usize = 4096;
/// Links that are followed before a path counts as a loop, as in the kernel.
pub const MAX_LINKS: usize = 40;

fn open(root: &File, path: &Path, flags: OFlag) -> Result<OwnedFd, Errno> {
    resolve(root, path, flags, ResolveFlags::IN_ROOT)
}

/// `way`: what becomes of a path that leads out. With RESOLVE_IN_ROOT it goes on in `root`, with RESOLVE_BENEATH it is an error (EXDEV).
pub fn resolve(root: &File, path: &Path, flags: OFlag, way: ResolveFlags) -> Result<OwnedFd, Errno> {
    let flags = OFlags::from_bits_retain(flags.bits() as u32) | OFlags::CLOEXEC;
    // openat2(2) rejects a mode unless it may create the file.
    let mode = if flags.contains(OFlags::CREATE) { 0o644 } else { 0 };
    for _ in 0..TRIES {
        match openat2(root, path, flags, rustix::fs::Mode::from_raw_mode(mode), way | ResolveFlags::NO_MAGICLINKS) {
            Err(rustix::io::Errno::AGAIN) => {}
            result => return result.map_err(|error| Errno::from_raw(error.raw_os_error())),
        }
    }
    Err(Errno::EAGAIN)
}

/// What is there, as a place only.
pub fn find(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    Ok(open(&File::open(root)?, path, OFlag::O_PATH)?)
}

/// Makes a directory below the process's own root its working directory.
pub fn enter(path: &Path) -> io::Result<()> {
    let directory = open(&File::open("/")?, path, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
    nix::unistd::fchdir(directory.as_raw_fd())?;
    // Nothing is known that would get here. Whoever did would have the machine's files.
    // Unlike libc, rustix returns the "(unreachable)" prefix of a directory outside the root.
    if rustix::process::getcwd(Vec::new())?.as_bytes().starts_with(b"/") {
        Ok(())
    } else {
        Err(io::Error::other("it is outside of the container"))
    }
}

/// Opens a device node below the process's own root, without waiting for anything. An error if something else has taken its place: `number`
/// is major and minor.
pub fn open_device(path: &str, number: (u64, u64), flags: OFlag) -> io::Result<OwnedFd> {
    let device = open(&File::open("/")?, Path::new(path), flags | OFlag::O_NOCTTY | OFlag::O_NONBLOCK)?;
    let status = fstat(device.as_raw_fd())?;
    let kind = SFlag::from_bits_truncate(status.st_mode) & SFlag::S_IFMT;
    if kind == SFlag::S_IFCHR && (major(status.st_rdev), minor(status.st_rdev)) == number {
        Ok(device)
    } else {
        Err(io::Error::other(format!("the container's {path} is another file")))
    }
}

/// The text of a regular file, at most `limit` bytes; `None` if there is none.
pub fn read_text(root: &Path, path: &str, limit: u64) -> io::Result<Option<String>> {
    use std::io::Read;
    let root = File::open(root)?;
    // First as a place only: to open a device in place of the file can do something.
    let place = match open(&root, Path::new(path), OFlag::O_PATH) {
        Ok(fd) => File::from(fd),
        Err(Errno::ENOENT | Errno::ENOTDIR) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // The kernel's files are none of the image: to read `/proc/kmsg` takes the machine's messages away.
    if !place.metadata()?.is_file() || matches!(fstatfs(&place)?.filesystem_type(), PROC_SUPER_MAGIC | SYSFS_MAGIC) {
        return Ok(None);
    }
    // Non-blocking: a named pipe that has taken its place must not hold up the start.
    let file = File::from(open(&root, Path::new(path), OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY)?);
    if !file.metadata()?.is_file() {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Makes an empty file; one that is there stays as it is.
pub fn make_file(root: &Path, path: &Path) -> io::Result<()> {
    open(&File::open(root)?, path, OFlag::O_CREAT | OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY)?;
    Ok(())
}

/// Makes a directory with its parents, as `mkdir -p` would inside, and also where a link on the way leads nowhere yet.
pub fn make_directories(root: &Path, path: &Path) -> io::Result<()> {
    make_below(&File::open(root)?, path, &mut 0)
}

/// `links`: how many were followed.
fn make_below(root: &File, path: &Path, links: &mut usize) -> io::Result<()> {
    let mut parent = open(root, Path::new("/"), OFlag::O_PATH | OFlag::O_DIRECTORY)?;
    let mut so_far = PathBuf::from("/");
    for part in path.components() {
        let name = match part {
            Component::Normal(name) => name,
            Component::ParentDir => OsStr::new(".."),
            _ => continue,
        };
        so_far.push(name);
        parent = match open(root, &so_far, OFlag::O_PATH | OFlag::O_DIRECTORY) {
            Ok(fd) => fd,
            Err(Errno::ENOENT) => {
                let mode = Mode::from_bits_truncate(0o755);
                let made = match mkdirat(Some(parent.as_raw_fd()), name, mode) {
                    Ok(()) => true,
                    Err(Errno::EEXIST) => false,
                    Err(error) => return Err(error.into()),
                };
                if !made && let Ok(target) = readlinkat(Some(parent.as_raw_fd()), name) {
                    *links += 1;
                    if *links > MAX_LINKS {
                        return Err(Errno::ELOOP.into());
                    }
                    make_below(root, &so_far.with_file_name(target), links)?;
                }
                let directory = open(root, &so_far, OFlag::O_RDONLY | OFlag::O_DIRECTORY)?;
                if made {
                    // Whatever the umask is.
                    fchmod(directory.as_raw_fd(), mode)?;
                }
                directory
            }
            Err(error) => return Err(error.into()),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn links_do_not_lead_out() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("passwd"), "secret").unwrap();
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("real")).unwrap();
        fs::write(root.path().join("real/passwd"), "inside").unwrap();
        symlink(outside.path(), root.path().join("etc")).unwrap();
        symlink("/real", root.path().join("absolute")).unwrap();
        symlink("../../../real", root.path().join("upwards")).unwrap();
        let read = |path: &str| read_text(root.path(), path, 100).unwrap();
        assert_eq!(read("/etc/passwd"), None);
        assert_eq!(read("/absolute/passwd").as_deref(), Some("inside"));
        assert_eq!(read("/upwards/passwd").as_deref(), Some("inside"));
        assert_eq!(read("/real"), None);
        // Whoever opens a socket fails: it stands for devices, which must not be opened either.
        let _socket = std::os::unix::net::UnixListener::bind(root.path().join("real/socket")).unwrap();
        assert_eq!(read("/real/socket"), None);

        make_directories(root.path(), Path::new("/absolute/a/b")).unwrap();
        assert!(root.path().join("real/a/b").is_dir());
        make_directories(root.path(), Path::new("/etc/x")).unwrap();
        assert!(!outside.path().join("x").exists());
        assert!(make_directories(root.path(), Path::new("/real/passwd/x")).is_err());
        make_directories(root.path(), Path::new("/real/../../beside/c")).unwrap();
        assert!(root.path().join("beside/c").is_dir());

        make_file(root.path(), Path::new("/absolute/../made")).unwrap();
        make_file(root.path(), Path::new("/real/passwd")).unwrap();
        assert_eq!((read("/made").as_deref(), read("/real/passwd").as_deref()), (Some(""), Some("inside")));
        make_file(root.path(), Path::new("/etc/made")).unwrap();
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_kernels_own_links_do_not_count() {
        let outside = tempfile::tempdir().unwrap();
        let open = File::open(outside.path()).unwrap();
        let link = outside.path().join("link");
        let magic = format!("/proc/self/fd/{}", open.as_raw_fd());
        symlink(&magic, &link).unwrap();
        let rows = [
            ("/proc/self/status".to_owned(), true),
            (format!("{}/../", outside.path().display()), true),
            (magic.clone(), false),
            (format!("{magic}/.."), false),
            (link.display().to_string(), false),
            ("/proc/self/root/etc".to_owned(), false),
            ("/proc/self/cwd".to_owned(), false),
        ];
        for (path, found) in rows {
            assert_eq!(find(Path::new("/"), Path::new(&path)).is_ok(), found, "{path}");
        }
        for path in [format!("{magic}/made"), format!("{}/made", link.display())] {
            assert!(make_directories(Path::new("/"), Path::new(&path)).is_err(), "{path}");
            assert!(make_file(Path::new("/"), Path::new(&path)).is_err(), "{path}");
            assert!(!outside.path().join("made").exists(), "{path}");
        }
    }

    #[test]
    fn devices_are_what_they_are_called() {
        assert!(open_device("/dev/null", (1, 3), OFlag::O_RDONLY).is_ok());
        assert!(open_device("/dev/null", (5, 2), OFlag::O_RDONLY).is_err());
        assert!(open_device("/etc/passwd", (1, 3), OFlag::O_RDONLY).is_err());
    }

    #[test]
    fn links_that_lead_nowhere_yet_get_their_directories_inside() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("var")).unwrap();
        for (link, target) in [("var/run", "/only-inside"), ("var/log", "volatile/log"), ("var/round", "gone/../round")] {
            std::os::unix::fs::symlink(target, root.path().join(link)).unwrap();
        }
        for (path, real) in [("/var/run/secrets", "only-inside/secrets"), ("/var/log/app", "var/volatile/log/app")] {
            make_directories(root.path(), Path::new(path)).unwrap();
            assert!(root.path().join(real).is_dir(), "{path}");
        }
        assert!(make_directories(root.path(), Path::new("/var/round/a")).is_err());
    }
}
