//! Compressed output: small ones in the database, large ones in files with random names.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use piecework_batch_api::history::MAX_INLINE_OUTPUT_BYTES;

use crate::{Result, connection::Connection, directory::ignore_missing, objects, sql::params};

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

pub(crate) fn get_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn resolve_file(db: &Connection, name: &str) -> Option<PathBuf> {
    Some(db.output_directory()?.join(Path::new(name).file_name()?))
}

/// Returns the size in bytes of a large output, if it exists, and a reader from `offset`.
pub(crate) fn open_file(
    db: &Connection,
    name: &str,
    offset: u64,
) -> Result<Option<(u64, OutputReader)>> {
    if let Some(storage) = db.shared_storage() {
        return objects::open(storage, name, offset);
    }
    let Some(mut file) = allow_missing(resolve_file(db, name).map(File::open))? else {
        return Ok(None);
    };
    file.seek(SeekFrom::Start(offset))?;
    Ok(Some((file.metadata()?.len(), Box::new(file))))
}

fn allow_missing<T>(result: Option<io::Result<T>>) -> io::Result<Option<T>> {
    match result.transpose() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other,
    }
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
    let row = params![attempt, job, failed, content.size() as i64, file, data];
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
