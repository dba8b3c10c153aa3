//! Streams one attempt's output from its node or from the history, in constant memory.
//!
//! Output that is known to be missing appears as a [`Gap`], and an interrupted read as an error.

use std::{future::ready, mem::take};

use futures::{
    AsyncBufReadExt, AsyncReadExt, StreamExt, TryStreamExt,
    io::Cursor,
    stream::{self, BoxStream},
};
use jiff::Timestamp;
use piecework_api::pod::{LOG_GAP, LOG_LOSS};
use piecework_batch_api::history::{Attempt, AttemptEntry, JobRecord, OutputState};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, append_query},
};
use piecework_logs::{LogLine, RecordSplitter, Stream, TextDecoder, TextOptions};

use super::checksum::verify;
use crate::{
    history::HistoryClient,
    limits::{MAX_LOG_LINE_BYTES, MIN_ROTATED_OUTPUT_BYTES},
};

/// The output of one attempt. Stop reading at the first error.
pub type OutputStream = BoxStream<'static, Result<Chunk, Failure>>;
type ByteStream = BoxStream<'static, Result<Vec<u8>, Failure>>;

/// A part of an attempt's output.
#[derive(Debug, PartialEq, Eq)]
pub enum Chunk {
    /// Bytes that can start and end anywhere in a line.
    Data(Stream, Vec<u8>),
    Gap(Gap),
}

/// Why output is missing. All but `Rotated` and `Damaged` mirror the archive's [`OutputState`] and
/// come first, except that `Lost` comes last in a live log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    /// The node deleted this part of the log before it was read.
    Rotated,
    /// The log does not match its checksum. This comes last.
    Damaged,
    Truncated,
    Unreported,
    Dropped,
    Lost,
}

/// What to read. The default is everything so far, with the lines of stderr merged into stdout.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadOptions {
    /// Keep stderr apart, unless the node is a kubelet. Do not combine it with `since`,
    /// `timestamps`, `tail_lines` or `limit_bytes`.
    pub separate_streams: bool,
    pub since: Option<Timestamp>,
    /// Start each line with its time.
    pub timestamps: bool,
    pub tail_lines: Option<usize>,
    /// Lets a live log end early.
    pub limit_bytes: Option<usize>,
    /// Continue until the container exits.
    pub follow: bool,
    /// Ask the node to keep rotated files while a follower lags.
    pub retain_rotated: bool,
    /// Reads the item with this index from the runner's journal, instead of the container's log.
    pub item: Option<u32>,
    /// Leaves out this many bytes of `item`, and lets the node free them if room is short.
    pub consume_after: Option<u64>,
}

/// Opens the log on the attempt's node. `is_previous` comes from its `PodAttempt`.
///
/// # Errors
///
/// Fails if the request fails, with a 404 if the Pod is gone.
pub async fn open_live(
    client: &ApiClient,
    namespace: &str,
    attempt: &Attempt,
    is_previous: bool,
    options: ReadOptions,
) -> Result<OutputStream, Failure> {
    if let (Some(_), Some(tail)) = (options.item, options.tail_lines) {
        // A node counts lines only from the end of a whole log.
        let all = ReadOptions { tail_lines: None, limit_bytes: None, ..options };
        let open = async |options| {
            let (log, _) = request_bytes(client, namespace, attempt, is_previous, options).await?;
            Ok::<_, Failure>(decode_text(log, options))
        };
        let so_far = open(ReadOptions { follow: false, ..all }).await?;
        let skipped = count_lines(so_far).await?.saturating_sub(tail);
        return Ok(skip_lines(open(all).await?, skipped));
    }
    let (output, is_cri) = request_log(client, namespace, attempt, is_previous, options).await?;
    let ReadOptions { since, timestamps, tail_lines, limit_bytes, .. } = options;
    let is_filtered = since.is_some() || timestamps || tail_lines.or(limit_bytes).is_some();
    if let Some(checksum) = attempt.log_checksum.clone().filter(|_| !is_filtered) {
        return Ok(verify(output, checksum));
    }
    if is_cri || attempt.reports_checksum || !options.separate_streams || !options.follow {
        return Ok(output);
    }
    let client = client.clone();
    let namespace = namespace.to_owned();
    let attempt = attempt.clone();
    let reopen = async move {
        let options = ReadOptions { follow: false, ..options };
        let log = request_log(&client, &namespace, &attempt, is_previous, options).await;
        log.map(|(output, _)| output)
    };
    Ok(detect_shrinking(output, stream::once(reopen).try_flatten().boxed()))
}

