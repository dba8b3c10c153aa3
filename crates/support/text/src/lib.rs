//! Decodes the text files of users, which editors and spreadsheets save in several encodings.
//!
//! Nothing is guessed: bytes that are not UTF-16 stay as they are, so that odd file names survive.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The largest file that [`read`] accepts, which is far more than a person writes.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Drops a byte order mark, and converts to UTF-8 if that mark selects UTF-16.
pub fn decode(reader: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(reader)
}

/// Reads a whole file through [`decode`].
///
/// # Errors
///
/// Fails if the file cannot be read or is too large. The error does not name it.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    decode(File::open(path)?).take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        let message = format!("it exceeds {} MiB; check its path", MAX_FILE_BYTES >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_all(bytes: &[u8]) -> Vec<u8> {
        let mut decoded = Vec::new();
        decode(bytes).read_to_end(&mut decoded).unwrap();
        decoded
    }

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_dropped() {
        for text in ["", "a", "größe 😀\r\n"] {
            let marked = format!("\u{feff}{text}");
            assert_eq!(decode_all(marked.as_bytes()), text.as_bytes());
            for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes = Vec::from_iter(marked.encode_utf16().flat_map(to_bytes));
                assert_eq!(decode_all(&bytes), text.as_bytes());
            }
        }
    }

    #[test]
    fn other_bytes_pass_unchanged() {
        for bytes in [&b"caf\xe9\0\xff\xfe"[..], b"\xff", b"a\0b\0"] {
            assert_eq!(decode_all(bytes), bytes);
            assert_eq!(decode_all(&[b"\xef\xbb\xbf", bytes].concat()), bytes);
        }
    }
}
