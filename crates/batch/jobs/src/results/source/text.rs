//! Treats an attempt's output as one sequence of lines, as `kubectl logs` does.

use std::future::ready;

use futures::{StreamExt, stream};
use piecework_logs::Stream;

use super::chunk::{Chunk, Gap, Output};
use crate::results::output::LineBuffer;

/// Moves stderr to stdout. A line waits for its end, so that the other stream does not split it,
/// unless the attempt `is_followed`.
pub(super) fn merge_streams(output: Output, is_followed: bool) -> Output {
    let mut pending: [LineBuffer; 2] = Default::default();
    let to_chunk = |piece: Result<Vec<u8>, _>| {
        piece.map_or(Chunk::Gap(Gap::Unreadable), |bytes| Chunk::Data(Stream::Stdout, bytes))
    };
    let merge = move |chunk: Option<Chunk>| match chunk {
        Some(Chunk::Data(_, bytes)) if is_followed => {
            stream::iter((!bytes.is_empty()).then_some(Chunk::Data(Stream::Stdout, bytes))).boxed()
        }
        Some(Chunk::Data(stream, bytes)) => {
            stream::iter(pending[stream as usize].push(&bytes).map(to_chunk)).boxed()
        }
        marker => {
            let pieces = pending[0].drain().chain(pending[1].drain());
            stream::iter(pieces.map(to_chunk).chain(marker)).boxed()
        }
    };
    output.map(Some).chain(stream::once(ready(None))).flat_map(merge).boxed()
}

/// Counts the lines of merged output, including a last one without a newline.
pub async fn count_lines(mut text: Output) -> usize {
    let mut lines = 0;
    let mut is_mid_line = false;
    while let Some(chunk) = text.next().await {
        if let Chunk::Data(_, bytes) = chunk {
            lines += memchr::memchr_iter(b'\n', &bytes).count();
            is_mid_line = !bytes.ends_with(b"\n");
        }
    }
    lines + usize::from(is_mid_line)
}

/// Leaves out the first lines of merged output.
pub fn skip_lines(text: Output, mut remaining: usize) -> Output {
    let skip = move |mut chunk: Chunk| {
        let Chunk::Data(_, bytes) = &mut chunk else {
            // A log's deleted beginning is not missed if the lines after it are skipped too.
            let is_older = matches!(chunk, Chunk::Gap(Gap::Rotated | Gap::Truncated));
            return ready((!is_older || remaining == 0).then_some(chunk));
        };
        let mut start = 0;
        for line in bytes.split_inclusive(|byte| *byte == b'\n').take(remaining) {
            start += line.len();
            remaining -= usize::from(line.ends_with(b"\n"));
        }
        bytes.drain(..start);
        ready((!bytes.is_empty()).then_some(chunk))
    };
    text.filter_map(skip).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn concatenate(text: Output) -> String {
        let pieces = text.map(|chunk| match chunk {
            Chunk::Data(Stream::Stdout, bytes) => bytes,
            _ => b"#".into(),
        });
        String::from_utf8(pieces.concat().await).unwrap()
    }

    #[tokio::test]
    async fn the_other_stream_splits_a_line_only_while_following() {
        for (is_followed, expected) in [(false, "E\nab\nc"), (true, "aE\nb\nc")] {
            let pieces = [(Stream::Stdout, "a"), (Stream::Stderr, "E\n"), (Stream::Stdout, "b\nc")];
            let chunks = pieces.map(|(stream, text)| Chunk::Data(stream, text.into()));
            let text = merge_streams(stream::iter(chunks).boxed(), is_followed);
            assert_eq!(concatenate(text).await, expected);
        }
    }

    #[tokio::test]
    async fn the_other_stream_does_not_split_a_long_line() {
        let long = "a".repeat(200_000);
        let pieces = [(Stream::Stdout, &*long), (Stream::Stderr, "E\n"), (Stream::Stdout, "b\n")];
        let chunks = pieces.map(|(stream, text)| Chunk::Data(stream, text.into()));
        let text = merge_streams(stream::iter(chunks).boxed(), false);
        assert!(concatenate(text).await == format!("E\n{long}b\n"));
    }

    #[tokio::test]
    async fn a_rotation_matters_only_if_no_line_is_skipped() {
        for (skipped, rest) in [(0, "#a\nb\n"), (1, "b\n")] {
            let chunks = [Chunk::Gap(Gap::Rotated), Chunk::Data(Stream::Stdout, "a\nb\n".into())];
            assert_eq!(concatenate(skip_lines(stream::iter(chunks).boxed(), skipped)).await, rest);
        }
    }

    #[tokio::test]
    async fn counts_and_skips_lines_across_chunks() {
        for size in 1..9 {
            let open = || {
                let pieces = stream::iter(b"ab\n\ncd\ne".chunks(size));
                pieces.map(|piece| Chunk::Data(Stream::Stdout, piece.to_vec())).boxed()
            };
            assert_eq!(count_lines(open()).await, 4);
            for (skipped, rest) in [(0, "ab\n\ncd\ne"), (2, "cd\ne"), (3, "e"), (4, "")] {
                assert_eq!(concatenate(skip_lines(open(), skipped)).await, rest);
            }
        }
    }
}
