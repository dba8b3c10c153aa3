//! Records the files that an item names, before and after it runs (ADR 0073).
//!
//! The runner does this, because only it knows when an item starts and ends. Clients compare
//! the records with each other and with the files, to tell the user's changes from the work's own.

mod mentions;
mod watcher;
mod words;

use std::{
    ffi::OsString,
    fs,
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Path, PathBuf},
};

pub use mentions::SearchPath;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use rustix::fs::FileType;
pub use watcher::FileWatcher;
pub use words::{NamedPaths, Role, list_paths};

use crate::Stamp;

/// The variable that asks the runner for records. It holds the directories to watch, as JSON.
pub const VARIABLE: &str = "PIECEWORK_WATCH";
/// The variable whose number the runner adds to the index that an item sees.
pub const INDEX_OFFSET_VARIABLE: &str = "PIECEWORK_INDEX_OFFSET";
/// The contents of a file up to this size are compared. For a larger one, its time is.
pub const MAX_SMALL_FILE_BYTES: u64 = 1 << 20;
/// The longest record of one item, which has room for about a thousand files.
pub const MAX_RECORD_BYTES: usize = 128 << 10;
/// Takes the place of a longer record. It is not an [`Observation`].
pub const OVERFLOW: &str = "too many";
/// What is in these changes by itself.
const VOLATILE_DIRECTORIES: [&str; 3] = ["/dev", "/proc", "/sys"];
/// An update of the system's programs is not taken for a change of the work.
pub const PROGRAM_DIRECTORIES: [&str; 4] = ["/bin", "/sbin", "/usr/bin", "/usr/sbin"];
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// What the extension of a file says about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Code,
    Settings,
    Data,
}

impl FileKind {
    /// Judges by the extension alone.
    pub fn from_path(path: &Path) -> Self {
        match path.extension().and_then(|extension| extension.to_str()).unwrap_or_default() {
            "sh" | "bash" | "py" | "R" | "jl" | "pl" | "pm" | "rb" | "js" | "ts" => Self::Code,
            "yaml" | "yml" | "toml" | "ini" | "cfg" | "conf" | "env" => Self::Settings,
            _ => Self::Data,
        }
    }
}

/// What a path leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileState {
    Missing,
    /// A directory, pipe or device, whose contents are not compared.
    Other,
    File(FileVersion),
}

/// The contents of a regular file. Times are in nanoseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileVersion {
    pub size: u64,
    mtime: i64,
    pub ctime: i64,
    inode: u64,
    /// The CRC-32 of a small file that could be read, unless it may be a secret.
    checksum: Option<u32>,
}

impl FileState {
    /// Examines `path`, following links. The contents are read only if the file is small and has
    /// been touched since it was `known`. Blocks.
    pub fn read(path: &Path, known: Self) -> Self {
        let Ok(stamp) = rustix::fs::stat(path).map(Stamp::from) else { return Self::Missing };
        let Stamp { size, mtime, ctime, inode, .. } = stamp;
        let version = |checksum| Self::File(FileVersion { size, mtime, ctime, inode, checksum });
        match known {
            _ if stamp.file_type() != FileType::RegularFile => Self::Other,
            Self::File(old) if version(old.checksum) == known => known,
            _ => {
                let bytes = (size <= MAX_SMALL_FILE_BYTES).then(|| fs::read(path).ok()).flatten();
                version(bytes.map(|bytes| crc32fast::hash(&bytes)))
            }
        }
    }

    /// Returns the size of a regular file.
    pub fn size(self) -> Option<u64> {
        if let Self::File(version) = self { Some(version.size) } else { None }
    }

    /// Returns a value that is equal for equal contents. Touching a small file does not change it.
    pub fn fingerprint(self) -> (Option<u64>, i64) {
        match self {
            Self::Missing => (None, 0),
            Self::Other => (None, 1),
            Self::File(file) => (Some(file.size), file.checksum.map_or(file.mtime, i64::from)),
        }
    }

    /// Returns whether both have the same contents, as far as that is known. Without checksums, it
    /// must be the same file with the same size and time.
    pub fn matches(self, other: Self) -> bool {
        match (self, other) {
            (Self::File(a), Self::File(b)) if a.checksum.and(b.checksum).is_none() => {
                (a.size, a.mtime, a.inode) == (b.size, b.mtime, b.inode)
            }
            _ => self.fingerprint() == other.fingerprint(),
        }
    }

    /// Returns the inode of a regular file.
    pub fn inode(self) -> Option<u64> {
        if let Self::File(version) = self { Some(version.inode) } else { None }
    }

