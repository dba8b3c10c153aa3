//! Decompresses and size-limits archive streams. The format (gzip, zstd or none) is detected
//! from magic bytes, not the media type.

use std::io::{self, BufRead, BufReader, Read};

/// Returns a reader for the decompressed content of `source`.
pub fn decompress<'a>(source: impl Read + Send + 'a) -> io::Result<Box<dyn Read + Send + 'a>> {
    let mut buffered = BufReader::with_capacity(crate::limits::COPY_BUFFER_BYTES, source);
    let start = buffered.fill_buf()?;
    if start.starts_with(&[0x1f, 0x8b]) {
        Ok(Box::new(flate2::bufread::MultiGzDecoder::new(buffered)))
    } else if matches!(start, [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]) {
        // The second pattern is a skippable frame (RFC 8878, 3.1.2), with which pzstd begins.
        Ok(Box::new(zstd::stream::read::Decoder::with_buffer(buffered)?))
    } else {
        Ok(Box::new(buffered))
    }
}

/// A reader that fails after `limit` bytes.
pub struct MeteredReader<R> {
    inner: R,
    bytes_read: u64,
    limit: u64,
}

impl<R: Read> MeteredReader<R> {
    /// Wraps `inner`, allowing at most `limit` bytes.
    pub fn new(inner: R, limit: u64) -> Self {
        Self { inner, bytes_read: 0, limit }
    }
}

impl<R: Read> Read for MeteredReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.bytes_read += count as u64;
        if self.bytes_read > self.limit {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("the archive unpacks to more than {} bytes", self.limit),
            ));
        }
        Ok(count)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn reads_all_three_forms() {
        let text = b"a plain text that is long enough".repeat(100);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&text).unwrap();
        for (name, bytes) in [
            ("plain", text.clone()),
            ("gzip", gzip.finish().unwrap()),
            ("zstd", zstd::encode_all(&text[..], 1).unwrap()),
            ("empty", vec![]),
        ] {
            let mut out = Vec::new();
            decompress(&bytes[..]).unwrap().read_to_end(&mut out).unwrap();
            assert_eq!(out, if bytes.is_empty() { vec![] } else { text.clone() }, "{name}");
        }
    }

    #[test]
    fn stops_at_the_limit() {
        let read = |limit| {
            io::copy(&mut MeteredReader::new(io::repeat(0).take(1000), limit), &mut io::sink())
        };
        assert_eq!(read(999).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(read(1000).unwrap(), 1000);
    }
}
