//! Writes results to `DIR/INDEX/stdout` and `DIR/INDEX/stderr`.
//!
//! A file gets its name only when it is whole, and an existing result is never changed.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use piecework_batch_api::items::ItemIndexes;
use piecework_client::untyped::Failure;
use piecework_explain::text::neutralize;
use piecework_jobs::results::{
    ItemOutcome, ItemResult,
    collect::{PartialDirectory, have_same_bytes, move_file},
};
use piecework_logs::Stream;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::TempDir;

/// Lists the collected files in the directory, separated by NUL, to tell them from the user's own.
const FILE_LIST: &str = ".piecework-files";
/// The files of an item, in the order of [`Stream`].
const NAMES: [&str; 2] = ["stdout", "stderr"];

/// Creates the directory, and one for unfinished files. Fails if it has items other than `indexes`,
/// which would pass for results.
pub(super) fn prepare(root: &Path, indexes: &ItemIndexes) -> Result<ResultWriter, Failure> {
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
    ResultWriter::start(root).map_err(describe)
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
    /// For stdout and stderr.
    files: [File; 2],
    item: StagedItem,
}

/// A directory with the output of one item.
struct StagedItem {
    staging: TempDir,
    target: PathBuf,
    /// Whether stdout and stderr have any bytes.
    is_written: [bool; 2],
}

impl ItemFiles {
    pub fn write(&mut self, stream: Stream, bytes: &[u8]) -> Result<(), Failure> {
        self.item.is_written[stream as usize] = true;
        let written = self.files[stream as usize].write_all(bytes);
        written.map_err(|error| describe_error(&self.item.target, error))
    }
}

/// Syncs finished items and gives them their names, while the next ones are written. Those that
/// finish during a sync share the next.
pub(super) struct ResultWriter {
    pub root: PathBuf,
    pub partial: Arc<PartialDirectory>,
    publisher: Option<Publisher>,
}

struct Publisher {
    queue: mpsc::Sender<StagedItem>,
    thread: JoinHandle<Result<(), Failure>>,
}

impl ResultWriter {
    fn start(root: &Path) -> io::Result<Self> {
        let partial = Arc::new(PartialDirectory::create(root)?);
        let (queue, items) = mpsc::channel::<StagedItem>();
        let shared = partial.clone();
        let thread = thread::Builder::new().spawn(move || {
            while let Ok(first) = items.recv() {
                let group = Vec::from_iter([first].into_iter().chain(items.try_iter()));
                let files = Vec::from_iter(group.iter().flat_map(StagedItem::list_unsynced));
                shared.sync(&files).map_err(|error| describe_error(&group[0].target, error))?;
                group.into_iter().try_for_each(StagedItem::publish)?;
            }
            Ok(())
        })?;
        Ok(Self { root: root.to_owned(), partial, publisher: Some(Publisher { queue, thread }) })
    }

    /// Returns `None` if the item has not succeeded. Fails if a file suggests otherwise.
    pub fn create_files(&self, item: &ItemResult) -> Result<Option<ItemFiles>, Failure> {
        let target = self.root.join(item.index.to_string());
        if item.outcome != ItemOutcome::Succeeded {
            let stale = target.join("stdout");
            return if stale.exists() { Err(describe_conflict(&stale)) } else { Ok(None) };
        }
        self.stage(target).map(Some).map_err(|error| describe_error(&self.root, error))
    }

    fn stage(&self, target: PathBuf) -> io::Result<ItemFiles> {
        let staging = self.partial.create_child()?;
        let [stdout, stderr] = NAMES.map(|name| File::create_new(staging.path().join(name)));
        let item = StagedItem { staging, target, is_written: [false; 2] };
        Ok(ItemFiles { files: [stdout?, stderr?], item })
    }

    /// Queues an item whose output is whole. Fails if an earlier one could not be published.
    pub fn commit(&mut self, ItemFiles { files, item }: ItemFiles) -> Result<(), Failure> {
        drop(files);
        let is_queued = self.publisher.as_ref().is_some_and(|to| to.queue.send(item).is_ok());
        if is_queued { Ok(()) } else { self.finish() }
    }

    /// Waits until the committed items have their names.
    pub fn finish(&mut self) -> Result<(), Failure> {
        let Some(Publisher { queue, thread }) = self.publisher.take() else { return Ok(()) };
        drop(queue);
        thread.join().expect("the publisher does not panic")
    }
}

impl Drop for ResultWriter {
    fn drop(&mut self) {
        // The command has failed already, but what it has read is still worth keeping.
        let _ = self.finish();
    }
}

impl StagedItem {
    /// Leaves out empty files, which are always whole, and those that are only compared.
    fn list_unsynced(&self) -> impl Iterator<Item = PathBuf> {
        let written = NAMES.into_iter().zip(self.is_written).filter(|(_, is_written)| *is_written);
        let new = written.filter(|(name, _)| !self.target.join(name).exists());
        new.map(|(name, _)| self.staging.path().join(name))
    }

    /// Gives the files their names. `stdout` never comes first, so it implies `stderr`.
    fn publish(mut self) -> Result<(), Failure> {
        let staging = self.staging.path();
        if renameat_with(CWD, staging, CWD, &self.target, RenameFlags::NOREPLACE).is_ok() {
            self.staging.disable_cleanup(true);
            return Ok(());
        }
        // An item may have returned a link of this name.
        if self.target.is_symlink() {
            return Err(describe_conflict(&self.target));
        }
        let mut new = Vec::new();
        for name in NAMES.into_iter().rev() {
            let path = self.target.join(name);
            match have_same_bytes(&path, &staging.join(name)) {
                Ok(true) => {}
                Ok(false) => return Err(describe_conflict(&path)),
                Err(error) if error.kind() == ErrorKind::NotFound => new.push((name, path)),
                Err(error) => return Err(describe_error(&path, error)),
            }
        }
        for (name, path) in new {
            fs::create_dir_all(&self.target)
                .and_then(|()| move_file(&staging.join(name), &path))
                .map_err(|error| describe_error(&path, error))?;
        }
        Ok(())
    }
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

    /// Writes `stdout` for each of 50 items.
    fn write_items(root: &Path, stdout: &str) -> Result<(), Failure> {
        let mut writer = prepare(root, &ItemIndexes::from_count(50))?;
        for index in 0..50 {
            let mut files = writer.stage(root.join(index.to_string())).unwrap();
            files.write(Stream::Stdout, stdout.as_bytes())?;
            writer.commit(files)?;
        }
        writer.finish()
    }

    #[test]
    fn completes_an_earlier_download_and_changes_no_result() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir(root.join("7")).unwrap();
        fs::write(root.join("7/own"), "own").unwrap();
        write_items(root, "old").unwrap();
        fs::remove_file(root.join("9/stdout")).unwrap();
        write_items(root, "old").unwrap();
        let error = write_items(root, "new").unwrap_err().to_string();
        assert!(error.contains("/0/stdout exists"), "{error}");
        let read = |path: String| fs::read_to_string(root.join(path)).unwrap();
        for index in 0..50 {
            assert_eq!(NAMES.map(|name| read(format!("{index}/{name}"))), ["old", ""]);
        }
        assert_eq!(read("7/own".into()), "own");
        assert_eq!(fs::read_dir(root).unwrap().count(), 50);
    }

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
