//! The pieces of an attempt's output, and how they are decoded from a log in the CRI format.

use std::future::ready;

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use jiff::Timestamp;
use piecework_api::pod::{LOG_GAP, LOG_LOSS};
use piecework_client::untyped::Failure;
use piecework_logs::{LogLine, RecordSplitter, Stream, TextDecoder, TextOptions};

/// The output of one attempt.
pub type Output = BoxStream<'static, Chunk>;
/// The response to one request for output. Stop reading at the first error. Chunks without bytes
/// show that the connection is alive.
pub(super) type ChunkStream = BoxStream<'static, Result<Chunk, Failure>>;
pub(super) type ByteStream = BoxStream<'static, Result<Vec<u8>, Failure>>;
/// A position in an output: the bytes of stdout and of stderr before it.
pub(super) type Offset = [u64; 2];

/// A part of an attempt's output.
#[derive(Debug, PartialEq, Eq)]
pub enum Chunk {
    /// Bytes that can start and end anywhere in a line.
    Data(Stream, Vec<u8>),
    Gap(Gap),
}

/// Why output is missing or wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gap {
    /// The node deleted this part of the log before it was read.
    Rotated,
    /// The node had deleted the beginning when the log was stored.
    Truncated,
    /// The node has not delivered it.
    Unreported,
    /// Retention has removed it.
    Dropped,
    /// A full disk or a damaged file.
    Lost,
    /// A kubelet's log does not match the launcher's checksum.
    Altered,
    /// What was delivered does not match the runner's checksum.
    Mismatch,
    /// A request has failed for good.
    Unreadable,
    /// A request has failed, but could succeed later.
    Unavailable,
}

impl Gap {
    /// Returns whether a request has failed. The client has then been warned of the cause.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Unreadable | Self::Unavailable)
    }

    /// Returns words that continue "the output of ...".
    pub fn describe(self) -> &'static str {
        match self {
            Self::Rotated | Self::Truncated => {
                "is truncated: its node deleted older lines to save disk space"
            }
            Self::Unreported => "was not reported by its node",
            Self::Dropped => {
                "was dropped by history retention (see --history-max-size) or to make room"
            }
            Self::Lost => "was lost to a full disk or a damaged file",
            Self::Altered => {
                "does not match its checksum: Kubernetes has cut or changed the log; to get exact \
                 output, set PIECEWORK_BUCKET (docs/guide/kubernetes.md)"
            }
            Self::Mismatch => "differs from its record",
            Self::Unreadable => "could not be read",
            Self::Unavailable => "could not be read for now; try again",
        }
    }
}

/// Decodes a log. Consecutive records of a stream share a chunk.
pub(super) fn decode(log: ByteStream, since: Option<Timestamp>, timestamps: bool) -> ChunkStream {
    let mut decoder = TextDecoder::new(TextOptions { since, timestamps, ..TextOptions::default() });
    let mut records = RecordSplitter::default();
    let decode_piece = move |piece: Vec<u8>| {
        let mut chunks = vec![Chunk::Data(Stream::Stdout, Vec::new())];
        records.push(&piece, |record| {
            if let Some(gap) = find_gap(&record) {
                return chunks.push(Chunk::Gap(gap));
            }
            if !matches!(chunks.last(), Some(Chunk::Data(stream, _)) if *stream == record.stream) {
                chunks.push(Chunk::Data(record.stream, Vec::new()));
            }
            let is_partial = record.partial;
            let is_heartbeat = is_partial && record.content.is_empty();
            if let Some(Chunk::Data(_, bytes)) = chunks.last_mut().filter(|_| !is_heartbeat) {
                decoder.decode_record(record, bytes);
                if is_partial {
                    // A progress bar is one line that may take hours.
                    bytes.extend(decoder.flush());
                }
            }
        });
        stream::iter(chunks).map(Ok)
    };
    log.map_ok(decode_piece).try_flatten().boxed()
}

/// Returns the gap that a record marks. A program can print the text, but cannot choose its time.
fn find_gap(record: &LogLine<'_>) -> Option<Gap> {
    let markers = [(LOG_GAP, Gap::Rotated), (LOG_LOSS, Gap::Lost)];
    let (_, gap) = markers.into_iter().find(|(text, _)| record.content == text.as_bytes())?;
    (record.timestamp() == Some(Timestamp::UNIX_EPOCH)).then_some(gap)
}

/// Leaves out the bytes before `offset`, for a source that can only start at the beginning. If there
/// are fewer, the log has been rotated since they were read.
pub(super) fn skip(chunks: ChunkStream, mut offset: Offset) -> ChunkStream {
    if offset == Offset::default() {
        return chunks;
    }
    let with_end = chunks.map_ok(Some).chain(stream::once(ready(Ok(None))));
    let skip_chunk = move |mut chunk: Option<Chunk>| {
        match &mut chunk {
            Some(Chunk::Data(stream, bytes)) => {
                let remaining = &mut offset[*stream as usize];
                let known = (*remaining).min(bytes.len() as u64);
                *remaining -= known;
                bytes.drain(..known as usize);
            }
            // After a gap, an offset no longer identifies what the reader has.
            Some(_) => offset = Offset::default(),
            None if offset != Offset::default() => chunk = Some(Chunk::Gap(Gap::Rotated)),
            None => {}
        }
        ready(Ok(chunk))
    };
    with_end.try_filter_map(skip_chunk).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks every size of piece. Shows stderr in upper case and a gap as `#`.
    async fn check(log: &str, timestamps: bool, offset: Offset, expected: &str) {
        for size in 1..=log.len() {
            let pieces = Vec::from_iter(log.as_bytes().chunks(size).map(|one| Ok(one.to_vec())));
            let chunks = skip(decode(stream::iter(pieces).boxed(), None, timestamps), offset);
            let shown = chunks.map_ok(|chunk| match chunk {
                Chunk::Data(Stream::Stdout, bytes) => bytes,
                Chunk::Data(Stream::Stderr, bytes) => bytes.to_ascii_uppercase(),
                _ => b"#".to_vec(),
            });
            assert_eq!(shown.try_concat().await.unwrap(), expected.as_bytes(), "{size}");
        }
    }

    #[tokio::test]
    async fn finds_streams_and_gaps_across_pieces() {
        let gap = format!("1970-01-01T00:00:00Z stderr F {LOG_GAP}");
        let log = format!("T stdout F {LOG_GAP}\nT stderr F b\n{gap}\nT stdout P c\n");
        check(&log, false, [0, 0], &format!("{LOG_GAP}\nB\n#c")).await;
        check(&format!("1970-01-01T00:00:00Z stderr F {LOG_LOSS}\n"), false, [0, 0], "#").await;
        check("T stderr F:lines a\x1eb\nT stdout F \x1e\n", false, [0, 0], "A\nB\n\x1e\n").await;
    }

    #[tokio::test]
    async fn only_the_start_of_a_line_has_a_time_and_a_heartbeat_has_none() {
        let log = "0 stdout P \n1 stdout P a\n2 stdout P \n3 stdout F b\n4 stdout F \n";
        check(log, true, [0, 0], "1 ab\n4 \n").await;
    }

    #[tokio::test]
    async fn each_stream_continues_from_its_own_offset() {
        let log = "T stdout P ab\nT stderr P cd\nT stdout P e\n";
        check(log, false, [2, 1], "De").await;
        check(log, false, [4, 2], "#").await;
    }
}
