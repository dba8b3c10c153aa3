//! Compressed output: small ones in the database, large ones in files with random names.
//!
//! A file is locked while it is written, and synced before a row refers to it. An unlocked file
//! without a row is therefore an orphan. A shared archive moves the file to its bucket instead.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    path::{Path, PathBuf},
};

use piecework_batch_api::history::{Attempt, MAX_INLINE_OUTPUT_BYTES, OutputState};
use tempfile::NamedTempFile;

use crate::{
    Archive, AttemptSource, Error, Fence, Result, attempts,
    connection::Connection,
    database::Database,
    directory::{ignore_missing, measure_free_space},
    lock, objects, records,
};

const FILE_NAME_LENGTH: usize = 20;
/// The free space that large outputs leave, so that the databases can still be written.
const RESERVED_BYTES: u64 = 8 << 20;
/// A smaller output leaves this multiple of its size.
const RESERVE_FACTOR: u64 = 16;

/// Reads the zstd frames of an output.
pub type OutputReader = Box<dyn Read + Send>;

pub(crate) enum Content<'a> {
    Inline(&'a [u8]),
    File { path: &'a Path, size: u64 },
}

impl Content<'_> {
    pub(crate) fn size(&self) -> u64 {
        match self {
            Content::Inline(data) => data.len() as u64,
            Content::File { size, .. } => *size,
        }
    }
}

/// An output that is being stored. One that exceeds the size of the whole archive is discarded and
/// recorded as dropped, unless its Job has a reader.
pub struct OutputWriter {
    archive: Archive,
    job_uid: String,
    max_bytes: u64,
    is_discarded: bool,
    /// Whether `file` is synced, or in the bucket.
    is_finished: bool,
    size: u64,
    directory: Option<PathBuf>,
    /// The data, until it needs a file.
    buffer: Vec<u8>,
    file: Option<NamedTempFile>,
}

impl OutputWriter {
    pub(crate) fn create(archive: &Archive, job_uid: &str) -> Result<Self> {
        let directory = archive.database.read(|db| {
            records::load(db, job_uid)?;
            Ok(db.output_directory())
        })?;
        Ok(OutputWriter {
            archive: archive.clone(),
            job_uid: job_uid.to_owned(),
            max_bytes: archive.load_limits()?.max_bytes,
            is_discarded: false,
            is_finished: false,
            size: 0,
            directory,
            buffer: Vec::new(),
            file: None,
        })
    }

    /// Stores `attempt` together with the output, unless it is already recorded with one.
    ///
    /// # Errors
    ///
    /// See [`Archive`].
    pub fn commit(self, attempt: Attempt) -> Result<()> {
        self.commit_fenced(attempt, Fence::default())
    }

    /// Like [`Self::commit`], but fails if `fence` is outdated.
    ///
    /// # Errors
    ///
    /// See [`Archive`].
    pub fn commit_fenced(mut self, mut attempt: Attempt, fence: Fence) -> Result<()> {
        self.finish()?;
        attempt.output_bytes = self.size;
        if self.is_discarded {
            attempt.output = OutputState::Dropped;
        }
        let content = match &self.file {
            Some(file) => Content::File { path: file.path(), size: self.size },
            None => Content::Inline(&self.buffer),
        };
        let is_shared = self.archive.is_shared();
        let stored = self.archive.database.write(|db| {
            let mut job = records::load(db, &self.job_uid)?;
            fence.check(db, job.id)?;
            let stored =
                attempts::upsert(db, &mut job, attempt.clone(), AttemptSource::Agent, &content)?;
            if let Some(file) = self.file.as_ref().filter(|_| is_shared && !stored) {
                objects::release(db, get_name(file.path()))?;
            }
            job.save(db).map(|()| stored)
        })?;
        if let Some(file) = &mut self.file {
            file.disable_cleanup(stored && !is_shared);
        }
        Ok(())
    }

    /// Does the slow part of a commit in advance. Write nothing afterwards.
    ///
    /// # Errors
    ///
    /// See [`Archive`].
    pub fn finish(&mut self) -> Result<()> {
        let pending = self.file.as_ref().filter(|_| !self.is_finished);
        let Some((file, directory)) = pending.zip(self.directory.as_ref()) else { return Ok(()) };
        if let Some(storage) = &self.archive.database.shared {
            let name = get_name(file.path());
            self.archive.database.write(|db| objects::reserve(db, name))?;
            objects::upload(storage, name, file.reopen()?)?;
        } else {
            file.as_file().sync_all()?;
            File::open(directory)?.sync_all()?;
        }
        self.is_finished = true;
        Ok(())
    }
}