/// Ends a followed log with a gap if it is shorter when it is read `again`, which proves a rotation.
fn detect_shrinking(followed: OutputStream, again: OutputStream) -> OutputStream {
    fn measure(chunk: &Chunk) -> usize {
        if let Chunk::Data(_, bytes) = chunk { bytes.len() } else { 0 }
    }
    stream::try_unfold(Some((followed, again, 0_usize)), |state| async move {
        let Some((mut followed, mut again, mut size)) = state else {
            return Ok::<_, Failure>(None);
        };
        if let Some(chunk) = followed.try_next().await? {
            size += measure(&chunk);
            return Ok(Some((chunk, Some((followed, again, size)))));
        }
        if size < MIN_ROTATED_OUTPUT_BYTES {
            return Ok(None);
        }
        let mut kept = 0;
        while let Some(chunk) = again.next().await {
            // A TTL may have removed the Pod, which says nothing about its log.
            let Ok(chunk) = chunk else { return Ok(None) };
            kept += measure(&chunk);
        }
        Ok((kept < size).then_some((Chunk::Gap(Gap::Rotated), None)))
    })
    .boxed()
}

/// Returns a log, and whether it came in the CRI format, in which a piecework node marks gaps.
async fn request_log(
    client: &ApiClient,
    namespace: &str,
    attempt: &Attempt,
    is_previous: bool,
    options: ReadOptions,
) -> Result<(OutputStream, bool), Failure> {
    let (bytes, is_cri) = request_bytes(client, namespace, attempt, is_previous, options).await?;
    let output = match (is_cri, options.separate_streams) {
        (true, true) => split_records(bytes),
        (true, false) => decode_text(bytes, options),
        // A kubelet marks no gaps.
        (false, _) => bytes.map_ok(|bytes| Chunk::Data(Stream::Stdout, bytes)).boxed(),
    };
    Ok((output, is_cri))
}

async fn request_bytes(
    client: &ApiClient,
    namespace: &str,
    attempt: &Attempt,
    is_previous: bool,
    options: ReadOptions,
) -> Result<(ByteStream, bool), Failure> {
    let item = options.item.map(|index| format!(".{index}")).unwrap_or_default();
    let flag = |is_set| if is_set { "true" } else { "" };
    let number = |value: Option<usize>| value.map(|value| value.to_string()).unwrap_or_default();
    let path = append_query(
        &format!("/api/v1/namespaces/{}/pods/{}/log", escape(namespace), escape(&attempt.pod)),
        &[
            ("container", &attempt.container),
            ("previous", flag(is_previous)),
            ("follow", flag(options.follow && !is_previous)),
            // The first restart is immediate and can race with this request.
            ("attempt", &format!("{}{item}", attempt.restart)),
            ("whole", flag(options.retain_rotated)),
            ("format", "cri"),
            ("packed", "true"),
            ("consume", flag(options.consume_after.is_some())),
            ("offset", &options.consume_after.map(|bytes| bytes.to_string()).unwrap_or_default()),
            ("sinceTime", &options.since.map(|time| time.to_string()).unwrap_or_default()),
            ("timestamps", flag(options.timestamps)),
            ("tailLines", &number(options.tail_lines)),
            // A piecework node would count the headers of records.
            ("limitBytes", &number(options.limit_bytes.filter(|_| attempt.reports_checksum))),
        ],
    );
    let describe = |error: std::io::Error| {
        Failure::Connection(format!("failed to read the log stream: {error}"))
    };
    let mut source = client.open_stream(&path).await?;
    let mut first_line = Vec::new();
    if options.item.is_none() {
        let mut head = (&mut source).take(MAX_LOG_LINE_BYTES as u64);
        head.read_until(b'\n', &mut first_line).await.map_err(describe)?;
    }
    // Kubernetes ignores `format` and sends both streams as text, which can look like records.
    let has_records =
        piecework_logs::parse(&first_line).is_some_and(|line| line.timestamp().is_some());
    let is_cri =
        options.item.is_some() || (has_records && client.is_piecework().await.unwrap_or(true));
    let source = Cursor::new(first_line).chain(source);
    let bytes = stream::try_unfold(source, move |mut source| async move {
        let bytes = source.fill_buf().await.map_err(describe)?.to_vec();
        source.consume_unpin(bytes.len());
        Ok((!bytes.is_empty()).then_some((bytes, source)))
    });
    Ok((bytes.boxed(), is_cri))
}

