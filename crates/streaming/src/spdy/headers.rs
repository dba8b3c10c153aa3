//! Header blocks: names and values, compressed with one zlib context for each direction of a connection (SPDY draft 3, 2.6.10).
//!
//! In: bytes of a block in the order of the connection. Out: headers, and the reverse. Never: more than a named number of bytes for one
//! block.

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

use super::{dictionary::dictionary, frame::FrameError};
use crate::limits::{MAX_HEADER_BLOCK_BYTES, MAX_HEADERS};

/// Room that is added while a block is worked on.
const STEP_BYTES: usize = 1024;

/// Names (lower case) and values of one block.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers(pub Vec<(String, String)>);

impl Headers {
    /// The value of a header, by its name in lower case.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn parse(block: &[u8]) -> Result<Self, FrameError> {
        let mut rest = block;
        let count = number(&mut rest)?;
        if count as usize > MAX_HEADERS {
            return Err(FrameError::TooLarge("header block"));
        }
        let mut all = Vec::new();
        for _ in 0..count {
            let name = text(&mut rest)?.to_lowercase();
            all.push((name, text(&mut rest)?));
        }
        if rest.is_empty() { Ok(Headers(all)) } else { Err(FrameError::Headers("bytes after the last header")) }
    }

    fn block(&self) -> Vec<u8> {
        let mut block = (self.0.len() as u32).to_be_bytes().to_vec();
        for part in self.0.iter().flat_map(|(name, value)| [name, value]) {
            block.extend_from_slice(&(part.len() as u32).to_be_bytes());
            block.extend_from_slice(part.as_bytes());
        }
        block
    }
}

fn number(rest: &mut &[u8]) -> Result<u32, FrameError> {
    let (head, tail) = rest.split_first_chunk::<4>().ok_or(FrameError::Headers("the block breaks off"))?;
    *rest = tail;
    Ok(u32::from_be_bytes(*head))
}

fn text(rest: &mut &[u8]) -> Result<String, FrameError> {
    let length = number(rest)? as usize;
    let (head, tail) = rest.split_at_checked(length).ok_or(FrameError::Headers("the block breaks off"))?;
    *rest = tail;
    String::from_utf8(head.to_vec()).map_err(|_| FrameError::Headers("a header is not UTF-8"))
}

/// The receiving direction.
#[derive(Debug)]
pub struct Inflater(Decompress);

impl Inflater {
    pub fn new() -> Self {
        Inflater(Decompress::new(true))
    }

    /// Blocks must come in the order of the connection, also those of streams that are refused.
    pub fn headers(&mut self, mut input: &[u8]) -> Result<Headers, FrameError> {
        let mut block = Vec::with_capacity(STEP_BYTES);
        loop {
            if block.len() > MAX_HEADER_BLOCK_BYTES {
                return Err(FrameError::TooLarge("header block"));
            }
            block.reserve(STEP_BYTES);
            let (read, written) = (self.0.total_in(), self.0.total_out());
            let done = self.0.decompress_vec(input, &mut block, FlushDecompress::Sync);
            input = &input[(self.0.total_in() - read) as usize..];
            match done {
                Err(error) if error.needs_dictionary().is_some() => {
                    self.0.set_dictionary(dictionary()).map_err(|_| FrameError::Headers("another dictionary"))?;
                }
                Err(_) => return Err(FrameError::Headers("broken compression")),
                Ok(Status::StreamEnd) => return Err(FrameError::Headers("the compression ended")),
                // Output has room to spare: everything that the input makes is there.
                Ok(_) if input.is_empty() && block.len() < block.capacity() => return Headers::parse(&block),
                Ok(_) if self.0.total_in() == read && self.0.total_out() == written => {
                    return Err(FrameError::Headers("broken compression"));
                }
                Ok(_) => {}
            }
        }
    }
}

/// The sending direction.
#[derive(Debug)]
pub struct Deflater(Compress);

impl Deflater {
    pub fn new() -> Self {
        let mut compress = Compress::new(Compression::default(), true);
        // Refused only in the middle of a stream; without it blocks are larger but as good.
        let _ = compress.set_dictionary(dictionary());
        Deflater(compress)
    }

    pub fn block(&mut self, headers: &Headers) -> Vec<u8> {
        let block = headers.block();
        let mut input = block.as_slice();
        let mut output = Vec::with_capacity(STEP_BYTES);
        loop {
            output.reserve(STEP_BYTES);
            let read = self.0.total_in();
            let done = self.0.compress_vec(input, &mut output, FlushCompress::Sync);
            input = &input[(self.0.total_in() - read) as usize..];
            if done.is_err() || (input.is_empty() && output.len() < output.capacity()) {
                return output;
            }
        }
    }
}
