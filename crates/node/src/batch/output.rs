//! Compresses an item's part of the runner's output file. The methods block.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    ops::Range,
    os::unix::fs::FileExt,
    sync::Arc,
};

use piecework_api::history::{Attempt, MAX_INLINE_OUTPUT_BYTES, OutputState};
use piecework_runtime::log_rotation::{COMPRESSION_LEVEL, DEFAULT_MAX_LOG_BYTES, MAX_FILE_BYTES};
use rustix::fs::{SeekFrom, seek};
use zstd::{bulk::Compressor, stream::read::Encoder};

use crate::history::output::Output;

/// Longer output is compressed as a stream.
const MAX_BUFFERED_BYTES: u64 = 256 << 10;

/// Returns how many bytes of an item's log records the runner keeps: the disk space that the
/// container's log can take. That log is compressed, so it may still have all of a longer output.
pub fn compute_output_limit(max_log_bytes: Option<u64>) -> u64 {
    max_log_bytes.unwrap_or(DEFAULT_MAX_LOG_BYTES).saturating_add(2 * MAX_FILE_BYTES)
}

/// Compresses `records` as the output is read.
pub(super) fn compress_stream(records: impl Read + Send + 'static) -> io::Result<Output> {
    let mut encoder = Encoder::new(records, COMPRESSION_LEVEL)?;
    encoder.include_checksum(true)?;
    Output::from_reader(encoder)
}

/// The log records of one item.
#[derive(Clone)]
pub struct ItemOutput {
    pub file: Arc<File>,
    /// The unread bytes.
    pub range: Range<u64>,
    pub is_truncated: bool,
}

impl ItemOutput {
    /// Returns the compressed output, or `None` if it needs [`Self::open`].
    pub fn compress_inline(&self, compressor: &mut Compressor<'_>) -> Option<Vec<u8>> {
        match self.count_bytes() {
            0 => Some(Vec::new()),
            length @ 1..=MAX_BUFFERED_BYTES if !self.is_truncated => {
                let mut records = vec![0; length as usize];
                self.file.read_exact_at(&mut records, self.range.start).ok()?;
                let mut frame = compressor.compress(&records).ok()?;
                frame.shrink_to_fit();
                (frame.len() <= MAX_INLINE_OUTPUT_BYTES).then_some(frame)
            }
            _ => None,
        }
    }

    /// Opens output of any size, and marks that of `attempt` as `Lost` on errors.
    pub fn open(self, attempt: &mut Attempt) -> Output {
        self.open_stream().unwrap_or_else(|error| {
            tracing::warn!(pod = attempt.pod, %error, "failed to archive an item's output");
            attempt.output = OutputState::Lost;
            Output::EMPTY
        })
    }

    fn open_stream(self) -> io::Result<Output> {
        if self.range.is_empty() {
            return Ok(Output::EMPTY);
        }
        // Holes cost the container nothing to create, but would take long to compress.
        if seek(&*self.file, SeekFrom::Hole(self.range.start))? < self.range.end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut records = BufReader::new(self);
        if records.get_ref().is_truncated {
            records.skip_until(b'\n')?;
        }
        compress_stream(records)
    }

    fn count_bytes(&self) -> u64 {
        self.range.end - self.range.start
    }
}

impl Read for ItemOutput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = self.count_bytes().min(buffer.len() as u64) as usize;
        let count = self.file.read_at(&mut buffer[..limit], self.range.start)?;
        self.range.start += count as u64;
        Ok(count)
    }
}
