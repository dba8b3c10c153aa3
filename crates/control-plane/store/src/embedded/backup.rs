//! Online backup and restore of the embedded store.
//!
//! A backup is a single SQLite file with the store and any attachments. Neither operation
//! overwrites an existing file or store. A restored store skips ahead so that it does not reuse
//! revisions issued after the backup.

use std::{os::unix::fs::PermissionsExt, path::Path, time::Duration};

use rusqlite::{Connection, OpenFlags, OptionalExtension, params};

use super::{
    DATABASE_FILE,
    directory_lock::{self, DirectoryLock},
    sqlite::database::{Database, connect},
};
use crate::{
    error::{BackupError, Error},
    model::Revision,
};

/// The number of revisions that a restore skips, to cover those issued after the backup was taken.
pub const RESTORE_REVISION_BUMP: u64 = 100_000_000;
/// The name of the database file while a restore is in progress.
const PARTIAL_RESTORE_FILE: &str = "restore.partial";

/// The name and content of a text file stored in a backup.
pub type Attachment = (String, String);

/// Copies the store in `directory` to the new file `to` (mode 0600). The store may be in use.
///
/// `add_history` gets the path of the unfinished copy, and may add the tables `history_files`,
/// `content_files` and `claim_files`.
///
/// # Errors
///
/// Returns [`Error::Backup`] if there is no store or `to` exists, and [`Error::Backend`] if reading
/// or writing fails. Errors from `add_history` are passed on.
pub fn backup(
    directory: &Path,
    to: &Path,
    attachments: &[Attachment],
    add_history: impl FnOnce(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let source = directory.join(DATABASE_FILE);
    let sqlite_error =
        |cause: rusqlite::Error| Error::backend(&format!("back up {}", source.display()), cause);
    let io_error =
        |cause: std::io::Error| Error::backend(&format!("write {}", to.display()), cause);
    if !source.exists() {
        return Err(Error::Backup(BackupError::StoreNotFound(directory.to_owned())));
    }
    if to.try_exists().map_err(io_error)? {
        return Err(Error::Backup(BackupError::FileExists(to.to_owned())));
    }
    // Create the file before SQLite does, so that it is never readable by other users. An error
    // removes it, because partial files would accumulate on a full disk.
    let parent = std::path::absolute(to).map_err(io_error)?.with_file_name("");
    let partial = tempfile::NamedTempFile::with_suffix_in(".partial", &parent).map_err(io_error)?;
    let partial = partial.into_temp_path();
    let connection = Connection::open_with_flags(&source, OpenFlags::SQLITE_OPEN_READ_WRITE)
        .map_err(sqlite_error)?;
    connection.execute("VACUUM INTO ?1", [partial.to_string_lossy()]).map_err(sqlite_error)?;
    let copy = Connection::open(&partial).map_err(sqlite_error)?;
    let attach = || -> rusqlite::Result<()> {
        copy.execute_batch(
            "CREATE TABLE attachments (name TEXT PRIMARY KEY, content TEXT NOT NULL) STRICT;",
        )?;
        for (name, content) in attachments {
            copy.execute(
                "INSERT INTO attachments (name, content) VALUES (?1, ?2)",
                params![name, content],
            )?;
        }
        Ok(())
    };
    attach().map_err(sqlite_error)?;
    copy.close().map_err(|(_, cause)| sqlite_error(cause))?;
    add_history(&partial)?;
    std::fs::File::open(&partial).and_then(|file| file.sync_all()).map_err(io_error)?;
    partial.persist_noclobber(to).map_err(|failure| io_error(failure.error))?;
    std::fs::File::open(parent).and_then(|parent| parent.sync_all()).map_err(io_error)
}

fn rename_durably(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::rename(from, to)?;
    std::fs::File::open(std::path::absolute(to)?.parent().unwrap_or(to))?.sync_all()
}

/// Restores a backup into `directory` and returns the new store's revision.
///
/// `save_attachments` runs before the store is moved into place, so a restored store always has its
/// attachments. `min_revision` must exceed the revisions of all earlier restores, which the backup
/// does not record.
///
/// # Errors
///
/// Returns [`Error::Backup`] if `from` is not a valid backup or a store already exists,
/// [`Error::InUse`] if a server is using the directory, and [`Error::Backend`] on I/O failure.
/// Errors from `save_attachments` are passed on.
pub fn restore(
    from: &Path,
    directory: &Path,
    min_revision: Revision,
    save_attachments: impl FnOnce(&[Attachment]) -> Result<(), Error>,
) -> Result<Revision, Error> {
    let sqlite_error =
        |cause: rusqlite::Error| Error::backend(&format!("restore {}", from.display()), cause);
    directory_lock::create_private(directory, true)?;
    let _lock = DirectoryLock::acquire(directory)?;
    let target = directory.join(DATABASE_FILE);
    // SQLite would apply a leftover WAL to the restored database.
    if file_exists(directory, DATABASE_FILE)?
        || file_exists(directory, &format!("{DATABASE_FILE}-wal"))?
    {
        return Err(Error::Backup(BackupError::StoreExists(directory.to_owned())));
    }
    let remove_partial = || {
        for suffix in ["", "-wal", "-shm", "-journal"] {
            let _ = std::fs::remove_file(directory.join(format!("{PARTIAL_RESTORE_FILE}{suffix}")));
        }
    };
    remove_partial();
    let partial = directory.join(PARTIAL_RESTORE_FILE);
    let io_error = |cause: std::io::Error| {
        Error::backend(&format!("copy {} to {}", from.display(), directory.display()), cause)
    };
    std::fs::copy(from, &partial).map_err(io_error)?;
    std::fs::set_permissions(&partial, std::fs::Permissions::from_mode(0o600)).map_err(io_error)?;
    let prepared = prepare_restored_database(&partial, min_revision, sqlite_error)
        .and_then(|(revision, attachments)| save_attachments(&attachments).map(|()| revision));
    let revision = prepared.inspect_err(|_| remove_partial())?;
    std::fs::File::open(&partial).and_then(|file| file.sync_all()).map_err(io_error)?;
    rename_durably(&partial, &target).map_err(io_error)?;
    Ok(revision)
}

/// Fails if a restore was interrupted. Otherwise an empty store would be served with the restored
/// CA, and agents would terminate all their Pods.
pub(super) fn reject_partial_restore(directory: &Path) -> Result<(), Error> {
    if file_exists(directory, PARTIAL_RESTORE_FILE)? && !file_exists(directory, DATABASE_FILE)? {
        let partial = directory.join(PARTIAL_RESTORE_FILE);
        return Err(Error::Backup(BackupError::IncompleteRestore(partial)));
    }
    Ok(())
}

/// Returns whether the file exists, failing if that cannot be determined.
fn file_exists(directory: &Path, name: &str) -> Result<bool, Error> {
    directory
        .join(name)
        .try_exists()
        .map_err(|cause| Error::backend(&format!("access {}", directory.display()), cause))
}

/// Validates the backup, extracts its attachments and bumps the revision.
fn prepare_restored_database(
    file: &Path,
    min_revision: Revision,
    sqlite_error: impl Fn(rusqlite::Error) -> Error,
) -> Result<(Revision, Vec<Attachment>), Error> {
    let connection = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)
        .map_err(&sqlite_error)?;
    let count_tables_sql =
        "SELECT count(*) FROM sqlite_schema WHERE name IN ('attachments', 'changes', 'counters')";
    if connection
        .query_row(count_tables_sql, [], |row| row.get::<_, i64>(0))
        .map_err(&sqlite_error)?
        != 3
    {
        return Err(Error::Backup(BackupError::NotABackup));
    }
    let integrity: String = connection
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .map_err(&sqlite_error)?;
    if integrity != "ok" {
        return Err(Error::Backup(BackupError::Corrupt(integrity)));
    }
    let extract = || -> rusqlite::Result<Vec<Attachment>> {
        let attachments = connection
            .prepare("SELECT name, content FROM attachments ORDER BY name")?
            .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
            .collect::<rusqlite::Result<Vec<_>>>()?;
        let newest: Option<i64> = connection
            .query_row("SELECT max(revision) FROM changes", [], |row| row.get(0))
            .optional()?
            .flatten();
        let reserved: i64 =
            connection.query_row("SELECT max(value) FROM counters", [], |row| row.get(0))?;
        let bumped = newest
            .unwrap_or(0)
            .max(reserved)
            .saturating_add(RESTORE_REVISION_BUMP.cast_signed())
            .max(min_revision.cast_signed());
        connection.execute("UPDATE counters SET value = ?1 WHERE name = 'reserved'", [bumped])?;
        connection.execute_batch(
            "DROP TABLE attachments; DROP TABLE IF EXISTS history_files;
            DROP TABLE IF EXISTS content_files; DROP TABLE IF EXISTS claim_files; VACUUM;",
        )?;
        Ok(attachments)
    };
    let attachments = extract().map_err(&sqlite_error)?;
    connection.close().map_err(|(_, cause)| sqlite_error(cause))?;
    // Opening runs crash recovery, which skips the reserved revisions and records them as lost.
    let (database, loaded) = Database::open(file, 0, Duration::ZERO, true)?;
    drop(database);
    let journal = connect(file, true)?;
    journal.query_row("PRAGMA journal_mode = DELETE", [], |_| Ok(())).map_err(&sqlite_error)?;
    journal.close().map_err(|(_, cause)| sqlite_error(cause))?;
    Ok((loaded.revision, attachments))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{
        EmbeddedOptions, EmbeddedStore, Store,
        tests::conformance::{expect_compacted, list_keys, set},
    };

    #[tokio::test]
    async fn restores_online_backup_above_issued_revisions() {
        let directory = tempfile::tempdir().unwrap();
        let store_dir = directory.path().join("a");
        let file = directory.path().join("backup");
        let restore_dir = directory.path().join("b");
        let store = EmbeddedStore::open(&store_dir, EmbeddedOptions::default()).unwrap();
        let backed_up = set(&*store, "/k", "kept").await;
        let attachments = vec![("ca.crt".to_owned(), "text".to_owned())];
        backup(&store_dir, &file, &attachments, |_| Ok(())).unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let lost = set(&*store, "/k", "lost").await;
        assert!(
            backup(&store_dir, &file, &[], |_| Ok(())).unwrap_err().to_string().contains("exists")
        );

        assert!(matches!(
            restore(&file, &restore_dir, 0, |_| Err(Error::Closed)),
            Err(Error::Closed)
        ));
        std::fs::write(restore_dir.join(PARTIAL_RESTORE_FILE), "interrupted restore").unwrap();
        assert!(
            EmbeddedStore::open(&restore_dir, EmbeddedOptions::default())
                .is_err_and(|error| error.to_string().contains("restore again"))
        );
        let save_attachments = |actual: &[Attachment]| {
            assert_eq!(actual, attachments);
            Ok(())
        };
        let revision = restore(&file, &restore_dir, 0, save_attachments).unwrap();
        let restored = EmbeddedStore::open(&restore_dir, EmbeddedOptions::default()).unwrap();
        assert_eq!(restored.get("/k").await.unwrap().0.unwrap().value, "kept");
        assert!(revision > lost && restored.revision().await.unwrap() >= revision);
        // Clients at a lost revision must relist. Revisions in the backup remain readable.
        assert_eq!(expect_compacted(restored.watch("/", lost).await).0, lost);
        assert_eq!(list_keys(&*restored, "/", Some(backed_up)).await.unwrap(), ["/k"]);
        let newest = set(&*restored, "/k", "new").await;
        assert!(
            newest > lost
                && restore(&file, &directory.path().join("c"), newest + 1, save_attachments)
                    .unwrap()
                    > newest
        );
        drop(restored);
        assert!(
            restore(&file, &restore_dir, 0, save_attachments)
                .unwrap_err()
                .to_string()
                .contains("already contains a store")
        );
        std::fs::rename(
            restore_dir.join(DATABASE_FILE),
            restore_dir.join(format!("{DATABASE_FILE}-wal")),
        )
        .unwrap();
        assert!(
            restore(&file, &restore_dir, 0, save_attachments)
                .unwrap_err()
                .to_string()
                .contains("already contains a store")
        );
        assert!(matches!(restore(&file, &store_dir, 0, save_attachments), Err(Error::InUse(_))));
    }

    #[test]
    fn rejects_invalid_backups() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        let store_dir = directory.path().join("new");
        std::fs::write(&file, vec![b'x'; 8192]).unwrap();
        assert!(restore(&file, &store_dir, 0, |_| Ok(())).is_err());
        let foreign = directory.path().join("foreign");
        Connection::open(&foreign).unwrap().execute_batch("CREATE TABLE changes (x)").unwrap();
        assert!(
            restore(&foreign, &store_dir, 0, |_| Ok(()))
                .unwrap_err()
                .to_string()
                .contains("not a backup")
        );
        assert!(!store_dir.join(DATABASE_FILE).exists());
        assert!(
            backup(&store_dir, &directory.path().join("to"), &[], |_| Ok(()))
                .unwrap_err()
                .to_string()
                .contains("does not contain a store")
        );
    }

    #[test]
    fn failed_backup_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let store_dir = directory.path().join("a");
        let backups = directory.path().join("backups");
        std::fs::create_dir(&backups).unwrap();
        drop(EmbeddedStore::open(&store_dir, EmbeddedOptions::default()).unwrap());
        // Duplicate attachments fail after the database has been copied.
        let duplicates = vec![("ca.crt".to_owned(), "text".to_owned()); 2];
        assert!(backup(&store_dir, &backups.join("monday"), &duplicates, |_| Ok(())).is_err());
        assert_eq!(std::fs::read_dir(&backups).unwrap().count(), 0);
    }

    #[test]
    fn backup_leaves_the_files_beside_it_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        drop(EmbeddedStore::open(&path("store"), EmbeddedOptions::default()).unwrap());
        std::fs::write(path("monday.partial"), "mine").unwrap();
        backup(&path("store"), &path("monday"), &[], |_| Ok(())).unwrap();
        assert_eq!(std::fs::read_to_string(path("monday.partial")).unwrap(), "mine");
    }
}