/// Opens the output that the history has of an attempt.
pub async fn open_archived(
    history: &HistoryClient,
    record: &JobRecord,
    entry: &AttemptEntry,
    options: ReadOptions,
) -> Result<OutputStream, Failure> {
    let gap = match entry.attempt.output {
        OutputState::Complete => None,
        OutputState::Truncated => Some(Gap::Truncated),
        OutputState::Unreported => Some(Gap::Unreported),
        OutputState::Dropped => Some(Gap::Dropped),
        OutputState::Lost => Some(Gap::Lost),
    };
    let mut skipped = 0;
    if let Some(tail) = options.tail_lines {
        // Reading twice needs no memory for the lines.
        let text = decode_text(history.open_output(record, entry).await?, options);
        skipped = count_lines(text).await?.saturating_sub(tail);
    }
    let log = history.open_output(record, entry).await?;
    let chunks = if options.separate_streams {
        split_records(log)
    } else {
        skip_lines(decode_text(log, options), skipped)
    };
    Ok(stream::iter(gap.map(Chunk::Gap).map(Ok)).chain(chunks).boxed())
}

/// Calls `convert` with each piece of `bytes`, and with `None` at the end.
fn transform<T: Send + 'static>(
    bytes: ByteStream,
    mut convert: impl FnMut(Option<Vec<u8>>) -> Vec<T> + Send + 'static,
) -> BoxStream<'static, Result<T, Failure>> {
    let pieces = bytes.map_ok(Some).chain(stream::once(ready(Ok(None))));
    pieces.map_ok(move |piece| stream::iter(convert(piece)).map(Ok)).try_flatten().boxed()
}

/// Adds the bytes that `write` appends. Consecutive records of a stream share a chunk.
fn append(chunks: &mut Vec<Chunk>, stream: Stream, write: impl FnOnce(&mut Vec<u8>)) {
    match chunks.last_mut() {
        Some(Chunk::Data(last, bytes)) if *last == stream => write(bytes),
        _ => {
            let mut bytes = Vec::new();
            write(&mut bytes);
            chunks.push(Chunk::Data(stream, bytes));
        }
    }
}

/// Returns the gap that a record marks. A program can print the text, but cannot choose its time.
fn find_gap(record: &LogLine<'_>) -> Option<Gap> {
    let markers = [(LOG_GAP, Gap::Rotated), (LOG_LOSS, Gap::Lost)];
    let (_, gap) = markers.into_iter().find(|(text, _)| record.content == text.as_bytes())?;
    (record.timestamp() == Some(Timestamp::UNIX_EPOCH)).then_some(gap)
}

fn split_records(log: ByteStream) -> OutputStream {
    let mut records = RecordSplitter::default();
    transform(log, move |piece| {
        let mut chunks = Vec::new();
        records.push(&piece.unwrap_or_default(), |record| match find_gap(&record) {
            Some(gap) => chunks.push(Chunk::Gap(gap)),
            None => append(&mut chunks, record.stream, |bytes| record.write_text(bytes)),
        });
        chunks
    })
}

/// Merges the lines of stderr into stdout.
fn decode_text(log: ByteStream, options: ReadOptions) -> OutputStream {
    let ReadOptions { since, timestamps, follow, .. } = options;
    let mut decoder = TextDecoder::new(TextOptions { since, timestamps, ..TextOptions::default() });
    let mut records = RecordSplitter::default();
    transform(log, move |piece| {
        let mut chunks = Vec::new();
        let mut text = Vec::new();
        records.push(piece.as_deref().unwrap_or_default(), |record| match find_gap(&record) {
            Some(gap) => {
                text.extend(decoder.flush());
                chunks.extend([Chunk::Data(Stream::Stdout, take(&mut text)), Chunk::Gap(gap)]);
            }
            None => decoder.decode_record(record, &mut text),
        });
        // A progress bar is one line that may take hours.
        if piece.is_none() || follow {
            text.extend(decoder.flush());
        }
        chunks.push(Chunk::Data(Stream::Stdout, text));
        chunks.retain(|chunk| !matches!(chunk, Chunk::Data(_, bytes) if bytes.is_empty()));
        chunks
    })
}

