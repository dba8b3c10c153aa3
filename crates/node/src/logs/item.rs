//! Finds the output of one item in the log of its batch (ADR 0050).
//!
//! The journal says where each item's streams end. It is removed with the Pod's volumes, so those
//! offsets are saved beside the log. Functions block unless they are async.

use std::{
    collections::VecDeque,
    fs,
    io::{self, BufRead, Cursor, ErrorKind, Read},
    path::{Path, PathBuf},
};

use piecework_api::history::Attempt;
use piecework_logs::{LogSlicer, StreamOffsets};
use piecework_runtime::{full_disk, log_rotation::read_offsets};
use tokio::task::spawn_blocking;

use super::{
    segments::{self, Segment},
    tail::{LogStart, Position},
};
use crate::{batch::reader::JournalReader, limits::LOG_READ_BYTES};

/// An item's index, and the end of its output if the runner has recorded its exit.
pub type ItemEnd = (u32, Option<StreamOffsets>);

fn build_ends_path(log: &Path) -> PathBuf {
    log.with_extension("log.items")
}

/// Saves the ends of the items of a batch whose container has exited.
///
/// # Errors
///
/// Fails if the file cannot be written.
pub fn save_ends(log: &Path, ends: &[ItemEnd]) -> io::Result<()> {
    fs::write(build_ends_path(log), serde_json::to_vec(ends)?)
}

fn read_ends(journal: &mut JournalReader) -> impl Iterator<Item = ItemEnd> + '_ {
    while journal.read_finished(&Attempt::default()).is_some() {}
    journal.list_log_ends()
}

/// The part of a log that belongs to one item.
pub struct ItemSlice {
    pub slicer: LogSlicer,
    /// The item's position in its batch.
    position: usize,
    /// Kept until it shows the item's end.
    journal: Option<Box<JournalReader>>,
}

impl ItemSlice {
    /// Locates the item `index` of the batch whose journal is or was in `directory`.
    ///
    /// # Errors
    ///
    /// Fails if the batch has not reached the item, or its offsets cannot be read.
    pub fn open(directory: &Path, log: &Path, index: u32) -> io::Result<Self> {
        let mut journal = JournalReader::open(directory).ok().map(Box::new);
        let ends: Vec<ItemEnd> = match &mut journal {
            Some(journal) => read_ends(journal).collect(),
            None => serde_json::from_slice(&fs::read(build_ends_path(log))?)?,
        };
        let position = ends.iter().position(|item| item.0 == index).ok_or(ErrorKind::NotFound)?;
        let start = ends[..position].last().and_then(|previous| previous.1).unwrap_or_default();
        let slicer = LogSlicer::new(start, ends[position].1);
        Ok(Self { journal: journal.filter(|_| slicer.end.is_none()), slicer, position })
    }

    /// Checks whether the item has ended. Call it between reading a chunk and cutting it: the
    /// runner records an exit before it passes on the next item's output.
    pub(super) async fn update_end(&mut self) -> io::Result<()> {
        let (Some(mut journal), position) = (self.journal.take(), self.position) else {
            return Ok(());
        };
        let read = move || {
            let end = read_ends(&mut journal).nth(position).and_then(|item| item.1);
            (end, end.is_none().then_some(journal))
        };
        (self.slicer.end, self.journal) = spawn_blocking(read).await?;
        Ok(())
    }

    /// Opens the segment in which the item starts, or else the oldest one that is left.
    pub(super) fn find_start(&mut self, log: &Path) -> io::Result<LogStart> {
        let (newest, start) = (segments::open_newest(log)?, self.slicer.start);
        let (last_number, offsets) = (newest.id.number, read_offsets(log));
        let first = offsets.iter().rfind(|(_, at)| at[0] <= start[0] && at[1] <= start[1]);
        let first = first.map_or(1, |(number, _)| *number);
        let segment = segments::open_range(log, first - 1, 1)?.pop().unwrap_or(newest);
        let is_truncated = segment.id.number > first && !self.slicer.is_finished();
        let unknown = || io::Error::other("the beginning of the batch's log was rotated away");
        self.slicer.seek(*offsets.get(&segment.id.number).ok_or_else(unknown)?);
        Ok(LogStart { segment, position: Position::default(), is_truncated, last_number })
    }

    /// Continues with the segment `number`, because those before it were deleted.
    pub(super) async fn skip_to(&mut self, log: &Path, number: u64) -> io::Result<()> {
        let log = log.to_owned();
        let offsets = spawn_blocking(move || read_offsets(&log)).await?;
        self.slicer.seek(*offsets.get(&number).ok_or(ErrorKind::NotFound)?);
        Ok(())
    }
}

/// A blocking reader of all records of an item that has ended.
pub struct ItemRecords {
    log: PathBuf,
    slicer: LogSlicer,
    /// The number of the segment that `source` reads.
    number: u64,
    source: Box<dyn Read + Send>,
    following: VecDeque<Segment>,
    records: Cursor<Vec<u8>>,
}

impl ItemRecords {
    /// Opens the segments that hold `item`.
    ///
    /// # Errors
    ///
    /// Fails if the log does not have all of its output.
    pub fn open(log: &Path, mut item: ItemSlice) -> io::Result<Self> {
        let LogStart { segment, is_truncated, .. } = item.find_start(log)?;
        if is_truncated || full_disk::is_incomplete(&log.metadata()?) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(Self {
            log: log.to_owned(),
            slicer: item.slicer,
            number: segment.id.number,
            source: segment.read_from(0)?,
            following: segments::open_range(log, segment.id.number, usize::MAX)?.into(),
            records: Cursor::default(),
        })
    }
}

impl Read for ItemRecords {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.records.fill_buf()?.is_empty() && !self.slicer.is_finished() {
            // The shim may have written the item's last bytes after the log was opened.
            if self.following.is_empty() {
                self.following = segments::open_range(&self.log, self.number, 1)?.into();
            }
            let mut chunk = Vec::with_capacity(LOG_READ_BYTES);
            if (&mut self.source).take(LOG_READ_BYTES as u64).read_to_end(&mut chunk)? > 0 {
                self.records = Cursor::new(self.slicer.cut(&chunk));
                continue;
            }
            match self.following.pop_front() {
                Some(next) if next.id.number == self.number + 1 => {
                    (self.number, self.source) = (next.id.number, next.read_from(0)?);
                }
                None if self.slicer.end.is_none() => break,
                _ => return Err(ErrorKind::UnexpectedEof.into()),
            }
        }
        self.records.read(buffer)
    }
}
