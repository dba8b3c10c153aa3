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
/// Above this size, compression would take longer than most programs need to print the output.
const MAX_COMPACT_BYTES: u64 = 4 << 20;
/// Finds only long repetitions, as in logs, and copies other bytes as they are.
const FAST_LEVEL: i32 = -20;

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
        // For small output, zstd allocates much less in a single call.
        if let Some(bytes) = self.compress_inline(&mut Compressor::new(COMPRESSION_LEVEL)?) {
            return Ok(Output::Inline(bytes));
        }
        let is_large = self.frames.end - self.frames.start > MAX_COMPACT_BYTES;
        let level = if is_large { FAST_LEVEL } else { COMPRESSION_LEVEL };
        let mut encoder = Encoder::with_buffer(self.into_records(), level)?;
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

impl BufRead for RecordReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.records.fill_buf()?.is_empty() && !self.unread.frames.is_empty() {
            self.records.set_position(0);
            let records = self.records.get_mut();
            records.clear();
            match self.unread.journal.read_frame(&mut self.unread.frames.start) {
                Some(Frame::Output { time, stream, bytes }) => {
                    self.encoder.encode_raw(to_timestamp(time), stream, &bytes, records);
                }
                Some(Frame::Release { .. }) => {}
                _ => return Err(io::Error::other("the journal was changed or is unreadable")),
            }
        }
        self.records.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.records.consume(count);
    }
}

impl Read for RecordReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.records.read(buffer)
    }
}
