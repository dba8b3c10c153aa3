//! Copies an archive into a SQLite backup file, and back.
//!
//! The table `history_files` holds the files of one generation in chunks, because an output can
//! exceed the size of a SQLite value. `content_files` holds those of the content store, and
//! `claim_files` a tar archive of each directory with claims.

use std::{
    fs::{File, OpenOptions},
    io::{self, ErrorKind, Read, Seek, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Component, Path},
};

use piecework_fs::private;
use rusqlite::{Connection, OpenFlags};

use crate::{
    Archive, Error, Result, Retention,
    database::Database,
    directory::{self, Generation, INCOMPLETE},
    outputs,
    retention::LIMITS_FILE,
};

const HISTORY: &str = "history_files";
const CONTENT: &str = "content_files";
const CLAIMS: &str = "claim_files";
/// Where a data directory has the claims of its server, and those that local runs have kept.
pub const CLAIM_DIRECTORIES: [&str; 2] = ["volumes", "claims"];
const CHUNK_BYTES: u64 = 1 << 20;

/// What [`restore`] has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreOutcome {
    Restored,
    /// The directory already has an archive, which is unchanged.
    KeptExisting,
    /// The backup has no history. The new archive warns its readers of the gap.
    NotInBackup,
}

/// Adds the archive in `root`, which may be in use, to the SQLite database `file`. Returns the
/// number of records, or `None` if there is no archive.
///
/// # Errors
///
/// Fails if the archive cannot be read, or `file` and its directory cannot be written. `file` is
/// then unchanged.
pub fn backup(root: &Path, file: &Path) -> Result<Option<u32>> {
    if !root.try_exists()? {
        return Ok(None);
    }
    let snapshot = tempfile::NamedTempFile::new_in(std::path::absolute(file)?.with_file_name(""))?;
    if root.metadata()?.uid() == snapshot.as_file().metadata()?.uid() {
        // Salvages damage that no reader has met yet. Only the owner may, since it creates files.
        let _ = Database::new(Some(root.to_owned())).read(|db| {
            let verdict: String = db.query_value("PRAGMA quick_check(1)", [])?;
            if verdict == "ok" { Ok(()) } else { Err(Error::Damaged(verdict)) }
        });
    }
    let Some(number) = directory::list_generations(root)?.pop() else { return Ok(None) };
    let generation = Generation { root: root.to_owned(), number };
    Connection::open_with_flags(generation.database(), OpenFlags::SQLITE_OPEN_READ_WRITE)?
        .execute("VACUUM INTO ?", [snapshot.path().to_string_lossy()])?;
    let copy = Connection::open(snapshot.path())?;
    let records =
        copy.query_row("SELECT count(*) FROM jobs WHERE NOT removed", [], |row| row.get(0))?;

    let target = begin_table(file, HISTORY)?;
    add_file(&target, HISTORY, "archive.db", snapshot.reopen()?)?;
    add_file(&target, HISTORY, LIMITS_FILE, Retention::load(root)?.encode()?.as_bytes())?;
    if generation.last_loss_at().is_some() {
        add_file(&target, HISTORY, INCOMPLETE, io::empty())?;
    }
    for name in outputs::list_files(&crate::connection::Connection::from_sqlite(copy))? {
        match File::open(generation.outputs().join(&name)) {
            // Retention or a purge may have removed it since the snapshot.
            Err(error) if error.kind() == ErrorKind::NotFound && generation.path().exists() => {
                tracing::warn!("output {name} is missing, so readers of the backup report it lost");
            }
            output => add_file(&target, HISTORY, &format!("outputs/{name}"), output?)?,
        }
    }
    target.execute_batch("COMMIT")?;
    Ok(Some(records))
}

