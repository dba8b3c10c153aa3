//! Splits arbitrary chunks of a CRI log into records.

use crate::cri::{self, LogLine, RAW_PREFIX_BYTES};

/// Bytes of an unfinished record above which it is passed on in partial records. Runtimes normally
/// split lines at 16 KiB themselves.
const MAX_PENDING_BYTES: usize = 1 << 20;

/// Reassembles records that span chunks. Malformed lines are skipped.
#[derive(Debug, Default)]
pub struct RecordSplitter {
    /// The start of a record whose newline has not arrived yet.
    pending: Vec<u8>,
}

impl RecordSplitter {
    /// Calls `visit` with each record that `chunk` completes.
    pub fn push(&mut self, mut chunk: &[u8], mut visit: impl FnMut(LogLine<'_>)) {
        while let Some(end) = self.find_end(chunk) {
            let mut line = &chunk[..end];
            if !self.pending.is_empty() {
                self.pending.extend_from_slice(line);
                line = &self.pending;
            }
            if let Some(record) = cri::parse(line) {
                visit(record);
            }
            self.pending.clear();
            chunk = &chunk[end + 1..];
        }
        self.pending.extend_from_slice(chunk);
        if self.pending.len() > MAX_PENDING_BYTES {
            let mut header_bytes = 0;
            if let Some(record) = cri::parse(&self.pending).filter(|r| !r.content.is_empty()) {
                visit(LogLine { partial: true, ..record });
                header_bytes = self.pending.len() - record.content.len();
            }
            self.pending.truncate(header_bytes);
        }
    }

    /// Returns the position in `chunk` of the newline that ends the current record.
    fn find_end(&self, chunk: &[u8]) -> Option<usize> {
        let mut start = [0; RAW_PREFIX_BYTES];
        for (slot, byte) in start.iter_mut().zip(self.pending.iter().chain(chunk)) {
            *slot = *byte;
        }
        let skipped = cri::measure_raw(&start).unwrap_or(0).saturating_sub(self.pending.len());
        Some(skipped + memchr::memchr(b'\n', chunk.get(skipped..)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_end_of_raw_records_in_chunks_of_any_size() {
        let log =
            b"+00025 T stdout F a\nT stderr F \n\n\nT stdout F +00020 b\n+00011 T stderr F \n";
        for size in 1..=log.len() {
            let mut splitter = RecordSplitter::default();
            let mut contents = Vec::new();
            for chunk in log.chunks(size) {
                splitter.push(chunk, |record| contents.push(record.content.to_vec()));
            }
            assert_eq!(contents, [&b"a\nT stderr F \n"[..], b"+00020 b", b""], "{size}");
        }
    }

    #[test]
    fn splits_oversized_records() {
        let log = format!("T stderr F {}\n", "x".repeat(3 * MAX_PENDING_BYTES));
        let mut splitter = RecordSplitter::default();
        let mut bytes = 0;
        let mut lines = 0;
        for chunk in log.as_bytes().chunks(50_000) {
            splitter.push(chunk, |record| {
                bytes += record.content.len();
                lines += usize::from(!record.partial);
            });
            assert!(splitter.pending.len() <= MAX_PENDING_BYTES);
        }
        assert_eq!((bytes, lines), (3 * MAX_PENDING_BYTES, 1));
    }
}
