//! Turns CRI log records back into the text that the container wrote.

use jiff::Timestamp;

use crate::{LogLine, RecordSplitter, Stream};

/// Length in bytes above which a reassembled line is returned in pieces.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Selects and formats the output of a [`TextDecoder`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TextOptions {
    /// Skip earlier records.
    pub since: Option<Timestamp>,
    /// `None` selects both streams.
    pub stream: Option<Stream>,
    /// Start each line with its timestamp.
    pub timestamps: bool,
    /// Keep the selected records in the CRI format.
    pub raw: bool,
    /// Stop after this much output.
    pub limit_bytes: Option<u64>,
}

/// Decodes chunks of a CRI log.
#[derive(Debug, Default)]
pub struct TextDecoder {
    /// `limit_bytes` counts down.
    options: TextOptions,
    records: RecordSplitter,
    /// Buffered output of each stream that is mid-line. Only the first piece of a line gets a
    /// timestamp.
    partial_lines: [Option<Vec<u8>>; 2],
}

impl TextDecoder {
    /// Creates a decoder that applies `options`.
    pub fn new(options: TextOptions) -> Self {
        TextDecoder { options, ..TextDecoder::default() }
    }

    /// Returns `true` once [`TextOptions::limit_bytes`] is reached.
    pub fn is_at_limit(&self) -> bool {
        self.options.limit_bytes == Some(0)
    }

    /// Returns the lines that `chunk` completes.
    pub fn decode(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut text = Vec::with_capacity(chunk.len());
        let mut records = std::mem::take(&mut self.records);
        records.push(chunk, |record| self.decode_record(record, &mut text));
        self.records = records;
        self.apply_limit(text)
    }

    /// Returns buffered output that does not end in a newline yet.
    pub fn flush(&mut self) -> Vec<u8> {
        let mut text = Vec::new();
        self.partial_lines.iter_mut().flatten().for_each(|piece| text.append(piece));
        self.apply_limit(text)
    }

    /// Ends partial lines and returns them, followed by the line `marker`. Where the output has
    /// timestamps or streams, the marker is a stderr line from the Unix epoch.
    pub fn mark_gap(&mut self, marker: &str) -> Vec<u8> {
        self.records = RecordSplitter::default();
        let header = match self.options {
            TextOptions { raw: true, .. } => "1970-01-01T00:00:00.000000000Z stderr F ",
            TextOptions { timestamps: true, .. } => "1970-01-01T00:00:00.000000000Z ",
            _ => "",
        };
        let lines = std::mem::take(&mut self.partial_lines).into_iter().flatten();
        let lines = lines.chain([format!("{header}{marker}").into_bytes()]);
        self.apply_limit(lines.flat_map(|line| line.into_iter().chain(*b"\n")).collect())
    }

    fn decode_record(&mut self, record: LogLine<'_>, text: &mut Vec<u8>) {
        let TextOptions { since, stream, timestamps, raw, .. } = self.options;
        if stream.is_some_and(|stream| stream != record.stream)
            || since.is_some_and(|since| record.timestamp().is_some_and(|time| time < since))
        {
            return;
        }
        if raw {
            return record.write_to(text);
        }
        let partial_line = &mut self.partial_lines[record.stream as usize];
        let mut piece = partial_line.take().unwrap_or_else(|| {
            if timestamps { [record.time.as_bytes(), b" "].concat() } else { Vec::new() }
        });
        if !record.partial {
            for slice in [piece.as_slice(), record.content, b"\n"] {
                text.extend_from_slice(slice);
            }
            return;
        }
        piece.extend_from_slice(record.content);
        if piece.len() > MAX_LINE_BYTES {
            text.append(&mut piece);
        }
        *partial_line = Some(piece);
    }

    fn apply_limit(&mut self, mut text: Vec<u8>) -> Vec<u8> {
        if let Some(remaining) = &mut self.options.limit_bytes {
            text.truncate(usize::try_from(*remaining).unwrap_or(usize::MAX));
            *remaining -= text.len() as u64;
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_line_has_one_timestamp() {
        let mut decoder = TextDecoder::new(TextOptions { timestamps: true, ..Default::default() });
        let pieces = [
            decoder.decode(b"T1 stdout P a\n"),
            decoder.flush(),
            decoder.decode(b"T2 stdout F b\nT3 stdout F c\n"),
        ];
        assert_eq!(pieces.concat(), b"T1 ab\nT3 c\n");
    }
}
