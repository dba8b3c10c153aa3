//! Backups of a store that may be in use, and the way back.
//!
//! In: a store's directory, a file, texts to keep with it. Out: one SQLite file that holds all of it, or a new directory. Never: an
//! existing file or store overwritten; revisions that somebody saw after the backup given out again.

use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags, OptionalExtension, params};

use super::DATABASE_FILE;
use super::directory_lock::{self, DirectoryLock};
use super::sqlite::database::{Database, connect};
use crate::error::{BackupError, Error};
use crate::model::Revision;

/// Revisions that a server may have given out after a backup was made; a restored store goes on above them.
pub const RESTORED_ABOVE: u64 = 100_000_000;
/// What a store is called until its restoration is complete.
const PARTIAL: &str = "restore.partial";

/// A text that travels with a backup: (name, content).
pub type Attachment = (String, String);

/// Copies the store of `directory`, also while a server uses it, into the new file `to` (mode 0600).
///
/// Errors: `Backup` when there is no store or `to` exists; `Backend` when `to` cannot be written.
pub fn backup(directory: &Path, to: &Path, attachments: &[Attachment]) -> Result<(), Error> {
    let source = directory.join(DATABASE_FILE);
    let failed = |cause: rusqlite::Error| Error::backend(&format!("back up {}", source.display()), cause);
    let cannot = |cause: std::io::Error| Error::backend(&format!("write {}", to.display()), cause);
    if !source.exists() {
        return Err(Error::Backup(BackupError::StoreNotFound(directory.to_owned())));
    }
    if to.try_exists().map_err(cannot)? {
        return Err(Error::Backup(BackupError::FileExists(to.to_owned())));
    }
    let mut name = to.file_name().unwrap_or_default().to_owned();
    name.push(".partial");
    let partial = to.with_file_name(name);
    let _ = std::fs::remove_file(&partial);
    let write = || -> Result<(), Error> {
        // Made before SQLite opens it, so that nobody else may read it at any moment.
        std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial).map_err(cannot)?;
        let connection = Connection::open_with_flags(&source, OpenFlags::SQLITE_OPEN_READ_WRITE).map_err(failed)?;
        connection.execute("VACUUM INTO ?1", [partial.to_string_lossy()]).map_err(failed)?;
        let copy = Connection::open(&partial).map_err(failed)?;
        let attach = || -> rusqlite::Result<()> {
            copy.execute_batch("CREATE TABLE attachments (name TEXT PRIMARY KEY, content TEXT NOT NULL) STRICT;")?;
            for (name, content) in attachments {
                copy.execute("INSERT INTO attachments (name, content) VALUES (?1, ?2)", params![name, content])?;
            }
            Ok(())
        };
        attach().map_err(failed)?;
        copy.close().map_err(|(_, cause)| failed(cause))?;
        std::fs::File::open(&partial).and_then(|file| file.sync_all()).map_err(cannot)?;
        rename_durably(&partial, to).map_err(cannot)
    };
    let written = write();
    if written.is_err() {
        // The next backup mostly has another name: what a full disk cut short would stay there, night after night.
        let _ = std::fs::remove_file(&partial);
    }
    written
}

fn rename_durably(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::rename(from, to)?;
    std::fs::File::open(std::path::absolute(to)?.parent().unwrap_or(to))?.sync_all()
}

