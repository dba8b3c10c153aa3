//! Reads the output that a history has of a finished attempt.

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{AsyncBufRead, AsyncBufReadExt, StreamExt, io::Cursor, stream};
use piecework_batch_api::history::{JobRecord, OutputState};
use piecework_client::untyped::Failure;
use piecework_logs::{Checksum, Decompressor, RecordSplitter};

use super::{
    chunk::{self, Chunk, ChunkStream, Gap},
    interface::OutputRequest,
};
use crate::history::HistoryClient;

/// Opens the output. It starts with a gap if the history lacks any of it, and ends with an error
/// unless it has the length and the checksum of its record.
pub(super) async fn open(
    history: &HistoryClient,
    record: &JobRecord,
    OutputRequest { entry, offset, options, .. }: &OutputRequest,
) -> Result<ChunkStream, Failure> {
    let attempt = &entry.attempt;
    let gap = match attempt.output {
        OutputState::Complete => None,
        OutputState::Truncated => Some(Gap::Truncated),
        OutputState::Unreported => Some(Gap::Unreported),
        OutputState::Dropped => Some(Gap::Dropped),
        OutputState::Lost => Some(Gap::Lost),
    };
    let gap = stream::iter(gap.map(Chunk::Gap).map(Ok));
    let (frames, expected_length) = match &entry.inline_output {
        _ if !attempt.output.is_stored() => return Ok(gap.boxed()),
        Some(text) if attempt.output_blob.is_none() => {
            let frames = BASE64_STANDARD.decode(text).map_err(describe_damage)?;
            (Box::new(Cursor::new(frames)) as _, attempt.output_bytes)
        }
        _ => history.open_frames(record, attempt).await?,
    };
    let reader = VerifyingReader {
        frames,
        decompressor: Decompressor::new().map_err(describe_damage)?,
        records: RecordSplitter::default(),
        length: 0,
        checksum: Checksum::default(),
        expected_length,
        // The caller verifies exact output itself, as it may have got the start from the node.
        expected_checksum: attempt.checksum.clone().filter(|_| !options.is_exact()),
    };
    let log = stream::try_unfold(reader, |mut reader| async move {
        let Some(piece) = reader.read_piece().await? else {
            reader.decompressor.recycle();
            return Ok(None);
        };
        Ok(Some((piece, reader)))
    });
    let chunks = chunk::decode(log.boxed(), options.since, options.timestamps);
    Ok(chunk::skip(gap.chain(chunks).boxed(), *offset))
}

/// Decompresses a stored output, and compares it with its record.
struct VerifyingReader {
    frames: Box<dyn AsyncBufRead + Send + Unpin>,
    decompressor: Decompressor,
    records: RecordSplitter,
    /// Compressed bytes.
    length: u64,
    checksum: Checksum,
    expected_length: u64,
    expected_checksum: Option<String>,
}

impl VerifyingReader {
    async fn read_piece(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        // A small input can expand to a lot of text without ever waiting for the network.
        tokio::task::coop::consume_budget().await;
        let input = self.frames.fill_buf().await.map_err(describe_read_error)?;
        let step = self.decompressor.decompress(input).map_err(describe_damage)?;
        let Some((consumed, piece)) = step else {
            let is_whole = self.length == self.expected_length
                && self
                    .expected_checksum
                    .as_ref()
                    .is_none_or(|sum| *sum == self.checksum.to_string());
            return match is_whole {
                true => Ok(None),
                false => Err(describe_damage("its length or checksum differs from its record")),
            };
        };
        self.frames.consume_unpin(consumed);
        self.length += consumed as u64;
        if self.expected_checksum.is_some() {
            let mut text = Vec::new();
            self.records.push(piece, |record| {
                text.clear();
                record.write_text(&mut text);
                self.checksum.update(record.stream, &text);
            });
        }
        Ok(Some(piece.to_vec()))
    }
}

fn describe_read_error(error: std::io::Error) -> Failure {
    use piecework_content::Error;

    match error.into() {
        error @ (Error::Unavailable(_) | Error::Io(_)) => Failure::Connection(error.to_string()),
        error => describe_damage(error),
    }
}

fn describe_damage(error: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("failed to read archived output: {error}"))
}
