//! Exports the log of an exited container as zstd frames, for the Job history.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    path::Path,
};

use piecework_api::pod::LOG_LOSS;
use piecework_logs::{Format, TextDecoder, TextOptions};
use piecework_runtime::{full_disk, log_rotation::COMPRESSION_LEVEL};

use super::segments::{self, Segment};

/// Files up to this many bytes are compressed in one call, for which zstd allocates much less.
const SMALL_FILE_BYTES: u64 = 256 << 10;

/// A blocking reader of zstd frames that hold a log in the CRI format. An empty log has no frames.
///
/// Its files are open, so it stays readable after the log is deleted. Segments that are already
/// compressed are copied unchanged.
pub struct LogExport {
    /// Whether rotation has deleted the beginning of the log.
    pub truncated: bool,
    /// Whether a write to the log failed. The export then starts with the line [`LOG_LOSS`].
    pub is_incomplete: bool,
    frame: Box<dyn Read + Send>,
    following: std::vec::IntoIter<Segment>,
}

impl LogExport {
    /// Opens the log whose active file is `path`. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be opened, with `NotFound` if it does not exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        let is_incomplete = full_disk::is_incomplete(&path.metadata()?);
        let mut notice = Vec::new();
        if is_incomplete {
            let mut decoder =
                TextDecoder::new(TextOptions { format: Format::Cri, ..TextOptions::default() });
            notice = zstd::bulk::compress(&decoder.mark_gap(LOG_LOSS), COMPRESSION_LEVEL)?;
        }
        let segments = segments::open_range(path, 0, usize::MAX)?;
        Ok(LogExport {
            truncated: segments.last().is_some_and(|last| last.id.number > segments.len() as u64),
            is_incomplete,
            frame: Box::new(Cursor::new(notice)),
            following: segments.into_iter(),
        })
    }
}

impl Read for LogExport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.frame.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            self.frame = match self.following.next() {
                Some(segment) if segment.is_compressed => Box::new(segment.file),
                Some(segment) => compress(segment.file)?,
                None => return Ok(0),
            };
        }
    }
}

fn compress(mut file: File) -> io::Result<Box<dyn Read + Send>> {
    Ok(match file.metadata()?.len() {
        0 => Box::new(io::empty()),
        1..=SMALL_FILE_BYTES => {
            let mut records = Vec::new();
            file.read_to_end(&mut records)?;
            let mut compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
            compressor.include_checksum(true)?;
            Box::new(Cursor::new(compressor.compress(&records)?))
        }
        _ => {
            let mut encoder = zstd::stream::read::Encoder::new(file, COMPRESSION_LEVEL)?;
            encoder.include_checksum(true)?;
            Box::new(encoder)
        }
    })
}
