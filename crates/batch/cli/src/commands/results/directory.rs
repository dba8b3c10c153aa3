//! Writes results to `DIR/INDEX/stdout` and `DIR/INDEX/stderr`.
//!
//! A file gets its name only when it is whole, and an existing result is never changed.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Path, PathBuf},
};

use piecework_batch_api::items::ItemIndexes;
use piecework_client::untyped::Failure;
use piecework_explain::text::neutralize;
use piecework_jobs::results::{
    ItemOutcome, ItemResult,
    collect::{PartialDirectory, have_same_bytes},
};
use piecework_logs::Stream;
use tempfile::NamedTempFile;

/// Lists the collected files in the directory, separated by NUL, to tell them from the user's own.
const FILE_LIST: &str = ".piecework-files";

/// Creates the directory, and one for unfinished files. Fails if it has items other than `indexes`,
/// which would pass for results.
pub(super) fn prepare(root: &Path, indexes: &ItemIndexes) -> Result<PartialDirectory, Failure> {
    let describe = |error| describe_error(root, error);
    fs::create_dir_all(root).map_err(describe)?;
    for entry in fs::read_dir(root).map_err(describe)? {
        let entry = entry.map_err(describe)?;
        let index = entry.file_name().to_string_lossy().parse::<u32>();
        if index.is_ok_and(|index| !indexes.contains(index)) && entry.path().join("stdout").exists()
        {
            return Err(describe_conflict(&entry.path()));
        }
    }
    PartialDirectory::remove_abandoned(root);
    PartialDirectory::create(root).map_err(describe)
}

/// Records the relative `paths` of the files that are about to be collected. If that list
/// `is_whole`, fails if an earlier download has left another file, which would pass for a result.
pub(super) fn record_files(
    root: &Path,
    partial: &PartialDirectory,
    paths: &[PathBuf],
    is_whole: bool,
) -> Result<(), Failure> {
    let list = root.join(FILE_LIST);
    let draft = partial.path().join(FILE_LIST);
    let earlier = match fs::read(&list) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        bytes => bytes.map_err(|error| describe_error(&list, error))?,
    };
    let mut names = BTreeSet::from_iter(paths.iter().map(|path| path.as_os_str().as_bytes()));
    for name in earlier.split(|byte| *byte == 0) {
        let path = root.join(OsStr::from_bytes(name));
        let remains = path.symlink_metadata().is_ok_and(|found| !found.is_dir());
        if remains && names.insert(name) && is_whole {
            return Err(describe_conflict(&path));
        }
    }
    let current = Vec::from_iter(names).join(&0_u8);
    if current == earlier {
        return Ok(());
    }
    fs::write(&draft, current)
        .and_then(|()| fs::rename(&draft, &list))
        .map_err(|error| describe_error(&list, error))
}

/// The unfinished files of one item. Dropping them removes them.
pub(super) struct ItemFiles {
    directory: PathBuf,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl ItemFiles {
    /// Returns `None` if the item has not succeeded. Fails if a file suggests otherwise.
    pub fn create(
        root: &Path,
        partial: &PartialDirectory,
        item: &ItemResult,
    ) -> Result<Option<Self>, Failure> {
        let directory = root.join(item.index.to_string());
        if item.outcome != ItemOutcome::Succeeded {
            let stale = directory.join("stdout");
            return if stale.exists() { Err(describe_conflict(&stale)) } else { Ok(None) };
        }
        let create = || {
            tempfile::Builder::new()
                .permissions(Permissions::from_mode(0o666))
                .tempfile_in(partial.path())
                .map_err(|error| describe_error(root, error))
        };
        Ok(Some(Self { directory, stdout: create()?, stderr: create()? }))
    }

    pub fn write(&mut self, stream: Stream, bytes: &[u8]) -> Result<(), Failure> {
        let file = if stream == Stream::Stdout { &mut self.stdout } else { &mut self.stderr };
        file.write_all(bytes).map_err(|error| describe_error(&self.directory, error))
    }

    /// Gives the files their names. `stdout` comes last, so it implies `stderr`.
    pub fn commit(self) -> Result<(), Failure> {
        // An item may have returned a link of this name.
        if self.directory.is_symlink() {
            return Err(describe_conflict(&self.directory));
        }
        let mut new = Vec::new();
        for (file, name) in [(self.stderr, "stderr"), (self.stdout, "stdout")] {
            let path = self.directory.join(name);
            match have_same_bytes(&path, file.path()) {
                Ok(true) => {}
                Ok(false) => return Err(describe_conflict(&path)),
                Err(error) if error.kind() == ErrorKind::NotFound => new.push((file, path)),
                Err(error) => return Err(describe_error(&path, error)),
            }
        }
        for (file, path) in new {
            fs::create_dir_all(&self.directory)
                .and_then(|()| persist(file, &path))
                .map_err(|error| describe_error(&path, error))?;
        }
        Ok(())
    }
}

fn persist(file: NamedTempFile, path: &Path) -> io::Result<()> {
    if file.as_file().metadata()?.len() > 0 {
        file.as_file().sync_data()?;
    }
    file.persist_noclobber(path)?;
    Ok(())
}

fn describe_conflict(path: &Path) -> Failure {
    Failure::Usage(format!(
        "{} exists and does not match this Job's results; remove the earlier files or choose \
         another --dir",
        neutralize(&path.to_string_lossy())
    ))
}

fn describe_error(path: &Path, error: io::Error) -> Failure {
    Failure::Incomplete(format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_only_files_that_are_no_longer_results() {
        let root = tempfile::tempdir().unwrap();
        let partial = PartialDirectory::create(root.path()).unwrap();
        let record = |names: &[&str], is_whole| {
            let paths = Vec::from_iter(names.iter().map(PathBuf::from));
            record_files(root.path(), &partial, &paths, is_whole)
        };
        record(&["a"], true).unwrap();
        for name in ["a", "own"] {
            fs::write(root.path().join(name), "").unwrap();
        }
        record(&["a", "b"], true).unwrap();
        record(&["b"], false).unwrap();
        assert!(record(&["b"], true).unwrap_err().to_string().contains("/a exists"));
        fs::remove_file(root.path().join("a")).unwrap();
        record(&["b"], true).unwrap();
    }
}
