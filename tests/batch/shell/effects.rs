//! What a command leaves behind, for comparing two ways to run it.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt, path::PathBuf, process::Command};

#[derive(Debug, PartialEq)]
pub struct Effects {
    pub has_succeeded: bool,
    pub stdout: String,
    /// The mode, owner, link count and contents of each file.
    files: BTreeMap<PathBuf, String>,
}

impl Effects {
    /// Runs `command`, and returns its effects on `directories` and its stderr.
    pub fn observe(mut command: Command, directories: &[PathBuf]) -> (Self, String) {
        // Background processes hold the pipes, so this waits for them too.
        let output = command.output().unwrap();
        let entries = directories.iter().flat_map(walkdir::WalkDir::new);
        let effects = Self {
            has_succeeded: output.status.success(),
            stdout: output.stdout.escape_ascii().to_string(),
            files: entries.map(Result::unwrap).map(describe_file).collect(),
        };
        (effects, String::from_utf8(output.stderr).unwrap())
    }

    /// Shows both outputs, and the names of the files that differ.
    pub fn describe_changes(&self, expected: &Self) -> String {
        let paths = self.files.keys().chain(expected.files.keys());
        let changed = paths.filter(|path| self.files.get(*path) != expected.files.get(*path));
        format!("{:?} instead of {:?}, {:?}", self.stdout, expected.stdout, Vec::from_iter(changed))
    }
}

fn describe_file(entry: walkdir::DirEntry) -> (PathBuf, String) {
    let file = entry.path().symlink_metadata().unwrap();
    let contents =
        file.is_file().then(|| fs::read(entry.path()).unwrap().escape_ascii().to_string());
    let owner = (file.uid(), file.gid());
    let target = fs::read_link(entry.path()).ok();
    (
        entry.into_path(),
        format!("{:o} {owner:?} {} {target:?} {contents:?}", file.mode(), file.nlink()),
    )
}
