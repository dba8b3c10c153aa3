//! Observes the files that an item names, and those that these mention in turn.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Component, Path, PathBuf},
};

use super::{
    FileState, MAX_RECORD_BYTES, NamedPaths, OVERFLOW, Observation, Role, SearchPath, is_stable,
};

/// The most files of one item that are searched, and the most that are recorded for a mention.
const MAX_FOLLOWED_FILES: usize = 256;
/// A mention of the system's files says nothing about the work.
const SYSTEM_DIRECTORIES: [&str; 6] = ["/etc", "/usr", "/lib", "/lib64", "/run", "/var/log"];
/// The contents of a private file up to this size could be guessed from its checksum.
const MAX_SECRET_BYTES: u64 = 1024;

/// Observes the files of one item at a time. The methods block.
pub struct FileWatcher {
    directories: Vec<PathBuf>,
    /// Those of the running item, or else of the last one, which spares reading a script again.
    files: BTreeMap<PathBuf, Observation>,
    /// What each file of that item mentions.
    mentions: BTreeMap<PathBuf, NamedPaths>,
}

impl FileWatcher {
    /// Watches what is beneath `directories`.
    pub fn new(directories: Vec<PathBuf>) -> Self {
        Self { directories, files: BTreeMap::new(), mentions: BTreeMap::new() }
    }

    /// Examines `paths` before an item starts in `directory`. If that `is_copy` of an upload, only
    /// paths that lead out of it count, because the upload is compared as a whole.
    pub fn start<'a>(
        &mut self,
        paths: NamedPaths,
        directory: &Path,
        is_copy: bool,
        find_variable: &dyn Fn(&str) -> Option<&'a [u8]>,
    ) {
        let libraries = OsStr::from_bytes(find_variable("PYTHONPATH").unwrap_or_default());
        let search = SearchPath {
            directory: directory.into(),
            home: find_variable("HOME").unwrap_or_default().into(),
            libraries: std::env::split_paths(libraries).collect(),
        };
        let last = std::mem::take(&mut self.files);
        let mut last_mentions = std::mem::take(&mut self.mentions);
        let mut named = Vec::from_iter(paths);
        // The limit must not leave out a script for the sake of many inputs.
        named.sort_by_key(|(_, role)| *role != Role::Code);
        let mut pending = VecDeque::from_iter(named.into_iter().map(|each| (each, false)));
        let mut mentioned = BTreeSet::new();
        while let Some(((path, role), is_mentioned)) = pending.pop_front() {
            let mut path = directory.join(path);
            // Files that mention each other through `..` would get ever longer paths.
            if is_copy || (is_mentioned && path.components().any(|it| it == Component::ParentDir)) {
                path = path.canonicalize().unwrap_or(path);
            }
            let is_uploaded = is_copy && path.starts_with(directory);
            let is_watched = self.directories.iter().any(|top| path.starts_with(top));
            let is_system = SYSTEM_DIRECTORIES
                .iter()
                .any(|top| path.starts_with(top) && !directory.starts_with(top));
            if !(is_uploaded || (is_watched && is_stable(&path))) {
                continue;
            } else if is_mentioned {
                if is_system || mentioned.len() == MAX_FOLLOWED_FILES {
                    continue;
                }
                mentioned.insert(path.clone());
            }
            let known = last.get(&path).map_or(FileState::Missing, |last| last.after);
            let state =
                if is_uploaded { known } else { self.add(&path, role, is_mentioned, known) };
            if (is_uploaded || state.size().is_some())
                && !role.is_redirection()
                && self.mentions.len() < MAX_FOLLOWED_FILES
                && !self.mentions.contains_key(&path)
            {
                // A growing log is not worth searching again, but an edited script is.
                let found = last_mentions.remove(&path);
                let found = found.filter(|_| role != Role::Code || state == known);
                let found = found.unwrap_or_else(|| search.list_mentions(&path, role));
                pending.extend(found.clone().into_iter().map(|each| (each, true)));
                self.mentions.insert(path, found);
            }
        }
    }

    /// Returns the state of the file.
    fn add(&mut self, path: &Path, role: Role, is_mentioned: bool, known: FileState) -> FileState {
        let file = self.files.entry(path.into()).or_insert_with(|| {
            let before = FileState::read(path, known);
            let path = path.into();
            Observation { path, role, before, after: before, is_mentioned, has_grown: false }
        });
        // A formatter's argument does not run, even if another argument imports it.
        if role != Role::Code || file.is_mentioned == is_mentioned {
            file.role = file.role.max(role);
        }
        file.before
    }

    /// Returns the record of the item that has just ended. It omits words that were never a file.
    pub fn finish(&mut self) -> String {
        let mut record = String::new();
        for file in self.files.values_mut() {
            file.after = FileState::read(&file.path, file.before);
            file.has_grown = file.role == Role::Unknown && has_grown(file);
            if (file.before, file.after) != (FileState::Missing, FileState::Missing) {
                record += &hide_secret(file.clone()).encode();
            }
        }
        if record.len() > MAX_RECORD_BYTES { OVERFLOW.into() } else { record }
    }
}

