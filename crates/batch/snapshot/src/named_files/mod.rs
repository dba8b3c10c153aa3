//! Records the files that an item names, before and after it runs (ADR 0073).
//!
//! The runner does this, because only it knows when an item starts and ends. `--resume` compares
//! the records with the files to tell the user's changes from those of the work.

mod words;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Path, PathBuf},
};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use rustix::fs::FileType;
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
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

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
    ctime: i64,
    /// Differs after a copy or on another node, so it only decides whether a file is read again.
    inode: u64,
    /// The CRC-32 of a small file that could be read.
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

/// One line of an item's record: `ROLE BEFORE AFTER PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// Absolute, as the item sees it.
    pub path: PathBuf,
    pub role: Role,
    pub before: FileState,
    pub after: FileState,
}

impl Observation {
    /// Returns whether the file changed while the item ran.
    pub fn has_changed(&self) -> bool {
        self.before.fingerprint() != self.after.fingerprint()
    }

    /// Parses a line of a record.
    pub fn decode(line: &str) -> Option<Self> {
        let [role, before, after, path] = Vec::from_iter(line.splitn(4, ' '))[..] else {
            return None;
        };
        Some(Self {
            path: OsString::from_vec(percent_decode_str(path).collect()).into(),
            role: match role {
                ">>" => Role::Append,
                ">" => Role::Write,
                _ => Role::Unknown,
            },
            before: FileState::decode(before)?,
            after: FileState::decode(if after == "=" { before } else { after })?,
        })
    }

    fn encode(&self) -> String {
        let role = match self.role {
            Role::Append => ">>",
            Role::Write => ">",
            Role::Unknown => "<",
        };
        let after = if self.after == self.before { "=".into() } else { self.after.encode() };
        let path = percent_encode(self.path.as_os_str().as_bytes(), ESCAPED);
        format!("{role} {} {after} {path}\n", self.before.encode())
    }
}

/// Returns whether the state of an absolute path can say anything about a result.
pub fn is_stable(path: &Path) -> bool {
    path.starts_with("/dev/shm") || !VOLATILE_DIRECTORIES.iter().any(|top| path.starts_with(top))
}

/// Observes the files of one item at a time. The methods block.
pub struct FileWatcher {
    directories: Vec<PathBuf>,
    /// Those of the running item, or else of the last one, which spares reading a script again.
    files: BTreeMap<PathBuf, Observation>,
}

impl FileWatcher {
    /// Watches what is beneath `directories`.
    pub fn new(directories: Vec<PathBuf>) -> Self {
        Self { directories, files: BTreeMap::new() }
    }

    /// Examines `paths` before an item starts in `directory`. If that `is_copy` of an upload, only
    /// paths that lead out of it count, because the upload is compared as a whole.
    pub fn start(&mut self, paths: NamedPaths, directory: &Path, is_copy: bool) {
        let last = std::mem::take(&mut self.files);
        for (path, role) in paths {
            let mut path = directory.join(path);
            if is_copy {
                path = path.canonicalize().unwrap_or(path);
            }
            let is_watched = self.directories.iter().any(|top| path.starts_with(top));
            if is_watched && is_stable(&path) && !(is_copy && path.starts_with(directory)) {
                let known = last.get(&path).map_or(FileState::Missing, |last| last.after);
                let before = FileState::read(&path, known);
                let observation = Observation { path: path.clone(), role, before, after: before };
                let file = self.files.entry(path).or_insert(observation);
                file.role = file.role.max(role);
            }
        }
    }

    /// Returns the record of the item that has just ended. It omits words that were never a file.
    pub fn finish(&mut self) -> String {
        let mut record = String::new();
        for file in self.files.values_mut() {
            file.after = FileState::read(&file.path, file.before);
            if (file.before, file.after) != (FileState::Missing, FileState::Missing) {
                record += &file.encode();
            }
        }
        if record.len() > MAX_RECORD_BYTES { OVERFLOW.into() } else { record }
    }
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
    fn records_what_an_item_has_read_written_and_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for name in ["read\n%", "deleted"] {
            fs::write(root.join(name), "a").unwrap();
        }
        let mut watcher = FileWatcher::new(vec![root.into()]);
        let names = ["read\n%", "deleted", "written", "word", "/etc/passwd"];
        let mut paths = NamedPaths::from(names.map(|name| (name.into(), Role::Unknown)));
        paths.insert("written".into(), Role::Append);
        watcher.start(paths, root, false);
        fs::rename(root.join("deleted"), root.join("written")).unwrap();
        let record = watcher.finish();
        let summarize = |line| {
            let found = Observation::decode(line).unwrap();
            (found.path.clone(), found.role, found.before.size(), found.after.size())
        };
        let expected = [
            (root.join("deleted"), Role::Unknown, Some(1), None),
            (root.join("read\n%"), Role::Unknown, Some(1), Some(1)),
            (root.join("written"), Role::Append, None, Some(1)),
        ];
        assert_eq!(Vec::from_iter(record.lines().map(summarize)), expected);
    }
}