    fn encode(self) -> String {
        match self {
            Self::Missing => "-".into(),
            Self::Other => "d".into(),
            Self::File(FileVersion { size, mtime, ctime, inode, checksum }) => {
                let checksum = checksum.map(|sum| sum.to_string()).unwrap_or_default();
                format!("{size}:{mtime}:{ctime}:{inode}:{checksum}")
            }
        }
    }

    fn decode(text: &str) -> Option<Self> {
        Some(match Vec::from_iter(text.split(':'))[..] {
            ["-"] => Self::Missing,
            ["d"] => Self::Other,
            [size, mtime, ctime, inode, checksum] => Self::File(FileVersion {
                size: size.parse().ok()?,
                mtime: mtime.parse().ok()?,
                ctime: ctime.parse().ok()?,
                inode: inode.parse().ok()?,
                checksum: checksum.parse().ok(),
            }),
            _ => return None,
        })
    }
}

/// One line of an item's record: `ROLE BEFORE AFTER PATH`. Marks can follow the role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// Absolute, as the item sees it.
    pub path: PathBuf,
    pub role: Role,
    pub before: FileState,
    pub after: FileState,
    /// Whether only another file names it, and not the command. The mark is `~`.
    pub is_mentioned: bool,
    /// Whether something was appended, and the earlier contents stayed. The mark is `+`.
    pub has_grown: bool,
}

impl Observation {
    /// Returns whether the file changed while the item ran.
    pub fn has_changed(&self) -> bool {
        !self.before.matches(self.after)
    }

    /// Parses a line of a record.
    pub fn decode(line: &str) -> Option<Self> {
        let [role, before, after, path] = Vec::from_iter(line.splitn(4, ' '))[..] else {
            return None;
        };
        Some(Self {
            path: OsString::from_vec(percent_decode_str(path).collect()).into(),
            role: match role.trim_end_matches(['~', '+']) {
                "*" => Role::Code,
                ">>" => Role::Append,
                ">" => Role::Write,
                _ => Role::Unknown,
            },
            before: FileState::decode(before)?,
            after: FileState::decode(if after == "=" { before } else { after })?,
            is_mentioned: role.contains('~'),
            has_grown: role.contains('+'),
        })
    }

    fn encode(&self) -> String {
        let role = match self.role {
            Role::Append => ">>",
            Role::Write => ">",
            Role::Code => "*",
            Role::Unknown => "<",
        };
        let mention = if self.is_mentioned { "~" } else { "" };
        let growth = if self.has_grown { "+" } else { "" };
        let after = if self.after == self.before { "=".into() } else { self.after.encode() };
        let path = percent_encode(self.path.as_os_str().as_bytes(), ESCAPED);
        format!("{role}{mention}{growth} {} {after} {path}\n", self.before.encode())
    }
}

/// Returns whether the state of an absolute path can say anything about a result.
pub fn is_stable(path: &Path) -> bool {
    let mut excluded = VOLATILE_DIRECTORIES.iter().chain(&PROGRAM_DIRECTORIES);
    path.starts_with("/dev/shm") || !excluded.any(|top| path.starts_with(top))
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::SystemTime};

    use super::*;

    fn read_fingerprint(path: &Path) -> (Option<u64>, i64) {
        FileState::read(path, FileState::Missing).fingerprint()
    }

    #[test]
    fn small_files_are_judged_by_contents_and_large_ones_by_time() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        for (size, is_small) in [(MAX_SMALL_FILE_BYTES, true), (MAX_SMALL_FILE_BYTES + 1, false)] {
            let write = |byte| fs::write(&path, vec![byte; size as usize]).unwrap();
            let reset_time = || File::open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH);
            write(1);
            let touched = read_fingerprint(&path);
            reset_time().unwrap();
            let original = read_fingerprint(&path);
            write(2);
            reset_time().unwrap();
            assert_eq!(touched == original, is_small);
            assert_eq!(read_fingerprint(&path) != original, is_small);
        }
    }

    #[test]
    fn another_file_with_the_same_size_and_times_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let now = FileState::read(file.path(), FileState::Missing);
        let FileState::File(version) = now else { panic!("{now:?}") };
        let other = FileVersion { inode: version.inode + 1, checksum: Some(7), ..version };
        assert_eq!(FileState::read(file.path(), FileState::File(other)), now);
    }

    #[test]
    fn another_large_file_with_the_same_size_and_time_is_a_change() {
        let [old, new] = ["9:1:1:1:", "9:1:1:2:"].map(|text| FileState::decode(text).unwrap());
        assert!(!old.matches(new) && old.matches(old));
        let [old, new] = ["9:1:1:1:7", "9:2:2:2:7"].map(|text| FileState::decode(text).unwrap());
        assert!(old.matches(new));
    }
}
