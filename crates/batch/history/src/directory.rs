//! The layout of an archive on disk.
//!
//! ```text
//! N/archive.db   the database; the highest N is current
//! N/outputs/     large outputs
//! N/replaced     exists if this generation replaced a damaged one
//! N/incomplete   exists if single records or attempts were lost
//! damaged/       the most recent damaged generation
//! limits.json    the retention limits, unless they are the defaults
//! lock           guards the layout, and every transaction of a shared archive
//! owner          the only host that may use the archive, if locks do not reach the others
//! partial/       a generation that is being salvaged or restored
//! runs/          one lock file per `piecework run`
//! shared         exists once the archive has been used through a network filesystem
//! ```
//!
//! A replacement never reuses a path. SQLite finds its WAL by name, so a process that still has the
//! damaged database open could otherwise corrupt the new one.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use piecework_fs::{pause, private::make_directory};
use procfs::{LockKind, process::Process};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::{
    lock::{self, Mode},
    owner,
};

const DAMAGED: &str = "damaged";
pub(crate) const INCOMPLETE: &str = "incomplete";
const LOCK: &str = "lock";
const PARTIAL: &str = "partial";
const REPLACED: &str = "replaced";
pub(crate) const SHARED: &str = "shared";

/// Creates and locks the archive directory. Dropping the result unlocks it.
pub(crate) fn lock(root: &Path) -> io::Result<(File, pause::Guard)> {
    let guard = pause::defer();
    let locked = make_directory(root).and_then(|()| {
        let file = lock::open(&root.join(LOCK), Mode::Exclusive)?;
        owner::claim(root, piecework_fs::has_global_locks(&file)?)?;
        Ok((file, guard))
    });
    locked.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot use {}: {error}", root.display()))
    })
}

/// Returns the PID of a stopped process that keeps others out of the archive.
pub(crate) fn find_stopped_holder(root: &Path) -> Option<i32> {
    let current = Generation { root: root.to_owned(), number: list_generations(root).ok()?.pop()? };
    let files = [root.join(LOCK), current.database(), current.path().join("archive.db-shm")];
    let inodes = files.map(|path| fs::metadata(path).ok().map(|file| file.ino()));
    let locks = procfs::locks().ok()?.into_iter();
    let held = locks
        .filter(|lock| matches!(lock.kind, LockKind::Write) && inodes.contains(&Some(lock.inode)));
    held.filter_map(|lock| lock.pid).find(|pid| {
        Process::new(*pid).and_then(|process| process.stat()).is_ok_and(|stat| stat.state == 'T')
    })
}

