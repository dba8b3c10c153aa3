//! Identifies an item's output, from its runner to its reader.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Stream;

/// The size of each stream, and the CRC-32 of both in the order in which they were captured.
///
/// ```
/// use piecework_logs::{Checksum, Stream};
///
/// let mut checksum = Checksum::default();
/// checksum.update(Stream::Stdout, b"1234");
/// checksum.update(Stream::Stderr, b"56789");
/// assert_eq!(checksum.to_string(), "4+5:cbf43926");
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    sizes: [u64; 2],
    crc32: u32,
}

impl Checksum {
    /// Adds the next bytes of a stream.
    pub fn update(&mut self, stream: Stream, bytes: &[u8]) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc32);
        hasher.update(bytes);
        self.crc32 = hasher.finalize();
        self.sizes[stream as usize] += bytes.len() as u64;
    }

    /// Returns the size of both streams together.
    pub fn count_bytes(&self) -> u64 {
        self.sizes[0].saturating_add(self.sizes[1])
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}:{:08x}", self.sizes[0], self.sizes[1], self.crc32)
    }
}
