//! Turns an item's frames into the compressed log records of the history. The methods block.

use std::{
    io::{self, BufRead, Cursor, Read},
    ops::Range,
    sync::Arc,
};

use jiff::Timestamp;
use piecework_batch_api::history::MAX_INLINE_OUTPUT_BYTES;
use piecework_logs::RecordEncoder;
use piecework_runner::journal::{Frame, Journal};
use piecework_runtime::log_rotation::COMPRESSION_LEVEL;
use zstd::{bulk::Compressor, stream::read::Encoder};

use crate::batch::history::output::Output;

/// Longer output is compressed as a stream.
const MAX_BUFFERED_BYTES: u64 = 256 << 10;
/// The start of a stream that decides whether it is worth compressing.
const SAMPLE_BYTES: u64 = 64 << 10;
/// Leaves bytes that do not repeat as they are, which is several times faster.
const INCOMPRESSIBLE_LEVEL: i32 = -1;

/// Converts a time of the journal.
pub(super) fn to_timestamp(nanoseconds: u64) -> Timestamp {
    Timestamp::from_nanosecond(nanoseconds.into()).unwrap_or_default()
}

/// The output of one item.
#[derive(Clone)]
pub struct ItemOutput {
    pub journal: Arc<Journal>,
    /// Offsets in the journal.
    pub frames: Range<u64>,
}

impl ItemOutput {
    /// Returns the compressed output, or `None` if it needs [`Self::open`].
    pub fn compress_inline(&self, compressor: &mut Compressor<'_>) -> Option<Vec<u8>> {
        match self.frames.end - self.frames.start {
            0 => Some(Vec::new()),
            1..=MAX_BUFFERED_BYTES => {
                let mut records = Vec::new();
                self.clone().into_records().read_to_end(&mut records).ok()?;
                let mut frame = compressor.compress(&records).ok()?;
                frame.shrink_to_fit();
                (frame.len() <= MAX_INLINE_OUTPUT_BYTES).then_some(frame)
            }
            _ => None,
        }
    }

    /// Opens output of any size.
    ///
    /// # Errors
    ///
    /// Fails if its frames have become unreadable.
    pub fn open(self) -> io::Result<Output> {
        let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
        // For small output, zstd allocates much less in a single call.
        if let Some(bytes) = self.compress_inline(&mut compressor) {
            return Ok(Output::Inline(bytes));
        }
        let mut sample = Vec::new();
        self.clone().into_records().take(SAMPLE_BYTES).read_to_end(&mut sample)?;
        let shrinks = compressor.compress(&sample)?.len() < sample.len() / 20 * 19;
        let level = if shrinks { COMPRESSION_LEVEL } else { INCOMPRESSIBLE_LEVEL };
        let mut encoder = Encoder::new(self.into_records(), level)?;
        encoder.include_checksum(true)?;
        Output::from_reader(encoder)
    }

    fn into_records(self) -> RecordReader {
        RecordReader { unread: self, encoder: RecordEncoder::default(), records: Cursor::default() }
    }
}

struct RecordReader {
    unread: ItemOutput,
    encoder: RecordEncoder,
    records: Cursor<Vec<u8>>,
}

impl Read for RecordReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.records.fill_buf()?.is_empty() && !self.unread.frames.is_empty() {
            let mut records = Vec::new();
            match self.unread.journal.read_frame(&mut self.unread.frames.start) {
                Some(Frame::Output { time, stream, bytes }) => {
                    self.encoder.encode(to_timestamp(time), stream, &bytes, &mut records);
                }
                Some(Frame::Release) => {}
                _ => return Err(io::Error::other("the journal was changed or is unreadable")),
            }
            self.records = Cursor::new(records);
        }
        self.records.read(buffer)
    }
}