/// Makes the store of `directory` from a backup. `take` gets what was attached before the store is there: whoever finds the one finds the
/// other. `least`: a revision above those of all earlier restorations; no backup knows of them. Out: the newest revision of the new
/// store.
///
/// Errors: `Backup` when `from` is no backup, or a store is there already; `InUse` when a server runs there.
pub fn restore(
    from: &Path,
    directory: &Path,
    least: Revision,
    take: impl FnOnce(&[Attachment]) -> Result<(), Error>,
) -> Result<Revision, Error> {
    let failed = |cause: rusqlite::Error| Error::backend(&format!("restore {}", from.display()), cause);
    directory_lock::create_private(directory, true)?;
    let _lock = DirectoryLock::acquire(directory)?;
    let target = directory.join(DATABASE_FILE);
    // SQLite would apply the log of the store that was there to the new one.
    if has(directory, DATABASE_FILE)? || has(directory, &format!("{DATABASE_FILE}-wal"))? {
        return Err(Error::Backup(BackupError::StoreExists(directory.to_owned())));
    }
    let clear = || {
        for ending in ["", "-wal", "-shm", "-journal"] {
            let _ = std::fs::remove_file(directory.join(format!("{PARTIAL}{ending}")));
        }
    };
    clear();
    let partial = directory.join(PARTIAL);
    let cannot = |cause: std::io::Error| Error::backend(&format!("copy {} to {}", from.display(), directory.display()), cause);
    std::fs::copy(from, &partial).map_err(cannot)?;
    std::fs::set_permissions(&partial, std::fs::Permissions::from_mode(0o600)).map_err(cannot)?;
    let taken = prepare(&partial, least, failed).and_then(|(revision, attachments)| take(&attachments).map(|()| revision));
    let revision = taken.inspect_err(|_| clear())?;
    std::fs::File::open(&partial).and_then(|file| file.sync_all()).map_err(cannot)?;
    rename_durably(&partial, &target).map_err(cannot)?;
    Ok(revision)
}

/// An empty store would be made there, under the restored authority: agents would trust it, and end all their Pods.
pub(super) fn refuse_half_restored(directory: &Path) -> Result<(), Error> {
    if has(directory, PARTIAL)? && !has(directory, DATABASE_FILE)? {
        let partial = directory.join(PARTIAL);
        return Err(Error::Backup(BackupError::IncompleteRestore(partial)));
    }
    Ok(())
}

/// What cannot be looked at is not taken for absent.
fn has(directory: &Path, name: &str) -> Result<bool, Error> {
    directory.join(name).try_exists().map_err(|cause| Error::backend(&format!("look into {}", directory.display()), cause))
}