/// Treats the removal of something that does not exist as a success.
pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Returns the numbers of the generations in ascending order.
pub(crate) fn list_generations(root: &Path) -> io::Result<Vec<u64>> {
    let mut numbers: Vec<u64> = Vec::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let number = entry.file_name().to_string_lossy().parse::<u64>();
        numbers.extend(number.ok().filter(|_| !is_foreign(&entry.path())));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns whether a directory has only files that no generation has. Earlier releases accepted a
/// data directory with the user's own files, such as `history/2024`.
fn is_foreign(path: &Path) -> bool {
    let is_own = |name: &str| ["archive.db", "outputs", INCOMPLETE, REPLACED].contains(&name);
    let entries = Vec::from_iter(fs::read_dir(path).into_iter().flatten().flatten());
    !entries.is_empty() && !entries.iter().any(|entry| is_own(&entry.file_name().to_string_lossy()))
}

/// Returns whether a damaged generation is kept.
pub(crate) fn has_damaged(root: &Path) -> bool {
    root.join(DAMAGED).exists()
}

/// Durably removes the damaged generation, if any.
pub(crate) fn remove_damaged(root: &Path) -> io::Result<()> {
    let _lock = lock(root)?;
    ignore_missing(fs::remove_dir_all(root.join(DAMAGED)))?;
    File::open(root)?.sync_all()
}

/// Returns the free space on the filesystem of `path`, in bytes.
pub(crate) fn measure_free_space(path: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(path)?;
    // A total of zero means that there is no limit.
    Ok(if stats.f_blocks == 0 { u64::MAX } else { stats.f_bavail.saturating_mul(stats.f_frsize) })
}

/// One database and its output files.
#[derive(Clone)]
pub(crate) struct Generation {
    pub(crate) root: PathBuf,
    pub(crate) number: u64,
}

impl Generation {
    /// Finds or creates the current generation and moves older ones aside. Requires [`lock()`].
    pub(crate) fn find_current(root: &Path) -> io::Result<Self> {
        let mut numbers = list_generations(root)?;
        let current = Generation { root: root.to_owned(), number: numbers.pop().unwrap_or(1) };
        make_directory(&current.path())?;
        for older in numbers {
            File::create(current.path().join(REPLACED))?.sync_all()?;
            ignore_missing(fs::remove_dir_all(root.join(DAMAGED)))?;
            fs::rename(root.join(older.to_string()), root.join(DAMAGED))?;
        }
        Ok(current)
    }

    /// Lets `fill` write a generation, and then makes it current atomically. Requires [`lock()`].
    pub(crate) fn create_next(
        root: &Path,
        fill: impl FnOnce(&Self) -> crate::Result<()>,
    ) -> crate::Result<Self> {
        let number = list_generations(root)?.pop().unwrap_or(0) + 1;
        let partial = Generation { root: root.join(PARTIAL), number };
        ignore_missing(fs::remove_dir_all(&partial.root))?;
        make_directory(&partial.path())?;
        let created = fill(&partial).and_then(|()| {
            for path in [partial.database(), partial.outputs(), partial.path()] {
                File::open(path)?.sync_all()?;
            }
            fs::rename(partial.path(), root.join(number.to_string()))?;
            File::open(root)?.sync_all()?;
            Ok(Self::find_current(root)?)
        });
        let _ = fs::remove_dir_all(&partial.root);
        created
    }

    /// Excludes other hosts until the result is dropped, and makes their changes visible.
    pub(crate) fn lock_and_refresh(&self) -> io::Result<File> {
        let lock = lock::open(&self.root.join(LOCK), Mode::Exclusive)?;
        self.refresh();
        Ok(lock)
    }

    /// Makes the kernel revalidate cached attributes and pages. Requires [`lock()`] and a shared
    /// archive, because closing the database releases the locks that SQLite holds on it.
    pub(crate) fn refresh(&self) {
        for path in [self.root.clone(), self.database(), self.path().join("archive.db-journal")] {
            let _ = statx(CWD, &path, AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS);
            let _ = File::open(path);
        }
    }

    pub(crate) fn replaced_at(&self) -> Option<Timestamp> {
        self.read_marker(REPLACED)
    }

    pub(crate) fn last_loss_at(&self) -> Option<Timestamp> {
        self.read_marker(INCOMPLETE)
    }

    /// Notes a loss in an empty file, which even a full disk usually accepts.
    pub(crate) fn record_loss(&self) -> io::Result<()> {
        File::create(self.path().join(INCOMPLETE))?.sync_all()?;
        File::open(self.path())?.sync_all()
    }

    /// Removes the damaged generation and the notices of losses once they have expired.
    pub(crate) fn expire_damage(&self, has_expired: impl Fn(Timestamp) -> bool) -> io::Result<()> {
        if self.replaced_at().is_some_and(&has_expired) {
            remove_damaged(&self.root)?;
            ignore_missing(fs::remove_file(self.path().join(REPLACED)))?;
        }
        if self.last_loss_at().is_some_and(has_expired) {
            ignore_missing(fs::remove_file(self.path().join(INCOMPLETE)))?;
        }
        Ok(())
    }

    fn read_marker(&self, name: &str) -> Option<Timestamp> {
        fs::metadata(self.path().join(name)).ok()?.modified().ok()?.try_into().ok()
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.root.join(self.number.to_string())
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.path().join("archive.db")
    }

    pub(crate) fn wal(&self) -> PathBuf {
        self.path().join("archive.db-wal")
    }

    pub(crate) fn outputs(&self) -> PathBuf {
        self.path().join("outputs")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_directories_with_other_files_are_no_generations() {
        let root = tempfile::tempdir().unwrap();
        let files = ["2024", "2025", "2026"].map(|year| root.path().join(year).join("sales.csv"));
        for file in &files {
            fs::create_dir(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        assert_eq!(Generation::find_current(root.path()).unwrap().number, 1);
        assert!(files.iter().all(|file| file.exists()));
    }
}
