//! The mounts that this process sees (proc(5), `/proc/PID/mountinfo`).
//!
//! In: the kernel's text. Out: its lines, taken apart. Never: a path as the kernel writes it, with spaces as `\040`.

use std::{
    fs, io,
    os::{
        fd::AsRawFd,
        unix::{ffi::OsStringExt, fs::OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mount {
    /// As the kernel names it.
    pub id: String,
    pub mount_point: PathBuf,
    /// What is mounted below it appears in other mount namespaces, and the other way round.
    pub shared: bool,
    /// Of the filesystem, such as `cgroup2`.
    pub kind: String,
    /// Of the filesystem, with commas between them.
    pub options: String,
}

/// Of this process, now.
pub fn current() -> io::Result<Vec<Mount>> {
    Ok(parse(&text()?).collect())
}

/// As the kernel writes it. Anybody's mount may have a name that is no UTF-8.
pub(crate) fn text() -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned())
}

/// The one that a path lies on.
pub fn of(path: &Path) -> io::Result<Mount> {
    let place = fs::OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path)?;
    let facts = fs::read_to_string(format!("/proc/self/fdinfo/{}", place.as_raw_fd()))?;
    let id = facts.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim);
    let found = current()?.into_iter().find(|mount| Some(mount.id.as_str()) == id);
    found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it lies on no mount of this process"))
}

/// A line that is none is left out.
pub fn parse(mountinfo: &str) -> impl Iterator<Item = Mount> {
    mountinfo.lines().filter_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let left: Vec<&str> = left.split(' ').collect();
        let mut right = right.split(' ');
        Some(Mount {
            id: (*left.first()?).to_owned(),
            mount_point: unescaped(left.get(4)?),
            // Six fields, then as many of these as there are.
            shared: left.iter().skip(6).any(|field| field.starts_with("shared:")),
            kind: right.next()?.to_owned(),
            options: right.nth(1).unwrap_or_default().to_owned(),
        })
    })
}

/// Spaces, tabs, line ends and backslashes are written as three octal digits.
fn unescaped(path: &str) -> PathBuf {
    let (mut bytes, mut rest) = (Vec::new(), path.as_bytes());
    while let Some((first, after)) = rest.split_first() {
        let digits = after.get(..3).filter(|_| *first == b'\\').and_then(|digits| str::from_utf8(digits).ok());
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
    fn lines_are_taken_apart() {
        let text = "32 24 0:28 / /sys/fs/cgroup/unified rw,nosuid shared:1 - cgroup2 none rw,nsdelegate\n1 2 3\n\
                    40 24 0:30 / /a\\040b\\134c rw master:7 - tmpfs tmpfs rw\n";
        let found: Vec<Mount> = parse(text).collect();
        let mount = |id: &str, mount_point: &str, shared: bool, kind: &str, options: &str| Mount {
            id: id.into(),
            mount_point: mount_point.into(),
            shared,
            kind: kind.into(),
            options: options.into(),
        };
        assert_eq!(
            found,
            [mount("32", "/sys/fs/cgroup/unified", true, "cgroup2", "rw,nsdelegate"), mount("40", "/a b\\c", false, "tmpfs", "rw")]
        );
    }

    #[test]
    fn the_mount_of_a_path_is_found() {
        let found = of(Path::new("/proc/self/status")).unwrap();
        assert_eq!((found.mount_point.as_path(), found.kind.as_str()), (Path::new("/proc"), "proc"));
        assert_eq!(of(Path::new("/nonexistent")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
