//! Receives an attempt's output, and writes a large one to a file.
//!
//! A file is locked while it is written, and synced before a row refers to it. An unlocked file
//! without a row is therefore an orphan. A shared archive moves the file to its bucket instead.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
};

use piecework_batch_api::history::{Attempt, MAX_INLINE_OUTPUT_BYTES, OutputState};
use rustix::fs::{Advice, fadvise};
use tempfile::NamedTempFile;

use crate::{
    Archive, AttemptSource, Error, Fence, Result, attempts,
    connection::Connection,
    database::Database,
    directory::{ignore_missing, measure_free_space},
    lock, objects,
    outputs::{Content, OutputReader, get_name},
    records,
};

const FILE_NAME_LENGTH: usize = 20;
/// The free space that large outputs leave, so that the databases can still be written.
const RESERVED_BYTES: u64 = 8 << 20;
/// A smaller output leaves this multiple of its size.
const RESERVE_FACTOR: u64 = 16;
/// The disk starts to write after this much output, so that the final sync has little left to do.
const WRITEBACK_BYTES: u64 = 8 << 20;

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
                if self.size % WRITEBACK_BYTES < data.len() as u64 {
                    start_writeback(file.as_file(), self.size);
                }
            }
            _ => self.buffer.extend_from_slice(data),
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts to write the last pages before `end`. Linux drops only clean pages on this advice, so the
/// new ones stay cached for their first reader.
fn start_writeback(file: &File, end: u64) {
    let start = end.saturating_sub(WRITEBACK_BYTES);
    let _ = fadvise(file, start, None, Advice::DontNeed);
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
