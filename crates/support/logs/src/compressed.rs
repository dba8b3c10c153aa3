//! Reads CRI logs that are stored as concatenated zstd frames. Empty input is an empty log.

use std::{
    cell::Cell,
    io::{self, BufRead, BufReader, Cursor, Read},
};

use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation, OutBuffer};

use crate::{Stream, TextDecoder, TextOptions};

/// The most bytes that one step of decompression produces.
const CHUNK_BYTES: usize = 64 << 10;
/// Limits the memory that a frame can demand to 8 MiB, which is enough for levels up to 19.
const MAX_WINDOW_LOG: u32 = 23;
/// The bytes at the end of a log in which [`read_last_lines`] looks for lines.
const MAX_TAIL_BYTES: usize = 16 << 10;

thread_local! {
    /// Creating a decompressor takes far longer than reading the output of a small item.
    static SPARE: Cell<Option<Decompressor>> = const { Cell::new(None) };
}

/// Decompresses zstd frames that arrive in chunks.
pub struct Decompressor {
    decoder: Decoder<'static>,
    buffer: Vec<u8>,
    is_mid_frame: bool,
}

impl Decompressor {
    /// Creates a decompressor.
    pub fn new() -> io::Result<Self> {
        if let Some(spare) = SPARE.take() {
            return Ok(spare);
        }
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(MAX_WINDOW_LOG))?;
        Ok(Decompressor { decoder, buffer: Vec::with_capacity(CHUNK_BYTES), is_mid_frame: false })
    }

    /// Keeps a decompressor that has reached the end of its data for the next [`Self::new`].
    pub fn recycle(self) {
        if !self.is_mid_frame {
            SPARE.set(Some(self));
        }
    }

    /// Returns how many bytes of `input` were consumed, and the output, which may be empty.
    ///
    /// Pass empty `input` at the end of the data, until the result is `None`.
    ///
    /// # Errors
    ///
    /// Fails if the data is damaged or ends within a frame.
    pub fn decompress(&mut self, input: &[u8]) -> io::Result<Option<(usize, &[u8])>> {
        if input.is_empty() && !self.is_mid_frame {
            return Ok(None);
        }
        self.buffer.clear();
        let mut source = InBuffer::around(input);
        let hint = self.decoder.run(&mut source, &mut OutBuffer::around(&mut self.buffer))?;
        self.is_mid_frame = hint != 0;
        if input.is_empty() && self.buffer.is_empty() && self.is_mid_frame {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "incomplete zstd frame"));
        }
        Ok(Some((source.pos(), &self.buffer)))
    }
}

/// Reads the plain text of a compressed log, with both streams interleaved.
pub struct TextReader<R> {
    source: BufReader<R>,
    decompressor: Decompressor,
    decoder: TextDecoder,
    text: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl<R: Read> TextReader<R> {
    /// Wraps a reader of zstd frames.
    pub fn new(compressed: R) -> io::Result<Self> {
        Ok(TextReader {
            source: BufReader::new(compressed),
            decompressor: Decompressor::new()?,
            decoder: TextDecoder::default(),
            text: Cursor::default(),
            has_ended: false,
        })
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.fill_buf()?.is_empty() && !self.has_ended {
            self.text =
                Cursor::new(match self.decompressor.decompress(self.source.fill_buf()?)? {
                    Some((consumed, chunk)) => {
                        self.source.consume(consumed);
                        self.decoder.decode(chunk)
                    }
                    None => {
                        self.has_ended = true;
                        self.decoder.flush()
                    }
                });
        }
        self.text.read(buffer)
    }
}

/// Returns up to `count` lines from the last 16 KiB of a compressed log, without their newlines.
/// Invalid UTF-8 is replaced. Without a `stream`, both are read.
///
/// Subtracts the decompressed bytes from `budget`, and returns `None` if that runs out.
///
/// # Errors
///
/// Fails if the data cannot be read or is damaged.
pub fn read_last_lines(
    compressed: impl Read,
    stream: Option<Stream>,
    count: usize,
    budget: &mut usize,
) -> io::Result<Option<Vec<String>>> {
    let mut source = BufReader::new(compressed);
    let mut decompressor = Decompressor::new()?;
    let mut decoder = TextDecoder::new(TextOptions { stream, ..TextOptions::default() });
    let mut tail = Vec::new();
    let mut append = |text: Vec<u8>| {
        tail.extend(text);
        tail.drain(..tail.len().saturating_sub(MAX_TAIL_BYTES));
    };
    while let Some((consumed, chunk)) = decompressor.decompress(source.fill_buf()?)? {
        let Some(remaining) = budget.checked_sub(chunk.len()) else { return Ok(None) };
        *budget = remaining;
        source.consume(consumed);
        append(decoder.decode(chunk));
    }
    append(decoder.flush());
    let mut lines: Vec<String> =
        String::from_utf8_lossy(&tail).lines().rev().take(count).map(str::to_owned).collect();
    lines.reverse();
    Ok(Some(lines))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_concatenated_frames() -> io::Result<()> {
        let log = "T stdout F line\n".repeat(50_000) + "T stdout P a\nT stderr F b\nT stdout P c\n";
        let mut frames = Vec::new();
        for part in log.as_bytes().chunks(300_001) {
            frames.extend(zstd::encode_all(part, 1)?);
        }
        let text = io::read_to_string(TextReader::new(&frames[..])?)?;
        assert!(text == "line\n".repeat(50_000) + "b\nac");
        let read = |frames: &[u8], mut budget: usize| read_last_lines(frames, None, 3, &mut budget);
        assert_eq!(read(&frames, log.len())?.unwrap_or_default(), ["line", "b", "ac"]);
        assert_eq!(read(&frames, log.len() - 1)?, None);
        assert!(read(&frames[..frames.len() - 1], usize::MAX).is_err());
        assert_eq!(read(&[], 0)?, Some(Vec::new()));
        Ok(())
    }
}