impl Write for OutputWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.size += data.len() as u64;
        match &self.directory {
            _ if self.is_discarded => {}
            _ if self.size > self.max_bytes && !self.archive.is_leased(&self.job_uid) => {
                self.is_discarded = true;
                self.buffer.clear();
                self.file = None;
            }
            Some(directory) if self.size > MAX_INLINE_OUTPUT_BYTES as u64 => {
                check_room(directory, self.size)?;
                let file = match &mut self.file {
                    Some(file) => file,
                    none => none.insert(create_file(directory)?),
                };
                file.write_all(&std::mem::take(&mut self.buffer))?;
                file.write_all(data)?;
            }
            _ => self.buffer.extend_from_slice(data),
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Fails with `StorageFull` if an output of `size` bytes would take the last of the disk.
pub(crate) fn check_room(directory: &Path, size: u64) -> io::Result<()> {
    if measure_free_space(directory)? < (size * RESERVE_FACTOR).min(RESERVED_BYTES) {
        return Err(ErrorKind::StorageFull.into());
    }
    Ok(())
}

fn create_file(directory: &Path) -> io::Result<NamedTempFile> {
    let mut builder = tempfile::Builder::new();
    let file =
        builder.prefix("").suffix(".zst").rand_bytes(FILE_NAME_LENGTH).tempfile_in(directory)?;
    lock::acquire(file.as_file(), lock::Mode::Exclusive)?;
    Ok(file)
}

fn load_attempt(
    db: &Connection,
    job_uid: &str,
    id: &str,
) -> Result<(records::JobRow, attempts::AttemptRow)> {
    let job = records::load(db, job_uid)?;
    match attempts::find(db, job.id, id)? {
        Some(row) => Ok((job, row)),
        None if attempts::was_dropped(db, &job, id)? => Err(Error::Gone(job_uid.to_owned())),
        None => Err(Error::NotFound(format!("attempt {id:?} of Job {job_uid}"))),
    }
}

fn get_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn resolve_file(db: &Connection, name: &str) -> Option<PathBuf> {
    Some(db.output_directory()?.join(Path::new(name).file_name()?))
}

/// Returns the size in bytes and a reader of a large output, if it exists.
pub(crate) fn open_file(db: &Connection, name: &str) -> Result<Option<(u64, OutputReader)>> {
    if let Some(storage) = db.shared_storage() {
        return objects::open(storage, name);
    }
    let Some(file) = allow_missing(resolve_file(db, name).map(File::open))? else {
        return Ok(None);
    };
    Ok(Some((file.metadata()?.len(), Box::new(file))))
}

fn allow_missing<T>(result: Option<io::Result<T>>) -> io::Result<Option<T>> {
    match result.transpose() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other,
    }
}

/// Stores a large output of another archive under its name there.
pub(crate) fn import_file(database: &Database, name: &str, mut reader: OutputReader) -> Result<()> {
    let directory = database.read(|db| Ok(db.output_directory()))?;
    let directory = directory.ok_or(Error::Invalid("the archive has no files".to_owned()))?;
    let mut file = create_file(&directory)?;
    io::copy(&mut reader, &mut file)?;
    if let Some(storage) = &database.shared {
        return objects::upload(storage, name, file.reopen()?);
    }
    Ok(file.persist(directory.join(name)).map_err(io::Error::from)?.sync_all()?)
}

pub(crate) fn insert(
    db: &Connection,
    job: i64,
    attempt: i64,
    failed: bool,
    content: &Content,
) -> Result<()> {
    let (file, data) = match content {
        Content::Inline([]) => return Ok(()),
        Content::Inline(data) => (None, Some(*data)),
        Content::File { path, .. } => {
            // The archive may have been replaced, or the file removed before it was locked.
            fs::metadata(path)?;
            if db.shared_storage().is_some() {
                objects::adopt(db, get_name(path))?;
            }
            (Some(get_name(path)), None)
        }
    };
    let row = rusqlite::params![attempt, job, failed, content.size() as i64, file, data];
    db.execute("INSERT INTO outputs VALUES (?, ?, ?, ?, ?, ?)", row).map(drop)
}