async fn count_lines(mut text: OutputStream) -> Result<usize, Failure> {
    let mut lines = 0;
    let mut is_mid_line = false;
    while let Some(chunk) = text.try_next().await? {
        if let Chunk::Data(_, bytes) = chunk {
            lines += bytes.iter().filter(|byte| **byte == b'\n').count();
            is_mid_line = !bytes.ends_with(b"\n");
        }
    }
    Ok(lines + usize::from(is_mid_line))
}

fn skip_lines(text: OutputStream, mut remaining: usize) -> OutputStream {
    let skip = move |mut chunk: Chunk| {
        let Chunk::Data(_, bytes) = &mut chunk else { return ready(Ok(Some(chunk))) };
        let mut start = 0;
        for line in bytes.split_inclusive(|byte| *byte == b'\n').take(remaining) {
            start += line.len();
            remaining -= usize::from(line.ends_with(b"\n"));
        }
        bytes.drain(..start);
        ready(Ok((!bytes.is_empty()).then_some(chunk)))
    };
    text.try_filter_map(skip).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks every size of piece. Shows stderr in upper case and a gap as `#`.
    async fn check(split: fn(ByteStream) -> OutputStream, log: &str, expected: &str) {
        for size in 1..=log.len() {
            let pieces =
                Vec::from_iter(log.as_bytes().chunks(size).map(|piece| Ok(piece.to_vec())));
            let shown = split(stream::iter(pieces).boxed()).map_ok(|chunk| match chunk {
                Chunk::Data(Stream::Stdout, bytes) => bytes,
                Chunk::Data(Stream::Stderr, bytes) => bytes.to_ascii_uppercase(),
                Chunk::Gap(_) => b"#".to_vec(),
            });
            assert_eq!(shown.try_concat().await.unwrap(), expected.as_bytes(), "{size}");
        }
    }

    #[tokio::test]
    async fn finds_streams_and_gaps_across_chunks() {
        let gap = format!("1970-01-01T00:00:00Z stderr F {LOG_GAP}");
        let log = format!("T stdout F {LOG_GAP}\nT stderr F b\n{gap}\nT stdout P c\n");
        check(split_records, &log, &format!("{LOG_GAP}\nB\n#c")).await;
        check(split_records, &format!("1970-01-01T00:00:00Z stderr F {LOG_LOSS}\n"), "#").await;
        check(split_records, "T stderr F:lines a\x1eb\nT stdout F \x1e\n", "A\nB\n\x1e\n").await;
        let merge = |log| decode_text(log, ReadOptions::default());
        check(merge, &log, &format!("{LOG_GAP}\nb\n#c")).await;
    }

    #[tokio::test]
    async fn a_log_without_a_checksum_has_a_gap_only_if_it_has_shrunk() {
        let open = |size: usize| -> OutputStream {
            stream::iter([Ok(Chunk::Data(Stream::Stdout, vec![0; size]))]).boxed()
        };
        let large = MIN_ROTATED_OUTPUT_BYTES;
        for (followed, kept, has_gap) in [(0, 0, false), (large, large, false), (large, 9, true)] {
            let output = detect_shrinking(open(followed), open(kept));
            let chunks: Vec<Chunk> = output.try_collect().await.unwrap();
            assert_eq!(chunks.contains(&Chunk::Gap(Gap::Rotated)), has_gap, "{followed} {kept}");
        }
    }

    #[tokio::test]
    async fn counts_and_skips_lines_across_chunks() {
        for size in 1..9 {
            let open = || {
                stream::iter(b"ab\n\ncd\ne".chunks(size))
                    .map(|chunk| Ok(Chunk::Data(Stream::Stdout, chunk.to_vec())))
                    .boxed()
            };
            assert_eq!(count_lines(open()).await.unwrap(), 4);
            for (skipped, rest) in [(0, "ab\n\ncd\ne"), (2, "cd\ne"), (3, "e"), (4, "")] {
                let text = skip_lines(open(), skipped).map_ok(|chunk| match chunk {
                    Chunk::Data(_, bytes) => bytes,
                    Chunk::Gap(_) => b"#".into(),
                });
                assert_eq!(text.try_concat().await.unwrap(), rest.as_bytes());
            }
        }
    }
}
