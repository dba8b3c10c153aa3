//! SPDY header blocks, compressed with one zlib context per direction (SPDY draft 3, 2.6.10). The
//! decompressed size is bounded.

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

use super::{dictionary::dictionary, frame::FrameError};
use crate::limits::{MAX_HEADER_BLOCK_BYTES, MAX_HEADERS};

/// The amount by which the output buffer grows.
const STEP_BYTES: usize = 1024;

/// Names (lower case) and values of one block.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers(pub Vec<(String, String)>);

impl Headers {
    /// Returns the value of a header. `name` must be in lower case.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn parse(block: &[u8]) -> Result<Self, FrameError> {
        let mut rest = block;
        let count = read_u32(&mut rest)?;
        if count as usize > MAX_HEADERS {
            return Err(FrameError::TooLarge("header block"));
        }
        let mut headers = Vec::new();
        for _ in 0..count {
            let name = read_string(&mut rest)?.to_lowercase();
            headers.push((name, read_string(&mut rest)?));
        }
        if rest.is_empty() {
            Ok(Headers(headers))
        } else {
            Err(FrameError::Headers("bytes after the last header"))
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut block = (self.0.len() as u32).to_be_bytes().to_vec();
        for part in self.0.iter().flat_map(|(name, value)| [name, value]) {
            block.extend_from_slice(&(part.len() as u32).to_be_bytes());
            block.extend_from_slice(part.as_bytes());
        }
        block
    }
}

fn read_u32(rest: &mut &[u8]) -> Result<u32, FrameError> {
    let (head, tail) =
        rest.split_first_chunk::<4>().ok_or(FrameError::Headers("truncated block"))?;
    *rest = tail;
    Ok(u32::from_be_bytes(*head))
}

fn read_string(rest: &mut &[u8]) -> Result<String, FrameError> {
    let length = read_u32(rest)? as usize;
    let (head, tail) =
        rest.split_at_checked(length).ok_or(FrameError::Headers("truncated block"))?;
    *rest = tail;
    String::from_utf8(head.to_vec()).map_err(|_| FrameError::Headers("a header is not UTF-8"))
}

/// Decompresses incoming header blocks.
#[derive(Debug)]
pub struct Inflater(Decompress);

impl Inflater {
    /// Creates the state for a new connection.
    pub fn new() -> Self {
        Inflater(Decompress::new(true))
    }

    /// Decompresses a block. Every block must be passed in order, including those of rejected
    /// streams.
    ///
    /// # Errors
    ///
    /// Returns [`FrameError`] if the block is malformed or too large.
    pub fn decompress(&mut self, mut input: &[u8]) -> Result<Headers, FrameError> {
        let mut block = Vec::with_capacity(STEP_BYTES);
        loop {
            if block.len() > MAX_HEADER_BLOCK_BYTES {
                return Err(FrameError::TooLarge("header block"));
            }
            block.reserve(STEP_BYTES);
            let read = self.0.total_in();
            let written = self.0.total_out();
            let result = self.0.decompress_vec(input, &mut block, FlushDecompress::Sync);
            input = &input[(self.0.total_in() - read) as usize..];
            match result {
                Err(error) if error.needs_dictionary().is_some() => {
                    self.0
                        .set_dictionary(dictionary())
                        .map_err(|_| FrameError::Headers("unknown compression dictionary"))?;
                }
                Err(_) => return Err(FrameError::Headers("invalid compressed data")),
                Ok(Status::StreamEnd) => {
                    return Err(FrameError::Headers("unexpected end of the compressed stream"));
                }
                // Spare output capacity means that all input has been flushed.
                Ok(_) if input.is_empty() && block.len() < block.capacity() => {
                    return Headers::parse(&block);
                }
                Ok(_) if self.0.total_in() == read && self.0.total_out() == written => {
                    return Err(FrameError::Headers("invalid compressed data"));
                }
                Ok(_) => {}
            }
        }
    }
}

/// Compresses outgoing header blocks.
#[derive(Debug)]
pub struct Deflater(Compress);

impl Deflater {
    /// Creates the state for a new connection.
    pub fn new() -> Self {
        let mut compress = Compress::new(Compression::default(), true);
        // This can only fail mid-stream, and blocks would still be valid without the dictionary.
        let _ = compress.set_dictionary(dictionary());
        Deflater(compress)
    }

    /// Encodes and compresses a block.
    pub fn compress(&mut self, headers: &Headers) -> Vec<u8> {
        let block = headers.encode();
        let mut input = block.as_slice();
        let mut output = Vec::with_capacity(STEP_BYTES);
        loop {
            output.reserve(STEP_BYTES);
            let read = self.0.total_in();
            let result = self.0.compress_vec(input, &mut output, FlushCompress::Sync);
            input = &input[(self.0.total_in() - read) as usize..];
            if result.is_err() || (input.is_empty() && output.len() < output.capacity()) {
                return output;
            }
        }
    }
}
