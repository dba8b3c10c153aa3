//! Reads the mount table, `/proc/self/mountinfo`, and adds and removes mounts. See proc(5).

use rustix::{
    io::Errno,
    mount::{MountFlags, UnmountFlags, unmount},
    path::Arg,
};
use std::{
    fs, io,
    os::{
        fd::AsRawFd,
        unix::{ffi::OsStringExt, fs::OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

/// An entry of the mount table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MountEntry {
    /// The kernel's mount ID.
    pub id: String,
    pub mount_point: PathBuf,
    /// Whether the mount has shared propagation.
    pub shared: bool,
    /// The filesystem type, such as `cgroup2`.
    pub kind: String,
    /// The comma-separated superblock options.
    pub options: String,
}

/// Returns this process's mounts.
pub fn list() -> io::Result<Vec<MountEntry>> {
    Ok(parse(&read_mountinfo()?).collect())
}

/// Mounts a new filesystem of type `kind`, such as `tmpfs`, with comma-separated `options`.
///
/// # Errors
///
/// Returns the error of mount(2).
pub fn mount_filesystem(
    kind: &str,
    target: impl Arg,
    flags: MountFlags,
    options: &str,
) -> rustix::io::Result<()> {
    options.into_with_c_str(|options| {
        rustix::mount::mount(kind, target, kind, flags, (!options.is_empty()).then_some(options))
    })
}

/// Lazily unmounts `path`. Succeeds if nothing is mounted there, as after a reboot.
pub(crate) fn detach(path: &Path) -> rustix::io::Result<()> {
    match unmount(path, UnmountFlags::DETACH) {
        Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        // A seccomp filter denies the call before the kernel looks at the path.
        Err(Errno::PERM) if !path.exists() => Ok(()),
        result => result,
    }
}

/// Reads the mount table lossily, because any mount point may be invalid UTF-8.
pub(crate) fn read_mountinfo() -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned())
}

/// Returns the mount that contains `path`.
///
/// # Errors
///
/// Fails if the path cannot be opened or its mount is not in this namespace.
pub fn find_containing(path: &Path) -> io::Result<MountEntry> {
    let file = fs::OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path)?;
    let fdinfo = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim);
    let entry = list()?.into_iter().find(|mount| Some(mount.id.as_str()) == id);
    entry.ok_or_else(|| {
        io::Error::new(io::ErrorKind::NotFound, "the path's mount is not in /proc/self/mountinfo")
    })
}

/// Parses mountinfo text, skipping malformed lines.
pub fn parse(mountinfo: &str) -> impl Iterator<Item = MountEntry> {
    mountinfo.lines().filter_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let left: Vec<&str> = left.split(' ').collect();
        let mut right = right.split(' ');
        Some(MountEntry {
            id: (*left.first()?).to_owned(),
            mount_point: unescape(left.get(4)?),
            // Optional fields follow the first six.
            shared: left.iter().skip(6).any(|field| field.starts_with("shared:")),
            kind: right.next()?.to_owned(),
            options: right.nth(1).unwrap_or_default().to_owned(),
        })
    })
}

/// Decodes the octal escapes for spaces, tabs, newlines and backslashes.
fn unescape(path: &str) -> PathBuf {
    let mut bytes = Vec::new();
    let mut rest = path.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let digits = after
            .get(..3)
            .filter(|_| *first == b'\\')
            .and_then(|digits| str::from_utf8(digits).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    std::ffi::OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_mountinfo() {
        let text = "32 24 0:28 / /sys/fs/cgroup/unified rw,nosuid shared:1 - cgroup2 none rw,nsdelegate\n\
            1 2 3\n\
            40 24 0:30 / /a\\040b\\134c rw master:7 - tmpfs tmpfs rw\n";
        let entries: Vec<MountEntry> = parse(text).collect();
        let mount =
            |id: &str, mount_point: &str, shared: bool, kind: &str, options: &str| MountEntry {
                id: id.into(),
                mount_point: mount_point.into(),
                shared,
                kind: kind.into(),
                options: options.into(),
            };
        assert_eq!(
            entries,
            [
                mount("32", "/sys/fs/cgroup/unified", true, "cgroup2", "rw,nsdelegate"),
                mount("40", "/a b\\c", false, "tmpfs", "rw")
            ]
        );
    }

    #[test]
    fn finds_mount_of_path() {
        let entry = find_containing(Path::new("/proc/self/status")).unwrap();
        assert_eq!(
            (entry.mount_point.as_path(), entry.kind.as_str()),
            (Path::new("/proc"), "proc")
        );
        assert_eq!(
            find_containing(Path::new("/nonexistent")).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }
}