/// Deletes an attempt's output, if any, and returns its size. The file goes first, which on a full
/// disk makes room for the commit.
pub(crate) fn delete(db: &Connection, attempt: i64) -> Result<i64> {
    let sql = "SELECT size, file FROM outputs WHERE attempt = ?";
    let row = db.query_first(sql, [attempt], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let Some((size, file)): Option<(i64, Option<String>)> = row else { return Ok(0) };
    match file {
        Some(name) if db.shared_storage().is_some() => objects::release(db, &name)?,
        Some(name) => ignore_missing(resolve_file(db, &name).map_or(Ok(()), fs::remove_file))?,
        None => {}
    }
    db.execute("DELETE FROM outputs WHERE attempt = ?", [attempt])?;
    Ok(size)
}

pub(crate) fn read_inline(db: &Connection, attempt: i64) -> Result<Option<Vec<u8>>> {
    let sql = "SELECT data FROM outputs WHERE attempt = ? AND size <= ? AND file IS NULL";
    db.query_first(sql, (attempt, MAX_INLINE_OUTPUT_BYTES as i64), |row| row.get(0))
}

pub(crate) fn open(db: &Connection, job_uid: &str, id: &str) -> Result<(Attempt, OutputReader)> {
    let (_, attempts::AttemptRow { seq, attempt, .. }) = load_attempt(db, job_uid, id)?;
    let sql = "SELECT file, data FROM outputs WHERE attempt = ?";
    let (file, data): (Option<String>, Option<Vec<u8>>) =
        db.query_first(sql, [seq], |row| Ok((row.get(0)?, row.get(1)?)))?.unwrap_or_default();
    let Some(name) = file else {
        return Ok((attempt, Box::new(io::Cursor::new(data.unwrap_or_default()))));
    };
    match open_file(db, &name)? {
        Some((size, reader)) if size == attempt.output_bytes => Ok((attempt, reader)),
        _ => Ok((Attempt { output: OutputState::Lost, ..attempt }, Box::new(io::empty()))),
    }
}

/// Returns the attempts of a Job whose output file is missing or has another size.
pub(crate) fn list_damaged(db: &Connection, job: i64) -> Result<BTreeSet<i64>> {
    let sql = "SELECT attempt, size, file FROM outputs WHERE job = ? AND file IS NOT NULL";
    let rows = db.query_all(sql, [job], |row| Ok(((row.get(0)?, row.get(1)?), row.get(2)?)))?;
    let (expected, names): (Vec<(i64, i64)>, Vec<String>) = rows.into_iter().unzip();
    let measure_file = |name: &String| {
        let metadata = allow_missing(resolve_file(db, name).map(fs::metadata))?;
        Ok(metadata.map(|metadata| metadata.len()))
    };
    let sizes = match db.shared_storage() {
        Some(storage) => objects::measure(storage, &names)?,
        None => names.iter().map(measure_file).collect::<Result<_>>()?,
    };
    let mut damaged = BTreeSet::new();
    for ((attempt, size), found) in expected.into_iter().zip(sizes) {
        if found != Some(size.unsigned_abs()) {
            damaged.insert(attempt);
        }
    }
    Ok(damaged)
}

/// Returns the names of the files that a database refers to, without those that damage has garbled.
pub(crate) fn list_files(db: &Connection) -> Result<Vec<String>> {
    let sql = "SELECT DISTINCT file FROM outputs WHERE file IS NOT NULL";
    let names = db.query_all(sql, [], |row| Ok(row.get::<String>(0).unwrap_or_default()))?;
    let is_valid = |name: &String| {
        let stem = name.strip_suffix(".zst");
        stem.is_some_and(|stem| stem.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    };
    Ok(names.into_iter().filter(is_valid).collect())
}

/// Removes the files of uploads whose process died.
pub(crate) fn remove_orphans(database: &Database) -> Result<()> {
    let Some(directory) = database.read(|db| Ok(db.output_directory()))? else { return Ok(()) };
    let is_referenced = |db: &Connection, name: &str| -> Result<bool> {
        Ok(database.shared.is_none()
            && db.exists("SELECT 1 FROM outputs WHERE file = ?", [name])?)
    };
    let candidates = database.read(|db| {
        let mut names = Vec::new();
        for entry in fs::read_dir(&directory)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if !is_referenced(db, &name)? {
                names.push(name);
            }
        }
        Ok(names)
    })?;
    for name in candidates {
        let path = directory.join(&name);
        if let Some(_lock) = lock::claim_unused(&path)
            && !database.read(|db| is_referenced(db, &name))?
        {
            ignore_missing(fs::remove_file(path))?;
        }
    }
    Ok(())
}
