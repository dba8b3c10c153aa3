//! File operations confined to an untrusted directory tree, using openat2(2).
//!
//! Symlinks and `..` resolve as if the tree's root were `/`. Magic links such as `/proc/self/fd/7`
//! and `/proc/1/root` are rejected, because they can point anywhere.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::{fd::OwnedFd, unix::ffi::OsStringExt},
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{
        FileType, FsWord, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, fchmod, fstat, fstatfs,
        major, minor, mkdirat, openat2, readlinkat,
    },
    io::Errno,
};

/// `openat2` fails with `EAGAIN` if it races with a mount or rename.
const MAX_ATTEMPTS: usize = 4096;
/// The symlink limit before `ELOOP`, same as the kernel's.
pub const MAX_LINKS: usize = 40;
const SYSFS_MAGIC: FsWord = libc::SYSFS_MAGIC as FsWord;

fn open(root: &File, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    resolve(root, path, flags, ResolveFlags::IN_ROOT)
}

/// Opens `path` relative to `root`. With `RESOLVE_IN_ROOT` as the `scope`, escapes are clamped to
/// `root`.
///
/// # Errors
///
/// Returns the `openat2` error, which is `EXDEV` for an escape under `RESOLVE_BENEATH`.
pub fn resolve(
    root: &File,
    path: &Path,
    flags: OFlags,
    scope: ResolveFlags,
) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::CLOEXEC;
    // openat2(2) rejects a mode unless it may create the file.
    let mode = if flags.contains(OFlags::CREATE) { 0o644 } else { 0 };
    for _ in 0..MAX_ATTEMPTS {
        match openat2(
            root,
            path,
            flags,
            Mode::from_raw_mode(mode),
            scope | ResolveFlags::NO_MAGICLINKS,
        ) {
            Err(Errno::AGAIN) => {}
            result => return result,
        }
    }
    Err(Errno::AGAIN)
}

/// Opens `path` with `O_PATH`.
///
/// # Errors
///
/// Fails if it does not resolve inside `root`.
pub fn open_path(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    Ok(open(&File::open(root)?, path, OFlags::PATH)?)
}

/// Returns the target of the symlink `name` in `directory`.
///
/// # Errors
///
/// Fails if it is missing or not a symlink.
pub fn read_link(directory: &OwnedFd, name: &OsStr) -> io::Result<OsString> {
    Ok(OsString::from_vec(readlinkat(directory, name, Vec::new())?.into_bytes()))
}

/// Changes the working directory.
///
/// # Errors
///
/// Fails if `path` is not an accessible directory inside the process's root.
pub fn chdir(path: &Path) -> io::Result<()> {
    let directory = open(&File::open("/")?, path, OFlags::PATH | OFlags::DIRECTORY)?;
    rustix::process::fchdir(&directory)?;
    // Defense in depth: a working directory outside the root would expose the host's files. Unlike
    // libc, rustix returns the "(unreachable)" prefix of such a directory.
    if rustix::process::getcwd(Vec::new())?.as_bytes().starts_with(b"/") {
        Ok(())
    } else {
        Err(io::Error::other("outside the container's root"))
    }
}

/// Opens a character device inside the process's root without blocking.
///
/// # Errors
///
/// Fails if it cannot be opened or its major and minor differ from `number`.
pub fn open_device(path: &str, number: (u32, u32), flags: OFlags) -> io::Result<OwnedFd> {
    let device =
        open(&File::open("/")?, Path::new(path), flags | OFlags::NOCTTY | OFlags::NONBLOCK)?;
    let status = fstat(&device)?;
    let kind = FileType::from_raw_mode(status.st_mode);
    if kind == FileType::CharacterDevice && (major(status.st_rdev), minor(status.st_rdev)) == number
    {
        Ok(device)
    } else {
        Err(io::Error::other(format!("the container's {path} is not the expected device")))
    }
}

