//! Treats an attempt's output as one sequence of lines, as `kubectl logs` does.

use std::{future::ready, mem::take};

use futures::{StreamExt, stream};
use piecework_logs::Stream;

use super::chunk::{Chunk, Gap, Output};
use crate::limits::MAX_LOG_LINE_BYTES;

/// Moves stderr to stdout. A line waits for its end, so that the other stream does not split it,
/// unless it is very long or the attempt `is_followed`.
pub(super) fn merge_streams(output: Output, is_followed: bool) -> Output {
    let mut pending: [Vec<u8>; 2] = Default::default();
    let merge = move |chunk: Option<Chunk>| {
        let (lines, marker) = match chunk {
            Some(Chunk::Data(stream, bytes)) => {
                let lines = &mut pending[stream as usize];
                lines.extend(bytes);
                let end = match memchr::memrchr(b'\n', lines) {
                    _ if is_followed => lines.len(),
                    Some(newline) => newline + 1,
                    None if lines.len() > MAX_LOG_LINE_BYTES => lines.len(),
                    None => 0,
                };
                let rest = lines.split_off(end);
                (std::mem::replace(lines, rest), None)
            }
            marker => (take(&mut pending).concat(), marker),
        };
        let data = (!lines.is_empty()).then_some(Chunk::Data(Stream::Stdout, lines));
        stream::iter(data.into_iter().chain(marker))
    };
    output.map(Some).chain(stream::once(ready(None))).flat_map(merge).boxed()
}

/// Counts the lines of merged output, including a last one without a newline.
pub(super) async fn count_lines(mut text: Output) -> usize {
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
pub(super) fn skip_lines(text: Output, mut remaining: usize) -> Output {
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
