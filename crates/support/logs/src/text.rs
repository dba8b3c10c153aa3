//! Turns CRI log records back into the text that the container wrote.

use jiff::Timestamp;

use crate::{LogLine, RecordSplitter, Stream, cri::Layout};

/// Length in bytes above which a reassembled line is returned in pieces.
const MAX_LINE_BYTES: usize = 1 << 20;

/// The form in which a [`TextDecoder`] returns the selected output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Format {
    /// What the container wrote.
    #[default]
    Text,
    /// Standard CRI records, each with at most one line.
    Cri,
    /// The records as they are, including multiline ones.
    Stored,
}

/// Selects and formats the output of a [`TextDecoder`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TextOptions {
    /// Skip earlier records.
    pub since: Option<Timestamp>,
    /// `None` selects both streams.
    pub stream: Option<Stream>,
    /// Start each line with its timestamp.
    pub timestamps: bool,
    pub format: Format,
    /// Stop after this much output.
    pub limit_bytes: Option<u64>,
}

/// A record without content, with which a node confirms that a log starts at the requested offset.
pub const OFFSET_RECORD: &str = "1970-01-01T00:00:00.000000000Z stderr P \n";

/// Decodes chunks of a CRI log.
#[derive(Debug, Default)]
pub struct TextDecoder {
    /// `limit_bytes` counts down.
    options: TextOptions,
    records: RecordSplitter,
    /// Lines to omit from the next record.
    skipped_lines: usize,
    /// Output that has yet to be omitted.
    skipped_bytes: u64,
    /// Buffered output of each stream that is mid-line. Only the first piece of a line gets a
    /// timestamp.
    partial_lines: [Option<Vec<u8>>; 2],
}

impl TextDecoder {
    /// Creates a decoder that applies `options`.
    pub fn new(options: TextOptions) -> Self {
        TextDecoder { options, ..TextDecoder::default() }
    }

    /// Omits the first `count` lines of the next record.
    pub fn skip_lines(&mut self, count: usize) {
        self.skipped_lines = count;
    }

    /// Omits the first `count` bytes of both streams, or those before a gap. The format must be
    /// [`Format::Stored`].
    pub fn skip_bytes(&mut self, count: u64) {
        self.skipped_bytes = count;
    }

    /// Returns whether some of the bytes that [`Self::skip_bytes`] omits are still to come.
    pub fn is_skipping(&self) -> bool {
        self.skipped_bytes > 0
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
        self.skipped_bytes = 0;
        let header = match self.options {
            TextOptions { format: Format::Cri | Format::Stored, .. } => {
                "1970-01-01T00:00:00.000000000Z stderr F "
            }
            TextOptions { timestamps: true, .. } => "1970-01-01T00:00:00.000000000Z ",
            _ => "",
        };
        let lines = std::mem::take(&mut self.partial_lines).into_iter().flatten();
        let lines = lines.chain([format!("{header}{marker}").into_bytes()]);
        self.apply_limit(lines.flat_map(|line| line.into_iter().chain(*b"\n")).collect())
    }

    /// Appends the lines that one record completes to `text`, regardless of the limit.
    pub fn decode_record(&mut self, record: LogLine<'_>, text: &mut Vec<u8>) {
        let TextOptions { since, stream, timestamps, format, .. } = self.options;
        if self.is_skipping() {
            let mut bytes = Vec::new();
            record.write_text(&mut bytes);
            let known = self.skipped_bytes.min(bytes.len() as u64);
            self.skipped_bytes -= known;
            if let rest @ [_, ..] = &bytes[known as usize..] {
                let time = record.timestamp().unwrap_or_default();
                crate::RecordEncoder::default().encode_raw(time, record.stream, rest, text);
            }
            return;
        }
        let mut skipped = std::mem::take(&mut self.skipped_lines);
        if let Some(since) = since
            && let Some(time) = record.timestamp()
        {
            // Each line takes one nanosecond.
            let earlier = since.duration_since(time).as_nanos().max(0);
            skipped = skipped.max(usize::try_from(earlier).unwrap_or(usize::MAX));
        }
        if stream.is_some_and(|stream| stream != record.stream)
            || (skipped > 0 && skipped >= record.count_lines())
        {
            return;
        }
        if record.layout != Layout::Line && (skipped > 0 || timestamps || format == Format::Cri) {
            record.visit_lines(skipped, |line| self.write_record(line, text));
        } else {
            self.write_record(record, text);
        }
    }

    fn write_record(&mut self, record: LogLine<'_>, text: &mut Vec<u8>) {
        let TextOptions { timestamps, format, .. } = self.options;
        if format != Format::Text {
            return record.write_to(text);
        }
        let partial_line = &mut self.partial_lines[record.stream as usize];
        let mut piece = partial_line.take().unwrap_or_else(|| {
            if timestamps { [record.time.as_bytes(), b" "].concat() } else { Vec::new() }
        });
        if !record.partial {
            text.append(&mut piece);
            return record.write_text(text);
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
    fn an_offset_can_be_anywhere_in_a_record() {
        let log = b"T stdout P ab\nT stderr F:lines c\x1ed\nT stdout F e\n";
        let text = b"abc\nd\ne\n";
        for offset in 0..=text.len() + 1 {
            let mut node =
                TextDecoder::new(TextOptions { format: Format::Stored, ..TextOptions::default() });
            node.skip_bytes(offset as u64);
            let mut rest = Vec::new();
            RecordSplitter::default()
                .push(&node.decode(log), |record| record.write_text(&mut rest));
            assert_eq!(text.get(offset..), (!node.is_skipping()).then_some(&rest[..]), "{offset}");
        }
    }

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