/// Adds the content store in `root`, which may be in use, to the SQLite database `file`. Call it
/// after everything that refers to content has been copied. Files of an earlier call are kept.
pub fn backup_content(root: &Path, file: &Path) -> Result<()> {
    if !root.try_exists()? {
        return Ok(());
    }
    let target = begin_table(file, CONTENT)?;
    // In this order, so that no tag is newer than the copy of the blobs.
    for kind in ["tags", "holds", "blobs"] {
        for entry in piecework_fs::walk_tree(root) {
            let entry = entry.map_err(piecework_fs::convert_walk_error)?;
            let path = entry.path();
            let name = path.strip_prefix(root).unwrap_or(path).to_string_lossy();
            let is_whole_file = entry.file_type().is_file() && !name.contains('#');
            if is_whole_file && path.parent().is_some_and(|parent| parent.ends_with(kind)) {
                match File::open(path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    content => add_file(&target, CONTENT, &name, content?)?,
                }
            }
        }
    }
    Ok(target.execute_batch("COMMIT")?)
}

/// Adds what [`backup_content`] has saved to the content store in `root`, keeping existing files.
pub fn restore_content(file: &Path, root: &Path) -> Result<()> {
    let source = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    if !has_table(&source, CONTENT)? {
        return Ok(());
    }
    private::make_directory(root)?;
    for name in list_names(&source, CONTENT)? {
        // The store ignores files with such a suffix, and removes them in time.
        let path = root.join(&name);
        let partial = root.join(format!("{name}#0"));
        if !path.try_exists()? {
            std::fs::create_dir_all(path.with_file_name(""))?;
            extract_file(&source, CONTENT, &name, &partial)?;
            std::fs::rename(partial, path)?;
        }
    }
    Ok(rustix::fs::syncfs(File::open(root)?).map_err(io::Error::from)?)
}

/// Adds the files of the claims in `data_dir`, which may be in use, to the SQLite database `file`.
pub fn backup_claims(data_dir: &Path, file: &Path) -> Result<()> {
    let scratch = std::path::absolute(file)?.with_file_name("");
    for name in CLAIM_DIRECTORIES {
        let root = data_dir.join(name);
        if root.try_exists()? {
            let packed = piecework_fs::pack_tree(&root, &scratch, |entry| entry != "lost+found")?;
            let target = begin_table(file, CLAIMS)?;
            add_file(&target, CLAIMS, name, packed)?;
            target.execute_batch("COMMIT")?;
        }
    }
    Ok(())
}

/// Returns whether `file` is readable and has claims.
pub fn has_claims(file: &Path) -> bool {
    Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)
        .is_ok_and(|source| has_table(&source, CLAIMS).unwrap_or(false))
}

/// Adds what [`backup_claims`] has saved to `data_dir`. A claim that has files there keeps them.
pub fn restore_claims(file: &Path, data_dir: &Path) -> Result<()> {
    let source = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    if !has_table(&source, CLAIMS)? {
        return Ok(());
    }
    for name in list_names(&source, CLAIMS)? {
        let root = data_dir.join(&name);
        let mut packed = tempfile::tempfile_in(data_dir)?;
        write_chunks(&source, CLAIMS, &name, &mut packed)?;
        packed.rewind()?;
        let unpacked = piecework_fs::unpack_tree(packed, &root, true)?;
        for entry in std::fs::read_dir(unpacked.path())?.collect::<io::Result<Vec<_>>>()? {
            match std::fs::rename(entry.path(), root.join(entry.file_name())) {
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
                moved => moved?,
            }
        }
        File::open(root)?.sync_all()?;
    }
    Ok(())
}

/// Like [`backup`] and [`backup_content`], but creates `file` (mode 0600) with nothing else in it.
///
/// # Errors
///
/// Also fails if there is no archive or `file` exists.
pub fn backup_standalone(root: &Path, content: &Path, file: &Path) -> Result<()> {
    let directory = std::path::absolute(file)?.with_file_name("");
    let partial = tempfile::NamedTempFile::new_in(&directory)?;
    if backup(root, partial.path())?.is_none() {
        return Err(Error::Invalid(format!("{} contains no history", root.display())));
    }
    backup_content(content, partial.path())?;
    let persisted = partial.persist_noclobber(file).map_err(|failure| {
        Error::Invalid(format!("cannot create {}: {}", file.display(), failure.error))
    })?;
    persisted.sync_all()?;
    Ok(File::open(directory)?.sync_all()?)
}

