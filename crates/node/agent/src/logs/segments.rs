//! Opens the segments of a rotated log, oldest first: `0.log.1.zst`, …, `0.log.9` and the active
//! `0.log`.
//!
//! Once a segment has content, earlier ones are no longer written. Listing tolerates concurrent
//! rotation and compression: it leaves no gaps and returns each segment once, although a segment
//! can briefly have two names.

use std::{
    fs::File,
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    os::unix::fs::MetadataExt,
    path::Path,
};

use piecework_runtime::{
    full_disk,
    log_rotation::{compressed_path, list_rotated, rotated_path},
};
use tokio::task::spawn_blocking;

use crate::limits::{LOG_READ_BYTES, MAX_OPEN_LOG_FILES};

/// Maximum attempts to get a consistent listing during rotation.
const MAX_ATTEMPTS: usize = 16;

/// One open file of a log.
#[derive(Debug)]
pub struct Segment {
    pub file: File,
    pub id: SegmentId,
    pub is_compressed: bool,
}

/// Identifies a segment.
#[derive(Debug, Clone, Copy)]
pub struct SegmentId {
    /// Rotation number, starting at 1. For the active file, the number that it will receive.
    pub number: u64,
    /// Shows whether the segment is still the active file. Valid while the segment is open.
    inode: u64,
}

impl Segment {
    fn open(path: &Path, number: u64, is_compressed: bool) -> io::Result<Self> {
        let file = File::open(path)?;
        let inode = file.metadata()?.ino();
        Ok(Segment { file, id: SegmentId { number, inode }, is_compressed })
    }

    /// Opens a rotated segment of the log at `path`. Returns `None` if it was deleted. Blocks.
    pub fn open_rotated(path: &Path, number: u64) -> io::Result<Option<Self>> {
        // The plain file is deleted only once the compressed one exists, so try it first.
        for (path, is_compressed) in
            [(rotated_path(path, number), false), (compressed_path(path, number), true)]
        {
            match Segment::open(&path, number, is_compressed) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => return result.map(Some),
            }
        }
        Ok(None)
    }

    /// Returns the records from the uncompressed byte `offset` on. Blocks. The readers of a segment
    /// share one file position, so only the latest may be used.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or is damaged.
    pub fn read_from(&self, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        let mut file = self.file.try_clone()?;
        if !self.is_compressed {
            file.seek(SeekFrom::Start(offset))?;
            return Ok(Box::new(file));
        }
        file.rewind()?;
        let mut decoder = zstd::Decoder::new(file)?;
        io::copy(&mut decoder.by_ref().take(offset), &mut io::sink())?;
        Ok(Box::new(decoder))
    }
}

/// Reads the records of a segment without blocking.
pub struct SegmentReader {
    pub id: SegmentId,
    pub is_compressed: bool,
    file: File,
    source: Box<dyn Read + Send>,
}

impl SegmentReader {
    /// Starts reading at the uncompressed byte `offset`.
    ///
    /// # Errors
    ///
    /// See [`Segment::read_from`].
    pub async fn new(segment: Segment, offset: u64) -> io::Result<Self> {
        let Segment { id, is_compressed, .. } = segment;
        let (source, file) =
            spawn_blocking(move || (segment.read_from(offset), segment.file)).await?;
        Ok(SegmentReader { id, is_compressed, file, source: source? })
    }

    /// Returns whether the log at `path`, which ends with this segment, has lost output. The open
    /// file tells even if the log has been removed.
    pub async fn has_lost_output(&mut self, path: &Path) -> bool {
        let active = tokio::fs::metadata(path).await;
        [active, self.file.metadata()].iter().flatten().any(full_disk::is_incomplete)
    }

    /// Returns the next chunk, or `None` at the current end of the file. Not cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or is damaged.
    pub async fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut source = std::mem::replace(&mut self.source, Box::new(io::empty()));
        let (count, chunk, source) = spawn_blocking(move || {
            let mut chunk = Vec::with_capacity(LOG_READ_BYTES);
            ((&mut source).take(LOG_READ_BYTES as u64).read_to_end(&mut chunk), chunk, source)
        })
        .await?;
        self.source = source;
        Ok((count? > 0).then_some(chunk))
    }
}

/// Opens the oldest `limit` segments whose numbers are above `after`. Blocks.
///
/// # Errors
///
/// Fails on I/O errors, or if the log keeps rotating while it is listed.
pub fn open_range(path: &Path, after: u64, limit: usize) -> io::Result<Vec<Segment>> {
    let newest = open_newest(path)?;
    let mut segments = Vec::new();
    if newest.id.number > after + 1 {
        // A listing can miss the one segment that is being compressed.
        let oldest = list_rotated(path)?.first().map_or(0, |first| first.saturating_sub(1));
        segments = (oldest.max(after + 1)..newest.id.number)
            .filter_map(|number| Segment::open_rotated(path, number).transpose())
            .take(limit)
            .collect::<io::Result<_>>()?;
    }
    if newest.id.number > after && segments.len() < limit {
        segments.push(newest);
    }
    Ok(segments)
}

/// Opens the segment that was written last. Blocks.
///
/// # Errors
///
/// Fails on I/O errors, or if the log keeps rotating while it is listed.
pub fn open_newest(path: &Path) -> io::Result<Segment> {
    let mut last = None;
    for _ in 0..MAX_ATTEMPTS {
        let active = Segment::open(path, last.map_or(1, |last: u64| last + 1), false)?;
        let rotated = last.map(|last| Segment::open_rotated(path, last)).transpose()?.flatten();
        // The active file's number is only known if no rotation happened in the meantime.
        if std::mem::replace(&mut last, list_rotated(path)?.pop()) != last {
            continue;
        }
        return Ok(match rotated {
            Some(rotated) if rotated.id.inode == active.id.inode => rotated,
            // An external runtime keeps writing to the old file until it is asked to reopen the
            // log.
            Some(rotated) if active.file.metadata()?.len() == 0 => rotated,
            _ => active,
        });
    }
    Err(io::Error::other(format!("{} is rotated faster than it can be read", path.display())))
}

/// Opens up to `MAX_OPEN_LOG_FILES` of the segments that follow `id`.
pub async fn open_after(path: &Path, id: SegmentId) -> io::Result<Vec<Segment>> {
    if is_last(path, id).await? {
        return Ok(Vec::new());
    }
    let path = path.to_owned();
    spawn_blocking(move || open_range(&path, id.number, MAX_OPEN_LOG_FILES)).await?
}

/// Returns `true` if no segment follows `id`.
///
/// # Errors
///
/// Returns any `stat` error other than `NotFound`.
pub async fn is_last(path: &Path, id: SegmentId) -> io::Result<bool> {
    match tokio::fs::metadata(path).await {
        // The Pod's logs were removed.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        metadata => Ok(metadata?.ino() == id.inode),
    }
}
