//! Encodes and decodes container output in the CRI log format, plain or as zstd frames.
//!
//! Memory use does not depend on the size of the input.
//!
//! | Input | Output | Use |
//! |---|---|---|
//! | Chunks of output | Records | [`RecordEncoder`] |
//! | Chunks of output | Their sizes and CRC-32 | [`Checksum`] |
//! | One CRI line | A record | [`parse`] |
//! | Chunks of a CRI log | Records | [`RecordSplitter`] |
//! | Chunks of a CRI log | Plain text | [`TextDecoder`] |
//! | Chunks of zstd frames | Chunks of a CRI log | [`Decompressor`] |
//! | A reader of zstd frames | Plain text | [`TextReader`] |
//! | A reader of zstd frames | The last lines | [`read_last_lines`] |

mod checksum;
mod compressed;
pub mod cri;
mod encoder;
mod records;
mod text;

pub use checksum::Checksum;
pub use compressed::{Decompressor, TextReader, read_last_lines};
pub use cri::{LogLine, Stream, parse};
pub use encoder::RecordEncoder;
pub use records::RecordSplitter;
pub use text::{Format, OFFSET_RECORD, TextDecoder, TextOptions};