fn has_grown(file: &Observation) -> bool {
    let (FileState::File(old), FileState::File(new)) = (file.before, file.after) else {
        return false;
    };
    let read_start = || Some(crc32fast::hash(fs::read(&file.path).ok()?.get(..old.size as usize)?));
    old.inode == new.inode
        && old.size < new.size
        && (new.checksum.is_none() || read_start() == old.checksum)
}

/// Removes the checksums of a short file that is hidden or private, because others read the record.
fn hide_secret(mut file: Observation) -> Observation {
    let is_hidden =
        |path: &Path| path.file_name().is_some_and(|it| it.as_bytes().starts_with(b"."));
    for state in [&mut file.before, &mut file.after] {
        if let FileState::File(version) = state
            && version.size <= MAX_SECRET_BYTES
            && (is_hidden(&file.path)
                || file.path.metadata().is_ok_and(|it| it.mode() & 0o004 == 0))
        {
            version.checksum = None;
        }
    }
    file
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Returns the record of an item that names `paths`, and does `work`, among `files`.
    fn observe(
        files: &[(&str, &str)],
        paths: &[(&str, Role)],
        work: impl Fn(&Path),
    ) -> BTreeMap<String, Observation> {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for (name, text) in files {
            fs::write(root.join(name), text).unwrap();
            let mode = if *name == "private" { 0o600 } else { 0o644 };
            fs::set_permissions(root.join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        let mut watcher = FileWatcher::new(vec![root.into()]);
        let paths = paths.iter().map(|(name, role)| (name.into(), *role)).collect();
        watcher.start(paths, root, false, &|_| None);
        work(root);
        let record = watcher.finish();
        let all = record.lines().map(|line| Observation::decode(line).unwrap());
        all.map(|file| (file.path.strip_prefix(root).unwrap().display().to_string(), file))
            .collect()
    }

    #[test]
    fn records_what_an_item_has_read_written_and_deleted() {
        let mut paths = ["read\n%", "deleted", "word", "/etc/passwd", "written"]
            .map(|name| (name, Role::Unknown));
        paths[4].1 = Role::Append;
        let record = observe(&[("read\n%", "a"), ("deleted", "a")], &paths, |root| {
            fs::rename(root.join("deleted"), root.join("written")).unwrap();
        });
        let found =
            record.iter().map(|(name, it)| (&**name, it.role, it.before.size(), it.after.size()));
        let expected = [
            ("deleted", Role::Unknown, Some(1), None),
            ("read\n%", Role::Unknown, Some(1), Some(1)),
            ("written", Role::Append, None, Some(1)),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn follows_mentions_through_several_files_and_a_cycle() {
        let files = [
            ("run.sh", "python fit.py"),
            ("fit.py", "import model"),
            ("model.py", "import fit\nopen('c.yaml')"),
            ("c.yaml", "rate: 1"),
            ("other.py", "pass"),
        ];
        let record = observe(&files, &[("run.sh", Role::Code)], |_| {});
        let found = record.iter().map(|(name, file)| (&**name, file.role, file.is_mentioned));
        let expected = [
            ("c.yaml", Role::Unknown, true),
            ("fit.py", Role::Code, true),
            ("model.py", Role::Code, true),
            ("run.sh", Role::Code, false),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn tells_an_appended_file_from_a_longer_one() {
        let paths = [("a", Role::Unknown), ("b", Role::Unknown)];
        let record = observe(&[("a", "1"), ("b", "1")], &paths, |root| {
            fs::write(root.join("a"), "12").unwrap();
            fs::write(root.join("b"), "22").unwrap();
        });
        assert!(record["a"].has_grown && !record["b"].has_grown);
    }

    #[test]
    fn a_short_secret_has_no_checksum() {
        let names = ["private", ".env", "public"];
        let record =
            observe(&names.map(|it| (it, "1234")), &names.map(|it| (it, Role::Unknown)), |_| {});
        let has_checksum =
            |name| matches!(record[name].after, FileState::File(it) if it.checksum.is_some());
        assert_eq!(names.map(has_checksum), [false, false, true]);
    }
}