/// Reads up to `limit` bytes. Returns `None` if `path` is missing or not a regular file.
///
/// # Errors
///
/// Fails on any other I/O error.
pub fn read_text(root: &Path, path: &str, limit: u64) -> io::Result<Option<String>> {
    use std::io::Read;
    let root = File::open(root)?;
    // Check through `O_PATH` first, because opening a device can have side effects.
    let handle = match open(&root, Path::new(path), OFlags::PATH) {
        Ok(fd) => File::from(fd),
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // Skip kernel files. Reading `/proc/kmsg`, for example, would consume the host's messages.
    if !handle.metadata()?.is_file()
        || matches!(fstatfs(&handle)?.f_type, PROC_SUPER_MAGIC | SYSFS_MAGIC)
    {
        return Ok(None);
    }
    // Non-blocking, in case the file was just replaced by a FIFO.
    let file = File::from(open(
        &root,
        Path::new(path),
        OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY,
    )?);
    if !file.metadata()?.is_file() {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Creates an empty file unless one exists.
///
/// # Errors
///
/// Fails if it cannot be created inside `root`.
pub fn create_file(root: &Path, path: &Path) -> io::Result<()> {
    open(
        &File::open(root)?,
        path,
        OFlags::CREATE | OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY,
    )?;
    Ok(())
}

/// Like `mkdir -p` inside `root`, but also creates the targets of dangling symlinks.
///
/// # Errors
///
/// Fails on a symlink loop or if a component cannot be created.
pub fn create_dir_all(root: &Path, path: &Path) -> io::Result<()> {
    create_dir_all_in(&File::open(root)?, path, &mut 0)
}

/// `links` counts the symlinks followed so far.
fn create_dir_all_in(root: &File, path: &Path, links: &mut usize) -> io::Result<()> {
    let mut parent = open(root, Path::new("/"), OFlags::PATH | OFlags::DIRECTORY)?;
    let mut current = PathBuf::from("/");
    for part in path.components() {
        let name = match part {
            Component::Normal(name) => name,
            Component::ParentDir => OsStr::new(".."),
            _ => continue,
        };
        current.push(name);
        parent = match open(root, &current, OFlags::PATH | OFlags::DIRECTORY) {
            Ok(fd) => fd,
            Err(Errno::NOENT) => {
                let mode = Mode::from_bits_truncate(0o755);
                let created = match mkdirat(&parent, name, mode) {
                    Ok(()) => true,
                    Err(Errno::EXIST) => false,
                    Err(error) => return Err(error.into()),
                };
                if !created && let Ok(target) = read_link(&parent, name) {
                    *links += 1;
                    if *links > MAX_LINKS {
                        return Err(Errno::LOOP.into());
                    }
                    create_dir_all_in(root, &current.with_file_name(target), links)?;
                }
                let directory = open(root, &current, OFlags::RDONLY | OFlags::DIRECTORY)?;
                if created {
                    // Override the umask.
                    fchmod(&directory, mode)?;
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
    use std::{
        fs,
        os::{fd::AsRawFd, unix::fs::symlink},
    };

    use super::*;

    #[test]
    fn symlinks_cannot_escape_the_root() {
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
        // Opening a socket fails, so it stands in for a device that must not be opened.
        let _socket =
            std::os::unix::net::UnixListener::bind(root.path().join("real/socket")).unwrap();
        assert_eq!(read("/real/socket"), None);

        create_dir_all(root.path(), Path::new("/absolute/a/b")).unwrap();
        assert!(root.path().join("real/a/b").is_dir());
        create_dir_all(root.path(), Path::new("/etc/x")).unwrap();
        assert!(!outside.path().join("x").exists());
        assert!(create_dir_all(root.path(), Path::new("/real/passwd/x")).is_err());
        create_dir_all(root.path(), Path::new("/real/../../beside/c")).unwrap();
        assert!(root.path().join("beside/c").is_dir());

        create_file(root.path(), Path::new("/absolute/../made")).unwrap();
        create_file(root.path(), Path::new("/real/passwd")).unwrap();
        assert_eq!(
            (read("/made").as_deref(), read("/real/passwd").as_deref()),
            (Some(""), Some("inside"))
        );
        create_file(root.path(), Path::new("/etc/made")).unwrap();
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
    }

    #[test]
    fn rejects_magic_links() {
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
        for (path, resolves) in rows {
            assert_eq!(open_path(Path::new("/"), Path::new(&path)).is_ok(), resolves, "{path}");
        }
        for path in [format!("{magic}/made"), format!("{}/made", link.display())] {
            assert!(create_dir_all(Path::new("/"), Path::new(&path)).is_err(), "{path}");
            assert!(create_file(Path::new("/"), Path::new(&path)).is_err(), "{path}");
            assert!(!outside.path().join("made").exists(), "{path}");
        }
    }

    #[test]
    fn verifies_device_numbers() {
        assert!(open_device("/dev/null", (1, 3), OFlags::RDONLY).is_ok());
        assert!(open_device("/dev/null", (5, 2), OFlags::RDONLY).is_err());
        assert!(open_device("/etc/passwd", (1, 3), OFlags::RDONLY).is_err());
    }

    #[test]
    fn creates_targets_of_dangling_symlinks() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("var")).unwrap();
        for (link, target) in [
            ("var/run", "/only-inside"),
            ("var/log", "volatile/log"),
            ("var/round", "gone/../round"),
        ] {
            std::os::unix::fs::symlink(target, root.path().join(link)).unwrap();
        }
        for (path, real) in
            [("/var/run/secrets", "only-inside/secrets"), ("/var/log/app", "var/volatile/log/app")]
        {
            create_dir_all(root.path(), Path::new(path)).unwrap();
            assert!(root.path().join(real).is_dir(), "{path}");
        }
        assert!(create_dir_all(root.path(), Path::new("/var/round/a")).is_err());
    }
}