/// Returns whether `file` is readable and was written by [`backup_standalone`].
pub fn is_standalone_backup(file: &Path) -> bool {
    let sql =
        "SELECT group_concat(name) FROM sqlite_schema WHERE type = 'table' AND name NOT IN (?, ?)";
    Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)
        .and_then(|source| source.query_row(sql, [CONTENT, CLAIMS], |row| row.get::<_, String>(0)))
        .is_ok_and(|tables| tables == HISTORY)
}

/// Starts a transaction that adds to a table of files.
fn begin_table(file: &Path, table: &str) -> Result<Connection> {
    let target = Connection::open(file)?;
    target.execute_batch(&format!(
        "BEGIN; CREATE TABLE IF NOT EXISTS {table} (name TEXT NOT NULL, chunk INTEGER NOT NULL,
            data BLOB NOT NULL, PRIMARY KEY (name, chunk))"
    ))?;
    Ok(target)
}

fn has_table(source: &Connection, table: &str) -> Result<bool> {
    Ok(source.prepare("SELECT 1 FROM sqlite_schema WHERE name = ?")?.exists([table])?)
}

fn add_file(target: &Connection, table: &str, name: &str, mut content: impl Read) -> Result<()> {
    for chunk in 0_i64.. {
        let mut data = Vec::new();
        let length = content.by_ref().take(CHUNK_BYTES).read_to_end(&mut data)?;
        let sql = format!("INSERT OR IGNORE INTO {table} VALUES (?, ?, ?)");
        target.execute(&sql, (name, chunk, data))?;
        if (length as u64) < CHUNK_BYTES {
            break;
        }
    }
    Ok(())
}

/// Creates the archive in `root` from a file that [`backup`] has written. It can be repeated after
/// an interruption.
pub fn restore(file: &Path, root: &Path) -> Result<RestoreOutcome> {
    let source = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let lock = directory::lock(root)?;
    if !directory::list_generations(root)?.is_empty() {
        return Ok(RestoreOutcome::KeptExisting);
    }
    if !has_table(&source, HISTORY)? {
        drop(lock);
        Archive::open(root, Retention::default()).record_loss()?;
        return Ok(RestoreOutcome::NotInBackup);
    }
    Generation::create_next(root, |generation| {
        private::make_directory(&generation.outputs())?;
        for name in list_names(&source, HISTORY)? {
            let directory = if name == LIMITS_FILE { root.to_owned() } else { generation.path() };
            extract_file(&source, HISTORY, &name, &directory.join(&name))?;
        }
        Ok(())
    })?;
    Ok(RestoreOutcome::Restored)
}

/// Returns the names of the files in a table. None of them leads out of a directory.
fn list_names(source: &Connection, table: &str) -> Result<Vec<String>> {
    let mut statement = source.prepare(&format!("SELECT DISTINCT name FROM {table}"))?;
    let names: Vec<String> =
        statement.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
    let is_plain =
        |name: &str| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    if let Some(name) = names.iter().find(|name| !is_plain(name)) {
        return Err(Error::Invalid(format!(
            "the backup has a file with the invalid name {name:?}"
        )));
    }
    Ok(names)
}

fn extract_file(source: &Connection, table: &str, name: &str, path: &Path) -> Result<()> {
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    write_chunks(source, table, name, &mut file)?;
    Ok(file.sync_all()?)
}

fn write_chunks(source: &Connection, table: &str, name: &str, file: &mut File) -> Result<()> {
    let mut chunks =
        source.prepare(&format!("SELECT data FROM {table} WHERE name = ? ORDER BY chunk"))?;
    for data in chunks.query_map([name], |row| row.get::<_, Vec<u8>>(0))? {
        file.write_all(&data?)?;
    }
    Ok(())
}
