//! Cuts a range of each stream out of a CRI log.

use crate::{RecordEncoder, RecordSplitter};

/// A place in a container's output: the bytes of stdout and of stderr that it had written.
pub type StreamOffsets = [u64; 2];

/// Keeps the output between two places. Records are split where necessary.
#[derive(Debug, Default)]
pub struct LogSlicer {
    records: RecordSplitter,
    position: StreamOffsets,
    pub start: StreamOffsets,
    /// `None` keeps everything after `start`.
    pub end: Option<StreamOffsets>,
}

impl LogSlicer {
    /// Creates a slicer that expects the beginning of a log.
    pub fn new(start: StreamOffsets, end: Option<StreamOffsets>) -> Self {
        Self { start, end, ..Self::default() }
    }

    /// Declares that the next chunk starts with the record at `position`.
    pub fn seek(&mut self, position: StreamOffsets) {
        (self.records, self.position) = (RecordSplitter::default(), position);
    }

    /// Returns whether the rest of the log is outside the range.
    pub fn is_finished(&self) -> bool {
        self.end.is_some_and(|end| {
            (0..2).all(|stream| self.position[stream].max(self.start[stream]) >= end[stream])
        })
    }

    /// Returns the records within the range that `chunk` completes.
    pub fn cut(&mut self, chunk: &[u8]) -> Vec<u8> {
        let (mut kept, bounds) = (Vec::new(), [self.start, self.end.unwrap_or([u64::MAX; 2])]);
        self.records.push(chunk, |record| {
            let stream = record.stream as usize;
            let length = record.content.len() as u64 + u64::from(!record.partial);
            let [from, to] =
                bounds.map(|bound| bound[stream].saturating_sub(self.position[stream]).min(length));
            self.position[stream] += length;
            if (from, to) == (0, length) {
                record.write_to(&mut kept);
            } else if from < to {
                let (time, mut text) = (record.timestamp().unwrap_or_default(), Vec::new());
                record.write_text(&mut text);
                let part = &text[from as usize..to as usize];
                RecordEncoder::default().encode(time, record.stream, part, &mut kept);
            }
        });
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_exactly_the_bytes_of_any_range() {
        let log = b"T stdout F:lines a\x1e\x1ebc\nT stdout P d\nT stdout F \x1e\nT stderr F xyz\n";
        let stdout = b"a\n\nbc\nd\x1e\n";
        for (start, end) in (0..=9).flat_map(|end| (0..=end).map(move |start| (start, end))) {
            let mut slicer = LogSlicer::new([start, 1], Some([end, 2]));
            let mut text = [Vec::new(), Vec::new()];
            for chunk in log.chunks(7) {
                assert!(!slicer.is_finished());
                RecordSplitter::default().push(&slicer.cut(chunk), |record| {
                    record.write_text(&mut text[record.stream as usize]);
                });
            }
            assert!(slicer.is_finished());
            assert_eq!(text, [stdout[start as usize..end as usize].to_vec(), b"y".to_vec()]);
        }
    }
}