/// Checks the file, takes the attachments out, and moves the revisions on.
fn prepare(file: &Path, least: Revision, failed: impl Fn(rusqlite::Error) -> Error) -> Result<(Revision, Vec<Attachment>), Error> {
    let connection = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE).map_err(&failed)?;
    let tables = "SELECT count(*) FROM sqlite_schema WHERE name IN ('attachments', 'changes', 'counters')";
    if connection.query_row(tables, [], |row| row.get::<_, i64>(0)).map_err(&failed)? != 3 {
        return Err(Error::Backup(BackupError::NotABackup));
    }
    let state: String = connection.query_row("PRAGMA integrity_check", [], |row| row.get(0)).map_err(&failed)?;
    if state != "ok" {
        return Err(Error::Backup(BackupError::Corrupt(state)));
    }
    let take = || -> rusqlite::Result<Vec<Attachment>> {
        let attachments = connection
            .prepare("SELECT name, content FROM attachments ORDER BY name")?
            .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
            .collect::<rusqlite::Result<Vec<_>>>()?;
        let newest: Option<i64> = connection.query_row("SELECT max(revision) FROM changes", [], |row| row.get(0)).optional()?.flatten();
        let reserved: i64 = connection.query_row("SELECT max(value) FROM counters", [], |row| row.get(0))?;
        let above = newest.unwrap_or(0).max(reserved).saturating_add(RESTORED_ABOVE.cast_signed()).max(least.cast_signed());
        connection.execute("UPDATE counters SET value = ?1 WHERE name = 'reserved'", [above])?;
        connection.execute_batch("DROP TABLE attachments;")?;
        Ok(attachments)
    };
    let attachments = take().map_err(&failed)?;
    connection.close().map_err(|(_, cause)| failed(cause))?;
    // Opening it does what is done after a crash: goes on above all reserved revisions, and remembers which ones are lost.
    let (database, loaded) = Database::open(file, 0, Duration::ZERO, true)?;
    drop(database);
    let journal = connect(file, true)?;
    journal.query_row("PRAGMA journal_mode = DELETE", [], |_| Ok(())).map_err(&failed)?;
    journal.close().map_err(|(_, cause)| failed(cause))?;
    Ok((loaded.revision, attachments))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::tests::conformance::{compacted, keys, set};
    use crate::{EmbeddedOptions, EmbeddedStore, Store};

    #[tokio::test]
    async fn a_backup_of_a_running_store_comes_back_above_all_that_was_seen() {
        let directory = tempfile::tempdir().unwrap();
        let (place, file, other) = (directory.path().join("a"), directory.path().join("backup"), directory.path().join("b"));
        let store = EmbeddedStore::open(&place, EmbeddedOptions::default()).unwrap();
        let kept = set(&*store, "/k", "kept").await;
        let attachments = vec![("ca.crt".to_owned(), "text".to_owned())];
        backup(&place, &file, &attachments).unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let lost = set(&*store, "/k", "lost").await;
        assert!(backup(&place, &file, &[]).unwrap_err().to_string().contains("exists"));

        assert!(matches!(restore(&file, &other, 0, |_| Err(Error::Closed)), Err(Error::Closed)));
        std::fs::write(other.join(PARTIAL), "as a kill leaves it").unwrap();
        assert!(EmbeddedStore::open(&other, EmbeddedOptions::default()).is_err_and(|error| error.to_string().contains("restore again")));
        let take = |back: &[Attachment]| {
            assert_eq!(back, attachments);
            Ok(())
        };
        let revision = restore(&file, &other, 0, take).unwrap();
        let restored = EmbeddedStore::open(&other, EmbeddedOptions::default()).unwrap();
        assert_eq!(restored.get("/k").await.unwrap().0.unwrap().value, "kept");
        assert!(revision > lost && restored.revision().await.unwrap() >= revision);
        // Who saw what is lost lists again; who saw only what is kept goes on.
        assert_eq!(compacted(restored.watch("/", lost).await).0, lost);
        assert_eq!(keys(&*restored, "/", Some(kept)).await.unwrap(), ["/k"]);
        let newest = set(&*restored, "/k", "new").await;
        assert!(newest > lost && restore(&file, &directory.path().join("c"), newest + 1, take).unwrap() > newest);
        drop(restored);
        assert!(restore(&file, &other, 0, take).unwrap_err().to_string().contains("holds a store already"));
        std::fs::rename(other.join(DATABASE_FILE), other.join(format!("{DATABASE_FILE}-wal"))).unwrap();
        assert!(restore(&file, &other, 0, take).unwrap_err().to_string().contains("holds a store already"));
        assert!(matches!(restore(&file, &place, 0, take), Err(Error::InUse(_))));
    }

    #[test]
    fn what_is_no_backup_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (file, place) = (directory.path().join("file"), directory.path().join("new"));
        std::fs::write(&file, vec![b'x'; 8192]).unwrap();
        assert!(restore(&file, &place, 0, |_| Ok(())).is_err());
        let foreign = directory.path().join("foreign");
        Connection::open(&foreign).unwrap().execute_batch("CREATE TABLE changes (x)").unwrap();
        assert!(restore(&foreign, &place, 0, |_| Ok(())).unwrap_err().to_string().contains("not a backup"));
        assert!(!place.join(DATABASE_FILE).exists());
        assert!(backup(&place, &directory.path().join("to"), &[]).unwrap_err().to_string().contains("is no store"));
    }

    #[test]
    fn a_backup_that_fails_takes_no_room() {
        let directory = tempfile::tempdir().unwrap();
        let (place, backups) = (directory.path().join("a"), directory.path().join("backups"));
        std::fs::create_dir(&backups).unwrap();
        drop(EmbeddedStore::open(&place, EmbeddedOptions::default()).unwrap());
        // Refused after the copy was made.
        let twice = vec![("ca.crt".to_owned(), "text".to_owned()); 2];
        assert!(backup(&place, &backups.join("monday"), &twice).is_err());
        assert_eq!(std::fs::read_dir(&backups).unwrap().count(), 0);
    }
}
