//! Reads the output that a history has of a finished attempt.
//!
//! A zstd frame can be decoded only from its start. So this reader keeps its decompressor across
//! connections, and continues at its position in the compressed bytes.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{AsyncBufReadExt, StreamExt, io::Cursor, stream};
use piecework_batch_api::history::{AttemptEntry, JobRecord, OutputState};
use piecework_client::untyped::{Failure, describe_request_error, limit_silence};
use piecework_logs::{Checksum, Decompressor, RecordSplitter};

use super::{
    chunk::{self, Chunk, ChunkStream, Gap},
    interface::OutputRequest,
    reconnect::{Patience, Reconnect},
};
use crate::{
    history::{Frames, HistoryClient},
    limits::READ_SILENCE_TIMEOUT,
};

/// Opens the output. It starts with a gap if the history lacks any of it, and ends with an error
/// unless it has the length and the checksum of its record.
pub(super) fn open(
    history: &HistoryClient,
    record: &JobRecord,
    reconnect: &Arc<Reconnect>,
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
    if !attempt.output.is_stored() {
        return Ok(gap.boxed());
    }
    let reader = VerifyingReader {
        history: history.clone(),
        record: record.clone(),
        entry: entry.clone(),
        reconnect: reconnect.clone(),
        frames: None,
        decompressor: Decompressor::new().map_err(describe_damage)?,
        records: RecordSplitter::default(),
        length: 0,
        checksum: Checksum::default(),
        // The caller verifies exact output itself, as it may have got the start from the node.
        expected_checksum: attempt.checksum.clone().filter(|_| !options.is_exact()),
    };
    let log = stream::try_unfold(Box::new(reader), |mut reader| async move {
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
    history: HistoryClient,
    record: JobRecord,
    entry: AttemptEntry,
    reconnect: Arc<Reconnect>,
    /// The present response. Its `start` moves as it is read.
    frames: Option<Frames>,
    decompressor: Decompressor,
    records: RecordSplitter,
    /// Compressed bytes.
    length: u64,
    checksum: Checksum,
    expected_checksum: Option<String>,
}

impl VerifyingReader {
    /// Returns an empty piece after a failure that is worth another request.
    async fn read_piece(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        match limit_silence(READ_SILENCE_TIMEOUT, self.try_read_piece()).await.flatten() {
            Err(failure) => {
                self.reconnect.pause_after(failure, Patience::Endless).await?;
                Ok(Some(Vec::new()))
            }
            piece => piece,
        }
    }

    /// Requests the frames after those that have been read.
    async fn open_frames(&mut self) -> Result<Frames, Failure> {
        let AttemptEntry { attempt, inline_output } = &self.entry;
        let size = attempt.output_bytes;
        let (bytes, start) = match inline_output {
            Some(text) if attempt.output_blob.is_none() => {
                (BASE64_STANDARD.decode(text).map_err(describe_damage)?, 0)
            }
            // The connection was lost after the last byte.
            _ if self.length > 0 && self.length == size => (Vec::new(), size),
            _ => return self.history.open_frames(&self.record, attempt, self.length).await,
        };
        Ok(Frames { reader: Box::new(Cursor::new(bytes)), start, size })
    }

    /// Drops the response if it fails or is cancelled.
    async fn try_read_piece(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        // A small input can expand to a lot of text without ever waiting for the network.
        tokio::task::coop::consume_budget().await;
        let mut frames = match self.frames.take() {
            Some(frames) => frames,
            None => self.open_frames().await?,
        };
        let input = frames.reader.fill_buf().await.map_err(describe_read_error)?;
        // An older server starts at the beginning again.
        let known = (self.length - frames.start).min(input.len() as u64) as usize;
        let step = match known {
            0 => self.decompressor.decompress(input).map_err(describe_damage)?,
            _ => Some((known, &[][..])),
        };
        let Some((consumed, piece)) = step else {
            let is_whole = frames.start == frames.size
                && self
                    .expected_checksum
                    .as_ref()
                    .is_none_or(|sum| *sum == self.checksum.to_string());
            return match is_whole {
                true => Ok(None),
                false => Err(describe_damage("its length or checksum differs from its record")),
            };
        };
        frames.reader.consume_unpin(consumed);
        frames.start += consumed as u64;
        if frames.start > self.length {
            self.length = frames.start;
            self.reconnect.note_success();
        }
        self.frames = Some(frames);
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
        Error::Io(error) => Failure::Connection(describe_request_error(&error)),
        Error::Unavailable(message) => Failure::Connection(message),
        error => describe_damage(error),
    }
}

fn describe_damage(error: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("failed to read archived output: {error}"))
}
