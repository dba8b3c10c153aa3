//! Splits arbitrary chunks of a CRI log into records.

use crate::cri::{self, LogLine};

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
        while let Some(end) = memchr::memchr(b'\n', chunk) {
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
}

#[cfg(test)]
mod tests {
    use super::*;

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
